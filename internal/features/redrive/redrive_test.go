package redrive_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/framing"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// fixture is a system with the topics "orders" and "dead". The subscription "worker" of "orders" sends its dead letters
// to "dead".
type fixture struct{ *testsys.System }

func withDeadLetterTopic(t *testing.T, test func(f *fixture)) {
	testsys.Simulate(t, system.Deps{}, func(s *testsys.System) {
		s.CreateTopic("dead", topics.Config{})
		s.CreateTopic("orders", topics.Config{})
		s.Subscribe("orders", "worker", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"})
		test(&fixture{s})
	})
}

func (f *fixture) filter(conditions string) queue.Filter {
	filter, err := queue.ParseFilter(strings.Fields(conditions))
	f.Must(err)
	return filter
}

func (f *fixture) setFilter(conditions string) {
	f.Must(f.Topics.UpdateSubscription(f.T.Context(), "orders", "worker", wire.SubscriptionConfig{Filter: new(f.filter(conditions))}))
}

// message returns a message with kind as its body and as its "kind" header.
func message(kind string) produce.Message {
	return produce.Message{Body: []byte(kind), Headers: map[string]string{"kind": kind}}
}

// claim claims all messages of a subscription, and returns their sorted bodies and their receipts.
func (f *fixture) claim(topic, subscription string) (bodies []string, receipts []queue.Receipt) {
	claimed := f.Claim(topic, subscription, 1000)
	for i := range claimed.Deliveries {
		for m, err := range framing.FromDelivery(&claimed.Deliveries[i]).Messages() {
			f.Must(err)
			bodies, receipts = append(bodies, string(m.Body)), append(receipts, m.Receipt)
		}
	}
	slices.Sort(bodies)
	return bodies, receipts
}

// deadLetter produces messages to "orders" and moves them to "dead".
func (f *fixture) deadLetter(messages ...produce.Message) {
	f.Send("orders", messages...)
	_, receipts := f.claim("orders", "worker")
	f.Must(f.Consume.Release(f.T.Context(), "orders", "worker", receipts, consume.ReleaseOptions{DeadLetter: true}))
}

func (f *fixture) wantMessages(topic, subscription string, want ...string) {
	f.T.Helper()
	if got, _ := f.claim(topic, subscription); !slices.Equal(got, want) {
		f.T.Errorf("%s/%s receives %q, want %q", topic, subscription, got, want)
	}
}

// redrive runs a redrive to completion, and checks that its summary starts with want.
func (f *fixture) redrive(cfg record.RedriveConfig, want string) {
	f.T.Helper()
	started, _, err := f.Redrive.Start(f.T.Context(), "dead", cfg)
	f.Must(err)
	f.Must(f.Redrive.Run(f.T.Context()))
	end, err := f.Redrive.Get(f.T.Context(), "dead", started.ID)
	f.Must(err)
	if got := fmt.Sprintf("%s, moved %d, skipped %d: %s", end.State, end.Moved, end.Skipped, end.Reason); !strings.HasPrefix(got, want) {
		f.T.Errorf("got %q, want %q", got, want)
	}
	if (end.Cause != "") != (end.Skipped > 0) { // the SQS API reports a task as failed by its cause
		f.T.Errorf("got %d skipped and the cause %q, want a cause exactly if messages were skipped", end.Skipped, end.Cause)
	}
}

func TestMessageThatItsSubscriptionExcludesStays(t *testing.T) {
	withDeadLetterTopic(t, func(f *fixture) {
		f.deadLetter(message("order"), message("refund"))
		f.Subscribe("orders", "other", topics.SubscriptionConfig{})
		f.setFilter("kind!=refund")
		f.redrive(record.RedriveConfig{}, `done, moved 1, skipped 1: the filter of the subscription "worker"`)
		f.wantMessages("orders", "worker", "order")
		f.setFilter("")
		f.redrive(record.RedriveConfig{}, "done, moved 1, skipped 0")
		f.wantMessages("orders", "worker", "refund")
	})
}

// A redrive replaces the headers of a dead letter, and the filter sees the new ones.
func TestFilterSeesTheHeadersAfterTheMove(t *testing.T) {
	withDeadLetterTopic(t, func(f *fixture) {
		f.deadLetter(message("order"))
		f.setFilter(queue.HeaderDeadSubscription + "=worker")
		f.redrive(record.RedriveConfig{}, "done, moved 0, skipped 1")
		f.setFilter(queue.HeaderRedriveSubscription + "=worker")
		f.redrive(record.RedriveConfig{}, "done, moved 1, skipped 0")
		f.wantMessages("orders", "worker", "order")
	})
}

func TestTargetTopicNeedsOneRecipient(t *testing.T) {
	for name, c := range map[string]struct {
		filters []string
		want    string
		stored  []string
		skipped []string
	}{
		"no subscription":    {nil, "done, moved 2, skipped 0", []string{"order", "refund"}, nil},
		"one without filter": {[]string{"kind=none", ""}, "done, moved 2, skipped 0", []string{"order", "refund"}, nil},
		"one for each":       {[]string{"kind=order", "kind=refund"}, "done, moved 2, skipped 0", []string{"order", "refund"}, nil},
		"all exclude one":    {[]string{"kind=none", "kind=order"}, "done, moved 1, skipped 1: the filters of all", []string{"order"}, []string{"refund"}},
	} {
		t.Run(name, func(t *testing.T) {
			withDeadLetterTopic(t, func(f *fixture) {
				f.deadLetter(message("order"), message("refund"))
				f.CreateTopic("target", topics.Config{})
				for i, conditions := range c.filters {
					f.Subscribe("target", fmt.Sprint("s", i), topics.SubscriptionConfig{Filter: f.filter(conditions)})
				}
				f.redrive(record.RedriveConfig{To: "target"}, c.want)
				f.Subscribe("target", "later", topics.SubscriptionConfig{})
				f.wantMessages("target", "later", c.stored...)
				f.wantMessages("dead", "redrive", c.skipped...)
			})
		})
	}
}

func TestMessageOfADeletedSubscriptionStays(t *testing.T) {
	withDeadLetterTopic(t, func(f *fixture) {
		f.deadLetter(message("order"))
		f.Must(f.Topics.DeleteSubscription(f.T.Context(), "orders", "worker"))
		f.redrive(record.RedriveConfig{}, `done, moved 0, skipped 1: the subscription "worker"`)
		f.wantMessages("dead", "redrive", "order")
	})
}

func TestExpiredMessageIsNotMoved(t *testing.T) {
	withDeadLetterTopic(t, func(f *fixture) {
		brief := message("expired")
		brief.TTL = time.Minute
		f.Send("dead", brief, message("alive"))
		time.Sleep(time.Minute)
		f.redrive(record.RedriveConfig{To: "orders"}, "done, moved 1, skipped 0")
		f.wantMessages("orders", "worker", "alive")
	})
}

func TestMovedMessageOutlivesItsFirstTimeToLive(t *testing.T) {
	withDeadLetterTopic(t, func(f *fixture) {
		brief := message("brief")
		brief.TTL = time.Minute
		f.deadLetter(brief, message("lasting"))
		time.Sleep(time.Hour)
		f.redrive(record.RedriveConfig{}, "done, moved 2, skipped 0")
		f.wantMessages("orders", "worker", "brief", "lasting")
	})
}

func TestStartSucceedsIfTheResponseAndTheReadBackAreLost(t *testing.T) {
	withDeadLetterTopic(t, func(f *fixture) {
		f.Subscribe("dead", "redrive", topics.SubscriptionConfig{})
		f.deadLetter(message("a"))
		plan := fault.NewPlan(fault.Options{},
			fault.Rule{Op: "put redrive", Nth: 1, Fault: fault.FailAfter},
			fault.Rule{Op: "get", Key: record.RedriveKey(f.Topic("dead").ID(), "x").PK, Nth: 1, Fault: fault.FailBefore})
		_, created, err := f.NewProcess(testsys.WithFaults(plan)).Redrive.Start(f.T.Context(), "dead", record.RedriveConfig{Subscription: "redrive"})
		if fired := len(plan.Fired()); err != nil || !created || fired != 2 {
			f.T.Errorf("got created %v, error %v after %d faults, want a new redrive after 2\n%s", created, err, fired, plan.Trace())
		}
	})
}

func TestListRejectsInvalidLimit(t *testing.T) {
	withDeadLetterTopic(t, func(f *fixture) {
		f.redrive(record.RedriveConfig{}, "done")
		for _, limit := range []int{0, -1, queue.MaxPageSize + 1} {
			if _, _, err := f.Redrive.List(f.T.Context(), "dead", "", limit); !queue.Is(err, queue.KindInvalid) {
				f.T.Errorf("limit %d: got %v, want an Invalid error", limit, err)
			}
		}
	})
}

func TestRedriveFromAForkExplainsWhyItSkips(t *testing.T) {
	withDeadLetterTopic(t, func(f *fixture) {
		f.deadLetter(message("a"))
		f.Must(f.Topics.Rename(f.T.Context(), "dead", "original", false))
		f.Must(f.Topics.Fork(f.T.Context(), "original", "dead", topics.Start{Kind: topics.StartLatest}))
		f.redrive(record.RedriveConfig{},
			`done, moved 0, skipped 1: the subscription "worker" of the topic "orders" does not send its dead letters to this fork`)
		f.redrive(record.RedriveConfig{To: "orders"}, "done, moved 1")
	})
}

// On Lambda, each run is a new process with a deadline.
func TestShortRunsAdvanceEveryRedrive(t *testing.T) {
	testsys.Simulate(t, system.Deps{}, func(s *testsys.System) {
		ids := make(map[string]string)
		s.CreateTopic("to", topics.Config{})
		for _, name := range []string{"a", "b", "c"} {
			s.CreateTopic(name, topics.Config{})
			s.Send(name, slices.Repeat([]produce.Message{message("m")}, 10)...)
			started, _, err := s.Redrive.Start(s.T.Context(), name, record.RedriveConfig{To: "to", Rate: 1})
			s.Must(err)
			ids[name] = started.ID
		}
		for range ids {
			time.Sleep(time.Minute)
			ctx, cancel := context.WithCancel(s.T.Context())
			oneStep := meta.Observe(s.Records, meta.Listener{AfterWrite: func(_ context.Context, w meta.Write) {
				for op := range w.Ops() {
					if put, ok := op.(meta.Put); ok && put.Record.Kind() == meta.KindRedrive {
						cancel()
					}
				}
			}})
			_ = s.NewProcess(testsys.WithMeta(oneStep)).Redrive.Run(ctx) // it may fail because ctx ends
			cancel()
		}
		for name, id := range ids {
			if r, err := s.Redrive.Get(s.T.Context(), name, id); err != nil || r.Moved != 1 {
				s.T.Errorf("redrive of %s: got %+v and the error %v, want one message moved", name, r, err)
			}
		}
	})
}
