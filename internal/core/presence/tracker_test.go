package presence_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

type fixture struct {
	*testsys.System
	sub queue.SubscriptionID
}

func run(t *testing.T, test func(f *fixture)) {
	runOn(t, system.Embedded(), test)
}

func runOn(t *testing.T, profile system.Profile, test func(f *fixture)) {
	testsys.Simulate(t, system.Deps{Profile: profile}, func(s *testsys.System) {
		s.CreateTopic("orders", topics.Config{})
		s.Subscribe("orders", "worker", topics.SubscriptionConfig{})
		test(&fixture{s, s.Topic("orders").Subscriptions["worker"].ID})
	})
}

func (f *fixture) flush() { f.Presence.Flush(f.T.Context()) }

func (f *fixture) stored() (names []string) {
	for _, item := range f.QueryAll(record.ConsumersKey(f.sub).PK) {
		for _, c := range item.Record.(*record.Consumers).Recent {
			names = append(names, c.Name)
		}
	}
	return names
}

func (f *fixture) wantStored(want string) {
	f.T.Helper()
	if got := strings.Join(f.stored(), " "); got != want {
		f.T.Errorf("got the stored names %q, want %q", got, want)
	}
}

func TestThousandsOfConsumersCostOneWritePerInterval(t *testing.T) {
	run(t, func(f *fixture) {
		f.Presence.NoteRequest(f.sub, "first")
		f.flush()
		f.Advance(14 * time.Second)
		f.WantOps("within the interval", "", func() {
			for i := range 5000 {
				f.Presence.NoteEmptyPoll(f.sub, fmt.Sprint("worker-", i))
			}
			f.flush()
		})
		f.Advance(time.Second)
		f.WantOps("after it", "get consumers 1, put consumers 1", f.flush)
		if n := len(f.stored()); n != queue.MaxListedConsumers {
			t.Errorf("got %d names, want %d", n, queue.MaxListedConsumers)
		}
		f.Advance(time.Hour)
		f.WantOps("while idle", "", f.flush)
	})
}

func TestFunctionFlushesInTheBackground(t *testing.T) {
	run(t, func(f *fixture) {
		var tasks []func()
		f.Restart(func(d *system.Deps) {
			d.Profile = system.Lambda()
			d.Background = func(work func()) { tasks = append(tasks, work) }
		})
		for minute, want := range []int{1, 0, 0, 0, 0, 1} {
			tasks = nil
			f.Presence.NoteRequest(f.sub, "a")
			f.Presence.NoteRequest(f.sub, "b")
			if len(tasks) != want {
				t.Errorf("minute %d: got %d tasks, want %d", minute, len(tasks), want)
			}
			for _, task := range tasks {
				task()
			}
			f.Advance(time.Minute)
		}
		f.wantStored("a b")
	})
}

func TestProcessesMergeTheirNamesDespiteFaults(t *testing.T) {
	for _, kind := range []fault.Fault{fault.FailBefore, fault.FailAfter} {
		run(t, func(f *fixture) {
			f.Presence.NoteRequest(f.sub, "a")
			f.flush()
			f.Advance(time.Second)
			f.Restart(testsys.WithFaults(fault.NewPlan(fault.Options{}, fault.Rule{Op: "put consumers", Nth: 1, Fault: kind})))
			f.Presence.NoteRequest(f.sub, "b")
			f.flush()
			f.Advance(15 * time.Second)
			f.flush()
			f.wantStored("b a")
		})
	}
}

func TestContendedUpdateIsPostponed(t *testing.T) {
	runOn(t, system.Lambda(), func(f *fixture) {
		writes := 0
		compete := func(ctx context.Context) {
			writes++
			other := f.NewProcess().Presence
			other.NoteRequest(f.sub, "winner")
			other.Flush(ctx)
		}
		plan := fault.NewPlan(fault.Options{Before: compete}, fault.Rule{Op: "put consumers", Fault: fault.Delay})
		f.Restart(testsys.WithFaults(plan))
		f.Presence.NoteRequest(f.sub, "loser")
		f.flush()
		if writes != 3 {
			t.Errorf("got %d writes, want 3", writes)
		}
		plan.Heal()
		f.WantOps("at once", "", f.flush)
		f.Advance(30 * time.Second)
		f.flush()
		f.wantStored("winner loser")
	})
}

func TestRecordIsRemovedWithItsSubscription(t *testing.T) {
	run(t, func(f *fixture) {
		f.Presence.NoteRequest(f.sub, "a")
		f.flush()
		f.wantStored("a")
		if found := f.Fsck(); len(found) > 0 {
			t.Errorf("fsck found %q", found)
		}
		f.Must(f.Topics.DeleteSubscription(f.T.Context(), "orders", "worker"))
		f.Advance(queue.GracePeriod + time.Minute)
		f.Must(f.Compact.Run(f.T.Context()))
		f.wantStored("")
	})
}

// request notes a request on a server, and flushes it.
func (f *fixture) request(p *testsys.Process, name string) {
	p.Presence.NoteRequest(f.sub, name)
	p.Presence.Flush(f.T.Context())
}

// wantListed compares the names that a server lists, each with the time since it was seen.
func (f *fixture) wantListed(p *testsys.Process, want string) {
	f.T.Helper()
	list := p.Presence.List(f.T.Context(), f.Meta, &catalog.Map{}, &record.Subscription{ID: f.sub})
	var consumers []string
	for _, c := range list.Consumers {
		consumers = append(consumers, fmt.Sprint(c.Name, " ", f.Millis().Sub(c.Seen)))
	}
	if got := strings.Join(consumers, ", ") + list.Unavailable; got != want {
		f.T.Errorf("got the consumers %q, want %q", got, want)
	}
}

func TestServersSeeEachOthersConsumersWithinTheInterval(t *testing.T) {
	runOn(t, system.PostgreSQL(), func(f *fixture) {
		other := f.NewProcess()
		f.request(other, "both")
		f.request(f.Process, "a")
		f.Advance(12 * time.Second)
		f.request(f.Process, "both")
		f.wantListed(f.Process, "both 0s, a 12s")
		f.wantListed(other, "a 12s, both 12s")
		f.Advance(3 * time.Second)
		f.flush()
		f.WantOps("a list", "get consumers 1", func() { f.wantListed(other, "both 3s, a 15s") })
	})
}

func TestNewNamesDisplaceTheOldest(t *testing.T) {
	run(t, func(f *fixture) {
		var want []string
		for i := range 120 {
			f.request(f.Process, fmt.Sprint(i))
			f.Advance(f.Presence.Interval())
			want = append(want, fmt.Sprint(119-i, " ", time.Duration(i+1)*f.Presence.Interval()))
		}
		f.wantListed(f.NewProcess(), strings.Join(want[:queue.MaxListedConsumers], ", "))
	})
}

func TestRequestDuringAWriteWaitsForTheNextOne(t *testing.T) {
	run(t, func(f *fixture) {
		during := func(context.Context) { f.Presence.NoteRequest(f.sub, "during") }
		f.Restart(testsys.WithFaults(fault.NewPlan(fault.Options{Before: during}, fault.Rule{Op: "put consumers", Nth: 1, Fault: fault.Delay})))
		f.request(f.Process, "a")
		f.wantStored("a")
		f.Advance(f.Presence.Interval())
		f.flush()
		f.wantStored("a during")
	})
}

func TestRostersOfOlderDataAreIgnoredUntilTheyExpire(t *testing.T) {
	run(t, func(f *fixture) {
		now, expires := f.Millis(), f.Millis().Add(24*time.Hour)
		members := []record.RosterMember{{Subscription: f.sub, Name: "old"}, {Subscription: f.IDs.Subscription(), Name: "deleted"}}
		f.PutRecord(&record.Roster{ID: "id", Expires: expires, Members: members})
		f.PutRecord(&record.RosterTimes{ID: "id", Written: now, Expires: expires, Times: []record.MemberTimes{{Seen: now}, {Seen: now}}})
		f.request(f.Process, "new")
		f.wantListed(f.Process, "new 0s")
		if found := f.Fsck(); len(found) > 0 {
			f.T.Errorf("fsck found %q", found)
		}
		f.Records.Sweep(expires + 1)
		if left := f.QueryAll(record.RostersPK); len(left) > 0 {
			f.T.Errorf("%d records of the roster have outlived their expiry", len(left))
		}
	})
}
