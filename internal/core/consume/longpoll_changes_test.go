package consume_test

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// pollChange is a change of the topic "a" or its subscription "sub" while a long poll sleeps. Afterwards the messages
// "x" and "y" arrive, with the same key.
type pollChange struct {
	name  string
	apply func(s *testsys.System, p *testsys.Process)
	// endsAwakePoll marks a change that could end a poll before the messages arrive, if the poll were awake.
	endsAwakePoll bool
	// staleMap says that the poll's process does not reload the topic, and has to notice the change itself.
	staleMap bool
	// resume is set for a pause, and ends it.
	resume func(s *testsys.System)

	// The poll fails with code, or else returns the bodies in polled. Later claims return those in later.
	code          queue.Code
	polled, later string
}

func pollChanges() []pollChange {
	update := func(patch wire.SubscriptionConfig) func(*testsys.System, *testsys.Process) {
		return func(s *testsys.System, p *testsys.Process) {
			s.Must(p.Topics.UpdateSubscription(s.T.Context(), "a", "sub", patch))
		}
	}
	split := func(s *testsys.System, p *testsys.Process) {
		s.Must(p.Scale.Split(s.T.Context(), scale.SplitRequest{Topic: "a", Segment: p.Topic("a").Open[0].ID, Into: 2}))
	}
	splitAndMerge := func(s *testsys.System, p *testsys.Process) {
		split(s, p)
		open := p.Topic("a").Open
		s.Must(p.Scale.Merge(s.T.Context(), scale.MergeRequest{Topic: "a", Segments: []queue.SegmentID{open[0].ID, open[1].ID}}))
	}
	return []pollChange{
		{name: "no change", apply: func(*testsys.System, *testsys.Process) {}, polled: "x y"},
		{
			name: "pause the subscription", later: "x y",
			apply: func(s *testsys.System, p *testsys.Process) {
				s.Must(p.Topics.PauseSubscription(s.T.Context(), "a", "sub", true))
			},
			resume: func(s *testsys.System) { s.Must(s.Topics.PauseSubscription(s.T.Context(), "a", "sub", false)) },
		},
		{
			name: "pause the topic", later: "x y",
			apply:  func(s *testsys.System, p *testsys.Process) { s.Must(p.Topics.Pause(s.T.Context(), "a", true)) },
			resume: func(s *testsys.System) { s.Must(s.Topics.Pause(s.T.Context(), "a", false)) },
		},
		{
			name: "delete the subscription", code: queue.CodeSubscriptionNotFound,
			apply: func(s *testsys.System, p *testsys.Process) {
				s.Must(p.Topics.DeleteSubscription(s.T.Context(), "a", "sub"))
			},
		},
		{
			name: "replace the topic", endsAwakePoll: true, polled: "x y",
			apply: func(s *testsys.System, p *testsys.Process) {
				s.Must(p.Topics.Delete(s.T.Context(), "a"))
				p.CreateTopic("a", topics.Config{})
				p.Subscribe("a", "sub", topics.SubscriptionConfig{})
			},
		},
		{
			name: "replace the subscription by an ordered one", endsAwakePoll: true, polled: "x", later: "y",
			apply: func(s *testsys.System, p *testsys.Process) {
				s.Must(p.Topics.DeleteSubscription(s.T.Context(), "a", "sub"))
				ordered := topics.SubscriptionConfig{Ordering: record.OrderingKey, MaxInFlightPerKey: 1}
				s.Must(p.Topics.CreateSubscription(s.T.Context(), "a", "sub", ordered, topics.Start{Kind: topics.StartLatest}))
			},
		},
		{
			name: "seek to the beginning", endsAwakePoll: true, polled: "first x y",
			apply: func(s *testsys.System, p *testsys.Process) {
				s.Must(p.Topics.Seek(s.T.Context(), "a", "sub", topics.Start{}))
			},
		},
		{
			name: "purge the subscription", polled: "x y",
			apply: func(s *testsys.System, p *testsys.Process) { s.Must(p.Backlog.Purge(s.T.Context(), "a", "sub")) },
		},
		{
			name: "purge the topic", polled: "x y",
			apply: func(s *testsys.System, p *testsys.Process) { s.Must(p.Delay.Purge(s.T.Context(), "a")) },
		},
		{
			name: "add a filter", polled: "y",
			apply: update(wire.SubscriptionConfig{Filter: &queue.Filter{Headers: queue.HeaderFilter{"name": {{Equals: new("y")}}}}}),
		},
		{name: "lower the in-flight limit", apply: update(wire.SubscriptionConfig{MaxInFlight: new(1)}), polled: "x", later: "y"},
		{name: "split", apply: split, polled: "x y"},
		{name: "split with a stale map", apply: split, staleMap: true, polled: "x y"},
		{name: "split and merge with a stale map", apply: splitAndMerge, staleMap: true, polled: "x y"},
	}
}

// wakePath is how a sleeping poll learns of new messages.
type wakePath struct {
	name string
	// noHandoff turns the handoff off. localChange has the poll's own process make the change, and remoteSend has
	// another process send the messages.
	noHandoff, localChange, remoteSend bool
	// behindPoller makes the poll sleep behind another one, which wakes it when it is canceled.
	behindPoller bool
}

func TestPollFollowsAChangeWhileItSleeps(t *testing.T) {
	for _, path := range []wakePath{
		{name: "handoff"},
		{name: "handoff after a local change", localChange: true},
		{name: "signal", noHandoff: true},
		{name: "timer", remoteSend: true},
		{name: "another poll", remoteSend: true, behindPoller: true},
	} {
		for _, change := range pollChanges() {
			if path.localChange && change.endsAwakePoll {
				continue // a local change wakes the poll, so the result would depend on the order of goroutines
			}
			t.Run(path.name+"/"+change.name, func(t *testing.T) {
				withHandoff(t, system.Deps{}, topics.SubscriptionConfig{}, func(s *testsys.System) {
					got, err := pollAcrossChange(s, path, change)
					if change.code != "" {
						teststore.WantCode(s.T, err, change.code)
						return
					}
					s.Must(err)
					if paused := change.resume != nil; got.Paused != paused {
						s.T.Errorf("the poll reports Paused = %t, want %t", got.Paused, paused)
					}
					s.Restart()
					if bodies := ackFirstDeliveries(s, got); bodies != change.polled {
						s.T.Errorf("the poll got %q, want %q", bodies, change.polled)
					}

					if change.resume != nil {
						change.resume(s)
					}
					time.Sleep(2 * queue.DefaultVisibilityTimeout) // a claim that no poll has received would come back
					if bodies := ackFirstDeliveries(s, s.Claim("a", "sub", 10)); bodies != change.later {
						s.T.Errorf("a later claim got %q, want %q", bodies, change.later)
					}
				})
			})
		}
	}
}

// pollAcrossChange starts a long poll, applies the change while the poll sleeps, sends "x" and "y", and returns the
// poll's result.
func pollAcrossChange(s *testsys.System, path wakePath, change pollChange) (got consume.Claimed, err error) {
	if path.noHandoff {
		s.Restart(func(d *system.Deps) { d.Profile = system.Profile{} })
	}
	operator, sender := s.NewProcess(), s.Process
	if path.localChange {
		operator = s.Process
	}
	if path.remoteSend {
		sender = s.NewProcess()
	}
	pollerCtx, cancelPoller := context.WithCancel(s.T.Context())
	defer cancelPoller()
	if path.behindPoller {
		startPoll(pollerCtx, s, s.Process, "sub")
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		got, err = s.Consume.Claim(s.T.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 10, Wait: queue.MaxWait})
	}()
	synctest.Wait()

	change.apply(s, operator)
	if !path.localChange && !change.staleMap {
		s.Topic("a") // like any other request that reloads the topic, this does not wake the poll
	}
	time.Sleep(time.Millisecond) // a handoff needs a poll that has been asleep for a while

	var sent []produce.Message
	for _, name := range []string{"x", "y"} {
		sent = append(sent, produce.Message{Key: []byte("k"), Body: []byte(name), Headers: map[string]string{"name": name}})
	}
	start := time.Now()
	used := s.Count(func() { sender.Send("a", sent...) })
	cancelPoller()
	<-done

	if handoff := !path.noHandoff && !path.remoteSend; change.name == "no change" && handoff != (used.Ops("transact") == 1) {
		s.T.Errorf("the send made the store calls %q, want a handoff: %t", teststore.Ops(used), handoff)
	}
	// At the latest, the poll's first timer wakes it.
	if took := time.Since(start); change.resume == nil && took > 100*time.Millisecond {
		s.T.Errorf("the poll returned %v after the send, want at most 100ms", took)
	}
	return got, err
}

// ackFirstDeliveries acknowledges the messages of a claim, none of which may have been delivered before, and returns
// their bodies.
func ackFirstDeliveries(s *testsys.System, claimed consume.Claimed) string {
	s.T.Helper()
	var bodies []string
	for _, m := range consumetest.Messages(s.T, claimed.Deliveries) {
		if m.Attempt != 1 {
			s.T.Errorf("%q is at its delivery %d, want the first", m.Body, m.Attempt)
		}
		s.Ack("a", "sub", m.Receipt())
		bodies = append(bodies, m.Body)
	}
	return strings.Join(bodies, " ")
}
