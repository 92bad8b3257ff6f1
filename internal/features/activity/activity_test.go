package activity_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/activity"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

type fixture struct {
	*testsys.System
	ctx context.Context
}

// simulate runs a test on an empty index, with the topics t and dead, which are past their setup.
func simulate(t *testing.T, test func(f *fixture)) {
	t.Helper()
	testsys.Simulate(t, system.Deps{Profile: system.Profile{ActivityIndex: true}}, func(s *testsys.System) {
		f := &fixture{s, s.T.Context()}
		f.CreateTopic("t", topics.Config{Delays: record.DelaysAllowed})
		f.CreateTopic("dead", topics.Config{})
		f.Subscribe("t", "s", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"})
		f.wantEntries("")
		f.Advance(time.Hour)
		test(f)
	})
}

func (f *fixture) index() activity.Snapshot {
	index, err := f.NewProcess().Activity.Read(f.ctx)
	f.Must(err)
	return index
}

// wantEntries expects the names of the subjects whose entries cover this moment, with a ! if they affect others.
func (f *fixture) wantEntries(want string) {
	f.T.Helper()
	var got []string
	for subject, e := range f.index() {
		name := e.Name
		if activity.IsReserved(subject) {
			name = string(subject)
		}
		if e.AffectsOthersUntil > f.Millis() {
			name += "!"
		}
		if e.Until > f.Millis() && e.Due <= f.Millis() {
			got = append(got, name)
		}
	}
	slices.Sort(got)
	if strings.Join(got, " ") != want {
		f.T.Errorf("entries: got %q, want %q", got, want)
	}
}

func (f *fixture) trySend(p *testsys.Process, m produce.Message) error {
	_, err := p.TrySend(produce.Request{Topic: "t", Messages: []produce.Message{m}})
	return err
}

func (f *fixture) delayed() produce.Message {
	return produce.Message{DeliverAt: f.Millis().Add(10 * time.Minute)}
}

func TestWritesAreRecorded(t *testing.T) {
	for name, c := range map[string]struct {
		before, write func(f *fixture)
		want          string
	}{
		"message": {write: func(f *fixture) { f.Send("t", produce.Message{}) }, want: "t"},
		"delayed message": {
			before: func(f *fixture) { f.Send("t", f.delayed()) }, write: func(f *fixture) { f.Send("t", f.delayed()) }, want: "t",
		},
		"promotion": {
			before: func(f *fixture) { f.Send("t", produce.Message{DeliverAt: f.Millis().Add(time.Second)}) },
			write:  func(f *fixture) { f.Claim("t", "s", 1) }, want: "t",
		},
		"dead letter": {
			before: func(f *fixture) { f.Send("t", produce.Message{}); f.Claim("t", "s", 1) },
			write:  func(f *fixture) { f.Claim("t", "s", 1) }, want: "dead",
		},
		"claim and ack": {
			before: func(f *fixture) { f.Send("t", produce.Message{}) },
			write:  func(f *fixture) { f.Ack("t", "s", testsys.Receipts(f.Claim("t", "s", 1))...) },
		},
		"subscription":         {write: func(f *fixture) { f.Subscribe("t", "new", topics.SubscriptionConfig{}) }, want: "t"},
		"deleted subscription": {write: func(f *fixture) { f.Must(f.Topics.DeleteSubscription(f.ctx, "t", "s")) }, want: "t!"},
		"seek":                 {write: func(f *fixture) { f.Must(f.Topics.Seek(f.ctx, "t", "s", topics.Start{})) }, want: "t"},
		"seal":                 {write: func(f *fixture) { f.Must(f.Delay.Seal(f.ctx, "dead", false)) }, want: "dead!"},
		"link":                 {write: func(f *fixture) { f.Must(f.Topics.Link(f.ctx, "link", "t")) }, want: "t ~links!"},
		"schedule": {write: func(f *fixture) {
			f.Must(f.Schedules.Put(f.ctx, "t", "daily", record.Timing{Interval: 24 * time.Hour}, record.ScheduledMessage{}))
		}, want: "~schedules"},
		"rebalance request": {write: func(f *fixture) { f.Catalog.RequestRebalance(f.ctx, f.Topic("t"), false) }, want: "~requests"},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(f *fixture) {
				if c.before != nil {
					c.before(f)
					f.Advance(5 * time.Minute)
				}
				c.write(f)
				f.wantEntries(c.want)
			})
		})
	}
}

// Unlike other new topics, a fork has messages, so the background tasks must visit it.
func TestNewForkHasAnEntry(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.Send("dead", produce.Message{})
		f.Must(f.Topics.Fork(f.ctx, "dead", "fork", topics.Start{Kind: topics.StartLatest}))
		if e, ok := f.index()[f.Topic("fork").ID()]; !ok || e.Due > f.Millis() {
			t.Errorf("the fork has the entry %+v, want one that is due", e)
		}
	})
}

func TestStoreCallsOfSends(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.Topic("t")
		indexCalls := func(d time.Duration, processes ...*testsys.Process) string {
			calls := f.Count(func() {
				for range d / time.Second {
					for _, p := range processes {
						p.Send("t", produce.Message{})
					}
					f.Advance(time.Second)
				}
			})
			return fmt.Sprint(calls.Ops("get activity"), " reads, ", calls.Ops("put activity"), " writes")
		}
		if got := indexCalls(10*time.Second, f.Process); got != "0 reads, 1 writes" { // the read of an absent record has no kind
			t.Errorf("the first sends: %s", got)
		}
		fleet := []*testsys.Process{f.Process, f.NewProcess(), f.NewProcess()}
		indexCalls(30*time.Minute, fleet...)
		var reads, writes int
		_, _ = fmt.Sscanf(indexCalls(time.Hour, fleet...), "%d reads, %d writes", &reads, &writes)
		// A period has ten minutes, and the jitter renews it up to a quarter earlier. Only one process writes.
		if writes < 6 || writes > 8 || reads > 3*12 {
			t.Errorf("an hour of steady sends by three processes: %d reads and %d writes", reads, writes)
		}
	})
}

func TestConcurrentSendsShareOneWrite(t *testing.T) {
	simulate(t, func(f *fixture) {
		calls := f.Count(func() {
			var senders sync.WaitGroup
			for range 20 {
				senders.Go(func() { f.Send("t", f.delayed()) })
			}
			senders.Wait()
		})
		if n := calls.Ops("put activity"); n != 1 {
			t.Errorf("%d writes of the entry, want 1", n)
		}
	})
}

func TestStoredMessageHasAnEntryAfterEveryFault(t *testing.T) {
	for _, delayed := range []bool{false, true} {
		fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
			simulate(t, func(f *fixture) {
				var message produce.Message
				if delayed {
					message = f.delayed()
				}
				err := f.trySend(f.NewProcess(testsys.WithFaults(plan)), message)
				waiting, _, countErr := f.Delay.Count(f.ctx, "t", 10)
				f.Must(countErr)
				if stored := waiting > 0 || f.Status("t").Messages > 0; stored || err == nil {
					f.wantEntries("t")
				}
			})
		})
	}
}

// failingIndex fails the writes of the index.
type failingIndex struct {
	meta.Store
	err error
}

func (s *failingIndex) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if s.err != nil && op.Target().PK == record.ActivityPK {
		return meta.Result{}, s.err
	}
	return s.Store.Apply(ctx, op)
}

func TestWritesWhileTheIndexFails(t *testing.T) {
	for kind, goesAhead := range map[queue.Kind][2]bool{ // a message, and a delayed one
		queue.KindUnavailable:    {false, false},
		queue.KindOutcomeUnknown: {false, false},
		queue.KindThrottled:      {true, false},
		queue.KindFull:           {true, true},
	} {
		t.Run(fmt.Sprint(kind), func(t *testing.T) {
			simulate(t, func(f *fixture) {
				store := &failingIndex{Store: f.Meta, err: &queue.Error{Op: "put", Kind: kind}}
				p := f.NewProcess(testsys.WithMeta(store))
				for i, message := range []produce.Message{{}, f.delayed()} {
					switch err := f.trySend(p, message); {
					case goesAhead[i]:
						f.Must(err)
					case kind == queue.KindThrottled:
						teststore.WantCode(f.T, err, queue.CodeThrottled)
					default:
						teststore.WantCode(f.T, err, queue.CodeUnavailable)
					}
				}
				store.err = nil
				f.Advance(5 * time.Second)
				p.Send("t", produce.Message{})
				f.wantEntries("t")
			})
		})
	}
}

func TestEntryFromAWrongClockIsReplaced(t *testing.T) {
	simulate(t, func(f *fixture) {
		ahead := f.NewProcess(func(d *system.Deps) { d.Clock = func() time.Time { return f.Now().Add(1000 * time.Hour) } })
		ahead.Send("t", produce.Message{})
		if entries := slices.Collect(maps.Values(f.index())); len(entries) != 1 || !entries[0].Invalid || entries[0].Due != f.Millis() {
			t.Errorf("got %+v, want one entry that is invalid and due", entries)
		}
		f.Must(f.Activity.Touch(f.ctx, f.Topic("t").ID()))
		if entries := slices.Collect(maps.Values(f.index())); entries[0].Invalid {
			t.Errorf("the entry %+v was not replaced", entries[0])
		}
	})
}

func TestWriteMakesAPostponedEntryDue(t *testing.T) {
	simulate(t, func(f *fixture) {
		id := f.Topic("t").ID()
		postponed, err := f.Activity.Reschedule(f.ctx, id, "t", activity.Entry{}, f.Millis().Add(time.Hour))
		f.Must(err)
		f.Send("t", produce.Message{})
		f.wantEntries("t")
		if _, err := f.Activity.Reschedule(f.ctx, id, "t", postponed, 0); !meta.IsConditionFailed(err, meta.ReasonVersion) {
			t.Errorf("a leader that has missed the write could delete the entry: %v", err)
		}
	})
}
