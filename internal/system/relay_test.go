package system_test

import (
	"context"
	"maps"
	"reflect"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// relayLatency is how long a hint takes to reach the other process.
const relayLatency = 10 * time.Millisecond

// memoryRelay is one end of a relay between two processes.
type memoryRelay struct {
	in, out chan notify.Hint
	broken  atomic.Bool
	// reports counts the hints of KindAwaited, and sent all others.
	sent, reports atomic.Int64
}

func (r *memoryRelay) Run(ctx context.Context, deliver func(notify.Hint)) {
	for {
		select {
		case h := <-r.in:
			deliver(h)
		case <-ctx.Done():
			return
		}
	}
}

func (r *memoryRelay) Publish(h notify.Hint) {
	if !r.broken.Load() {
		if h.Kind == notify.KindAwaited {
			r.reports.Add(1)
		} else {
			r.sent.Add(1)
		}
		time.AfterFunc(relayLatency, func() { r.out <- h })
	}
}

func (r *memoryRelay) Delivered() <-chan struct{} {
	delivered := make(chan struct{})
	if !r.broken.Load() {
		time.AfterFunc(2*relayLatency, func() { close(delivered) })
	}
	return delivered
}

// pair is two processes with a relay, and a topic "t" with a subscription "s" and a link "link".
type pair struct {
	*testsys.System
	a, b           *testsys.Process
	relayA, relayB *memoryRelay
}

func simulatePair(t *testing.T, test func(p *pair)) {
	t.Helper()
	testsys.Simulate(t, system.Deps{Profile: system.PostgreSQL()}, func(s *testsys.System) {
		toA, toB := make(chan notify.Hint, 100), make(chan notify.Hint, 100)
		p := &pair{System: s, relayA: &memoryRelay{in: toA, out: toB}, relayB: &memoryRelay{in: toB, out: toA}}
		p.a = s.NewProcess(func(d *system.Deps) { d.Relay = p.relayA })
		p.b = s.NewProcess(func(d *system.Deps) { d.Relay = p.relayB })
		defer p.a.StartRelay()()
		defer p.b.StartRelay()()
		s.CreateTopic("t", topics.Config{})
		s.CreateTopic("other", topics.Config{})
		s.Subscribe("t", "s", topics.SubscriptionConfig{})
		_, _, err := s.Topics.Link(s.T.Context(), "link", "t")
		s.Must(err)
		test(p)
	})
}

// startLongPoll returns once a claim at b is asleep. Its first poll of the store comes later than relayLatency.
func (p *pair) startLongPoll() <-chan int {
	got := make(chan int, 1)
	go func() {
		claimed, err := p.b.Consume.Claim(p.T.Context(), consume.ClaimRequest{Topic: "t", Subscription: "s", MaxMessages: 1, Wait: queue.MaxWait})
		if err != nil {
			p.T.Error(err)
		}
		got <- len(claimed.Deliveries)
	}()
	synctest.Wait()
	return got
}

func TestHintWakesALongPollOfAnotherProcess(t *testing.T) {
	for name, lost := range map[string]bool{"hint": false, "gap": true} {
		t.Run(name, func(t *testing.T) {
			simulatePair(t, func(p *pair) {
				got := p.startLongPoll()
				p.relayA.broken.Store(lost)
				p.a.Send("t", produce.Message{})
				if lost {
					p.relayB.in <- notify.Hint{Kind: notify.KindGap}
				}
				time.Sleep(relayLatency)
				synctest.Wait()
				if len(got) == 0 || <-got != 1 {
					p.T.Error("the long poll was not woken")
				}
				p.a.Send("t", produce.Message{}) // nobody waits for this one
				time.Sleep(2 * relayLatency)
				if n := p.relayB.reports.Load(); !lost && n != 1 {
					p.T.Errorf("the receiver reported waiters %d times, want once", n)
				}
				if n := p.relayB.sent.Load(); n != 0 {
					p.T.Errorf("the receiver published %d hints, want none", n)
				}
			})
		})
	}
}

// view returns what a process believes the names to lead to, using its cache.
func view(ctx context.Context, p *testsys.Process) (all []any) {
	for _, name := range []string{"t", "link"} {
		m, err := p.Catalog.Open(ctx, name)
		all = append(all, queue.CodeOf(err))
		if err == nil {
			all = append(all, m.Topic, slices.Collect(maps.Values(m.Subscriptions)))
		}
	}
	return all
}

func TestAChangeIsVisibleAtAnotherProcessWhenItReturns(t *testing.T) {
	second := func(_ any, err error) error { return err }
	changes := map[string]func(context.Context, *topics.Service) error{
		"update topic": func(ctx context.Context, s *topics.Service) error {
			return second(s.Update(ctx, "t", wire.TopicPatch{DefaultTTL: new(60.0)}))
		},
		"update subscription": func(ctx context.Context, s *topics.Service) error {
			return second(s.UpdateSubscription(ctx, "t", "s", wire.SubscriptionConfig{MaxInFlight: new(5)}))
		},
		"repoint link": func(ctx context.Context, s *topics.Service) error {
			_, _, err := s.Link(ctx, "link", "other")
			return err
		},
		"seek": func(ctx context.Context, s *topics.Service) error {
			return second(s.Seek(ctx, "t", "s", topics.Start{}))
		},
		"rename":              func(ctx context.Context, s *topics.Service) error { return second(s.Rename(ctx, "t", "u", false)) },
		"unlink":              func(ctx context.Context, s *topics.Service) error { return s.Unlink(ctx, "link") },
		"delete subscription": func(ctx context.Context, s *topics.Service) error { return s.DeleteSubscription(ctx, "t", "s") },
		"delete topic":        func(ctx context.Context, s *topics.Service) error { return s.Delete(ctx, "t") },
	}
	for name, change := range changes {
		for broken, wait := range map[bool]time.Duration{false: 2 * relayLatency, true: 2 * time.Second} {
			t.Run(name+" after "+wait.String(), func(t *testing.T) {
				simulatePair(t, func(p *pair) {
					ctx, began := p.T.Context(), time.Now()
					before := view(ctx, p.b)
					p.relayA.broken.Store(broken)
					p.Must(change(ctx, p.a.Topics))
					got, want := view(ctx, p.b), view(ctx, p.NewProcess())
					if !reflect.DeepEqual(got, want) || reflect.DeepEqual(got, before) {
						p.T.Errorf("the other process sees %+v, want %+v", got, want)
					}
					if name == "seek" { // it first waits until no process delivers
						began = began.Add(catalog.CacheTTL)
					}
					if took := time.Since(began); took != wait {
						p.T.Errorf("the change took %v of simulated time, want %v", took, wait)
					}
				})
			})
		}
	}
}
