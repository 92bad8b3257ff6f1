package diagnose_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// claimAs claims in a process of its own, which then stores the name.
func (f *fixture) claimAs(name string, n int, visibility time.Duration) {
	p := f.NewProcess()
	f.Must(p.Consume.Claim(f.T.Context(), consume.ClaimRequest{
		Topic: f.topic, Subscription: "worker", Consumer: name, MaxMessages: n, Visibility: visibility,
	}))
	p.Presence.Flush(f.T.Context())
}

func TestExpiredClaimsNameTheirConsumer(t *testing.T) {
	setup{}.run(t, func(f *fixture) {
		f.send("a", "b")
		f.claimAs("crashed", 2, 30*time.Second)
		f.Advance(time.Second)
		f.claimAs("other", 1, 0)
		f.Advance(69 * time.Second)
		f.wantCause("info no_consumer 2", `Consumer "crashed" held 2 messages, and was last seen 70 seconds ago.`)
	})
}

func TestSilentConsumer(t *testing.T) {
	for after, profile := range map[time.Duration]system.Profile{135 * time.Second: system.Embedded(), 7 * time.Minute: system.Lambda()} {
		setup{deps: system.Deps{Profile: profile}}.run(t, func(f *fixture) {
			f.send("a", "b", "c")
			f.claimAs("crashed", 2, time.Hour)
			f.claimAs("alive", 1, time.Hour)
			f.Advance(after - time.Second)
			f.claimAs("alive", 1, time.Hour)
			f.want()
			f.Advance(time.Second)
			f.wantCause("info consumer_silent 2", `Consumer "crashed" holds 2 messages`)
			if action := f.want("info consumer_silent 2").Problems[0].Action; !strings.Contains(action, "spillway pending release orders worker ID") {
				t.Errorf("got %q, want it to name pending release", action)
			}

			f.send("d")
			f.Advance(3 * time.Minute)
			f.wantCause("info no_consumer 1", `Consumer "crashed" holds 2 messages`)
		})
	}
}

func TestHeldKeyNamesAConsumerThatPolls(t *testing.T) {
	setup{sub: ordered()}.run(t, func(f *fixture) {
		f.send("a", "a", "a")
		f.claimAs("polls", 1, time.Hour)
		f.Advance(10 * time.Minute)
		f.claimAs("polls", 1, time.Hour)
		f.wantCause("info key_held 2", `Its consumer is "polls".`)
	})
}

func TestEmptyPollIsASignOfLife(t *testing.T) {
	setup{}.run(t, func(f *fixture) {
		f.claimAs("polls", 1, 0)
		f.send("a")
		f.Advance(31 * time.Second)
		f.wantCause("info no_consumer 1", `Consumer "polls" was last seen 31 seconds ago.`)
		f.Presence.NoteEmptyPoll(f.Topic(f.topic).Subscriptions["worker"].ID, "polls")
		f.Presence.Flush(f.T.Context())
		f.want()
		f.Advance(10 * time.Minute)
		f.want("info no_consumer 1")
	})
}

func TestHandoffNamesItsConsumer(t *testing.T) {
	setup{deps: system.Deps{Profile: system.Embedded()}}.run(t, func(f *fixture) {
		f.send("a")
		f.Ack(f.topic, "worker", f.claim(1)...)
		claimed := make(chan error)
		go func() {
			_, err := f.Consume.Claim(f.T.Context(), consume.ClaimRequest{Topic: f.topic, Subscription: "worker", Consumer: "waits", Wait: 10 * time.Second})
			claimed <- err
		}()
		f.Advance(1100 * time.Millisecond)
		ops := teststore.Ops(f.Count(func() { f.send("b"); f.Must(<-claimed) }))
		report := f.report(f.Process)
		f.Diagnose.ReadConsumers(f.T.Context(), f.Topic(f.topic), &report.Facts)
		got := report.ConsumerStatuses()
		if len(got) != 1 || fmt.Sprint(got[0].Name, " ", got[0].InFlight) != "waits 1" || !strings.Contains(ops, "transact 1") {
			t.Errorf("got %+v after %q, want a handoff to the consumer", got, ops)
		}
	})
}

// A long poll is noted only when it begins and ends, and here on another server.
func TestWaitingConsumerNeverLooksAbsent(t *testing.T) {
	setup{deps: system.Deps{Profile: system.PostgreSQL()}}.run(t, func(f *fixture) {
		f.send("a", "b")
		f.claimAs("waits", 1, time.Hour)
		other := f.NewProcess().Presence
		sub := f.Topic(f.topic).Subscriptions["worker"].ID
		for second := range 240 {
			if second%20 == 0 {
				other.NoteEmptyPoll(sub, "waits")
				other.NoteRequest(sub, "waits")
			}
			other.Flush(f.T.Context())
			f.Advance(time.Second)
			f.want()
		}
		f.Advance(time.Minute)
		f.want("info no_consumer 1")
	})
}
