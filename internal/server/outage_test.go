package server_test

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// eachOutage runs a test with each kind of outage, for less than a lease and for longer than leases and claims.
func eachOutage(t *testing.T, test func(t *testing.T, f *testFleet, interrupt func())) {
	kinds := map[string]outage{"errors": {}, "stall": {hangs: true}, "restart": {restarts: true}, "failover": {hangs: true, restarts: true}}
	for name, kind := range kinds {
		for _, length := range []time.Duration{2100 * time.Millisecond, 8300 * time.Millisecond, 25700 * time.Millisecond} {
			t.Run(fmt.Sprint(name, " of ", length), func(t *testing.T) {
				faketime.Test(t, func(t *testing.T) {
					f := newFleet(t)
					f.addServer()
					f.addServer()
					test(t, f, func() { f.interrupt(kind, length) })
				})
			})
		}
	}
}

func TestRunningCallsOutlastOutages(t *testing.T) {
	eachOutage(t, func(t *testing.T, f *testFleet, interrupt func()) {
		s := f.servers[0]
		f.addTrigger(s, "t", `{"visibility_timeout":10}`, `{"command":"job","concurrency":4,"timeout":120}`)
		f.send(s, "t", "during 2s", "bad 2s", "between 12s", "after 80s")
		f.send(f.servers[1], "t", "w 20s", "x 20s", "y 20s", "z 20s")
		time.Sleep(time.Second)
		interrupt()
		time.Sleep(2500 * time.Millisecond)
		f.wantCalls("w", 1)
		interrupt()
		time.Sleep(100 * time.Second)

		for _, name := range []string{"during", "between", "after", "w", "x", "y", "z"} {
			f.wantCalls(name, 1)
		}
		f.wantCalls("bad", 2)
		f.mu.Lock()
		defer f.mu.Unlock()
		if f.maxRunning != 4 || f.aborted != 0 {
			t.Errorf("%d calls ran at once and %d were aborted, want 4 and 0", f.maxRunning, f.aborted)
		}
	})
}

// With free capacity, a dispatcher keeps claiming, and so finds its own claims if they have expired.
func TestOutageDeadLettersNoRunningCall(t *testing.T) {
	eachOutage(t, func(_ *testing.T, f *testFleet, interrupt func()) {
		s := f.servers[0]
		const config = `{"command":"job","timeout":60}`
		f.addTrigger(s, "dead", `{}`, `{"command":"job"}`)
		f.addTrigger(s, "t", `{"visibility_timeout":10,"max_deliveries":1,"dead_letter_topic":"dead"}`, config)
		f.send(s, "t", "before 900ms", "during 2s", "after 40s")
		f.request(f.servers[1], http.MethodPut, "t/subscriptions/s/trigger", config) // that server now waits for the lease
		time.Sleep(time.Second)
		interrupt()
		time.Sleep(time.Minute)
		for _, name := range []string{"before", "during", "after"} {
			f.wantCalls(name, 1)
		}
	})
}

func TestBackgroundWorkContinuesAfterAnOutage(t *testing.T) {
	eachOutage(t, func(t *testing.T, f *testFleet, interrupt func()) {
		s := f.servers[0]
		for _, topic := range []string{"t", "delays", "schedules"} {
			f.addTrigger(s, topic, `{}`, `{"command":"job"}`)
		}
		f.addTrigger(s, "source", `{"ordering":"key"}`, `{"forward":{"topic":"t"}}`)
		f.request(s, http.MethodPost, "delays/messages", `{"messages":[{"body":"delayed","delay":120}]}`)
		f.request(s, http.MethodPut, "schedules/schedules/tick", `{"interval":120,"message":{"body":"scheduled"}}`)
		time.Sleep(118 * time.Second)
		f.send(s, "source", "first") // the dispatchers hold their leases when the outage begins
		time.Sleep(500 * time.Millisecond)
		began := time.Now()
		interrupt()
		f.send(f.servers[1], "source", "forwarded")
		time.Sleep(2500 * time.Millisecond)
		for _, name := range []string{"forwarded", "delayed", "scheduled"} {
			if f.wantCalls(name, 1)[0].Before(began) {
				t.Errorf("the message %s was delivered before the outage", name)
			}
		}
	})
}

func TestCloseAbortsTheCallsOfAReplacedServiceSet(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFleet(t)
		s := f.addServer()
		f.addTrigger(s, "t", `{}`, `{"command":"job","timeout":120}`)
		f.send(s, "t", "slow 100s")
		time.Sleep(time.Second)
		f.interrupt(outage{restarts: true}, time.Second)
		began := time.Now()
		succeeds(t)(nil, s.Close(t.Context()))
		if took := time.Since(began); took > fleetDrainDelay+16*time.Second || f.aborted != 1 {
			t.Errorf("Close took %v and aborted %d calls, want one abort after the grace period", took, f.aborted)
		}
		f.send(f.addServer(), "t", "next")
		time.Sleep(time.Second)
		f.wantCalls("slow", 2) // it was released through the new service set
	})
}

// After a slow failure a claim makes two searches. If the first one hangs, the second begins after the claims have expired.
func TestClaimThatHangsDoesNotTakeARunningCall(t *testing.T) {
	for second := 45; second <= 48; second++ { // covers the interval between two extensions
		faketime.Test(t, func(t *testing.T) {
			f := newFleet(t)
			s := f.addServer()
			f.addTrigger(s, "t", `{"visibility_timeout":10,"backoff":[1,600]}`, `{"command":"job","timeout":120}`)
			f.request(s, http.MethodPost, "t/messages", `{"messages":[{"body":"later","delay":900}]}`) // makes claims read delayed messages
			f.send(s, "t", "slow 100s", "broken 20s")
			time.Sleep(time.Duration(second) * time.Second)
			s.stallsAtPromotion.Store(true)
			time.Sleep(9900 * time.Millisecond)
			if s.outage.Swap(nil) == nil {
				t.Fatal("the database has not stalled")
			}
			time.Sleep(time.Minute)
			f.wantCalls("slow", 1)
		})
	}
}

func TestTriggerLeavesAServerThatStaysCutOff(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFleet(t)
		other, holder := f.addServer(), f.addServer()
		f.addTrigger(holder, "t", `{}`, `{"command":"job"}`)
		time.Sleep(time.Second)
		holder.outage.Store(&outage{})
		f.send(other, "t", "next")
		time.Sleep(8900 * time.Millisecond)
		f.wantCalls("next", 0)
		time.Sleep(200 * time.Millisecond) // the lease expires
		f.wantCalls("next", 1)
	})
}
