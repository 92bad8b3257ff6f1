package server_test

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// memoryRelay delivers hints at once to the other running relays of a fleet.
type memoryRelay struct{ running *sync.Map }

func (r *memoryRelay) Run(ctx context.Context, deliver func(notify.Hint)) {
	r.running.Store(r, deliver)
	defer r.running.Delete(r)
	deliver(notify.Hint{Kind: notify.KindReliable})
	<-ctx.Done()
}

func (r *memoryRelay) Publish(h notify.Hint) {
	for other, value := range r.running.Range {
		if deliver, ok := value.(func(notify.Hint)); ok && other != r {
			go deliver(h)
		}
	}
}

func (*memoryRelay) Delivered() <-chan struct{} { return nil }

func (f *testFleet) enableSignals() {
	running := new(sync.Map)
	f.newRelay = func() notify.Relay { return &memoryRelay{running} }
}

func TestStoppingServerDelaysNoDelivery(t *testing.T) {
	for _, signals := range []bool{true, false} {
		for i, role := range []string{"leader", "follower"} {
			t.Run(fmt.Sprintf("%s, signals %v", role, signals), func(t *testing.T) {
				faketime.Test(t, func(t *testing.T) {
					f := newFleet(t)
					if signals {
						f.enableSignals()
					}
					f.addServer()
					f.addServer()
					stopWithWork(t, f, f.servers[i])
				})
			})
		}
	}
}

func stopWithWork(t *testing.T, f *testFleet, s *fleetServer) {
	for _, topic := range []string{"drain", "late", "backlog", "delays", "destination", "long"} {
		f.addTrigger(s, topic, `{}`, `{"command":"job","concurrency":1}`)
	}
	f.addTrigger(s, "slow", `{}`, `{"command":"job"}`)
	f.addTrigger(s, "retries", `{"backoff":[20]}`, `{"command":"job"}`)
	f.addTrigger(s, "source", `{"ordering":"key"}`, `{"forward":{"topic":"destination"}}`)
	time.Sleep(10 * time.Second)

	began := time.Now()
	f.request(s, http.MethodPost, "delays/messages", `{"messages":[{"body":"delayed","delay":100}]}`)
	f.send(s, "backlog", "first 6s", "second")
	f.send(s, "slow", "aborted 25s") // keeps the listener open after the dispatchers have stopped
	f.send(s, "long", "finished 19s")
	f.send(s, "retries", "bad")
	var closing sync.WaitGroup
	closing.Go(func() { succeeds(t)(nil, s.Close(t.Context())) })
	time.Sleep(time.Second)
	f.send(s, "drain", "draining")
	time.Sleep(fleetDrainDelay)
	f.send(s, "late", "late")
	f.send(s, "source", "forwarded")
	f.send(s, "slow", "beside")
	closing.Wait()
	time.Sleep(100 * time.Second)

	for name, want := range map[string]struct{ calls, dueSecond int }{
		"draining": {1, 1}, "first": {1, 0}, "second": {1, 6}, "late": {1, 6}, "forwarded": {1, 6}, "beside": {1, 6},
		"finished": {1, 0}, "aborted": {2, 20}, "bad": {2, 20}, "delayed": {1, 100},
	} {
		last := f.wantCalls(name, want.calls)[want.calls-1]
		if delay := last.Sub(began) - time.Duration(want.dueSecond)*time.Second; delay.Abs() > 3*time.Second {
			t.Errorf("the message %s was delayed by %v, want at most 3s", name, delay)
		}
	}
}

func TestHandoverWaitsForTheNextServer(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFleet(t)
		f.enableSignals()
		s := f.addServer()
		f.addTrigger(s, "t", `{}`, `{"command":"job"}`)
		f.send(s, "t", "aborted 25s")
		succeeds(t)(nil, s.Close(t.Context()))
		time.Sleep(time.Minute)
		f.addServer()
		time.Sleep(time.Second)
		f.wantCalls("aborted", 2)
	})
}
