package presence_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const rosterInterval = 12 * time.Second

func runShared(t *testing.T, test func(f *fixture)) {
	runOn(t, system.PostgreSQL(), record.FormatFailover, test)
}

func subscriptionID(i int) queue.SubscriptionID { return queue.SubscriptionID(fmt.Sprintf("%016d", i)) }

// pollAll notes an empty poll on each of n subscriptions.
func (f *fixture) pollAll(n int, name string) {
	for i := range n {
		f.Presence.NoteEmptyPoll(subscriptionID(i), name)
	}
}

// request notes requests on a server, and flushes it.
func (f *fixture) request(p *testsys.Process, names ...string) {
	for _, name := range names {
		p.Presence.NoteRequest(f.sub, name)
	}
	p.Presence.Flush(f.T.Context())
}

// wantListed compares the names that a server lists, each with the time since it was seen.
func (f *fixture) wantListed(p *testsys.Process, sub queue.SubscriptionID, want string) {
	f.T.Helper()
	list := p.Presence.List(f.T.Context(), p.Diagnose.Meta, &catalog.Map{}, &record.Subscription{ID: sub})
	var consumers []string
	for _, c := range list.Consumers {
		consumers = append(consumers, fmt.Sprint(c.Name, " ", f.Millis().Sub(c.Seen).Truncate(time.Second)))
	}
	if got := strings.Join(consumers, ", ") + list.Unavailable; got != want {
		f.T.Fatalf("got the consumers %q, want %q", got, want)
	}
}

func (f *fixture) wantMembers(want int) {
	f.T.Helper()
	got := 0
	for _, item := range f.QueryAll(record.RostersPK) {
		if r, ok := item.Record.(*record.Roster); ok {
			got += len(r.Members)
		}
	}
	if got != want {
		f.T.Errorf("the rosters have %d members, want %d", got, want)
	}
}

func TestTenThousandQueuesCostOneSmallTransactionAndOneQuery(t *testing.T) {
	runShared(t, func(f *fixture) {
		const queues = 10_000
		f.Restart(func(d *system.Deps) { // a server on PostgreSQL has Background too
			d.Background = func(func()) { f.T.Fatal("a request started a flush") }
		})
		name := strings.Repeat("n", queue.MaxConsumerNameBytes)
		f.pollAll(queues, name)
		f.flush()
		f.Advance(time.Second)
		f.pollAll(queues, name)
		f.Advance(10 * time.Second)
		f.WantOps("within the interval", "", f.flush)
		f.Advance(time.Second)
		f.WantOps("after it", "check roster 10, put roster times 10, transact 1", f.flush)
		for _, item := range f.QueryAll(record.RostersPK) {
			if item.Record.Kind() == meta.KindRosterTimes && item.Size > 4100 {
				t.Errorf("the times of 1,000 consumers take %d bytes", item.Size)
			}
		}
		other := f.NewProcess()
		// With these long names the query has two pages, and the second begins between a roster and its times.
		f.WantOps("listing", "get 100, get format 1, query roster 1, query roster times 1", func() {
			for i := 0; i < queues; i += 100 {
				f.wantListed(other, subscriptionID(i), name+" 11s")
			}
		})
		f.Advance(2 * time.Hour)
		f.WantOps("without requests", "", f.flush)
	})
}

func TestConsumersBeyondTheRostersUseTheirSubscriptionsRecords(t *testing.T) {
	runShared(t, func(f *fixture) {
		f.pollAll(50_001, "a")
		f.flush()
		f.wantMembers(50_000)
		f.wantListed(f.NewProcess(), subscriptionID(50_000), "a 0s")
	})
}

func TestServersSeeEachOthersConsumersWithinTheInterval(t *testing.T) {
	runShared(t, func(f *fixture) {
		f.PutRecord(&record.Consumers{Subscription: f.sub, Recent: []record.Consumer{{Name: "old", Seen: f.Millis()}}})
		other := f.NewProcess()
		f.request(other, "both")
		f.request(f.Process, "a")
		f.Advance(rosterInterval)
		f.wantListed(other, f.sub, "a 12s, both 12s, old 12s")
		f.wantListed(f.Process, f.sub, "a 12s, both 12s, old 12s")
		f.request(f.Process, "both")
		f.wantListed(f.Process, f.sub, "both 0s, a 12s, old 12s")
		f.Advance(f.Presence.Interval() - rosterInterval)
		f.wantListed(other, f.sub, "both 3s, a 15s, old 15s")
	})
}

func TestNewNamesDisplaceTheOldest(t *testing.T) {
	runShared(t, func(f *fixture) {
		var want []string
		for i := range 120 {
			f.request(f.Process, fmt.Sprint(i))
			f.Advance(rosterInterval)
			want = append(want, fmt.Sprint(119-i, " ", time.Duration(i+1)*rosterInterval))
		}
		f.wantMembers(queue.MaxListedConsumers)
		f.wantListed(f.NewProcess(), f.sub, strings.Join(want[:queue.MaxListedConsumers], ", "))
	})
}

func TestDepartedConsumerIsArchived(t *testing.T) {
	runShared(t, func(f *fixture) {
		f.request(f.Process, "gone", "stays")
		f.Advance(time.Hour)
		f.request(f.Process, "stays")
		f.Advance(rosterInterval)
		f.flush()
		f.wantMembers(1)
		f.wantStored("gone")
		f.wantListed(f.NewProcess(), f.sub, "stays 12s, gone 1h0m12s")
	})
}

func TestRosterOfACrashedServerIsArchivedDespiteFaults(t *testing.T) {
	for _, rule := range []fault.Rule{{Op: "transact", Nth: 1}, {Op: "put consumers", Nth: 1}, {Op: "transact", Nth: 2}} {
		for _, kind := range []fault.Fault{fault.FailBefore, fault.FailAfter} {
			rule.Fault = kind
			runShared(t, func(f *fixture) {
				f.request(f.Process, "gone", "stays")
				f.Restart(testsys.WithFaults(fault.NewPlan(fault.Options{}, rule)))
				for range 2 {
					f.Advance(5 * time.Minute)
					f.request(f.Process, "stays")
				}
				f.wantMembers(1)
				f.wantStored("gone")
				f.wantListed(f.NewProcess(), f.sub, "stays 0s, gone 10m0s")
			})
		}
	}
}

func TestFailedRosterWriteIsRepeated(t *testing.T) {
	runShared(t, func(f *fixture) {
		f.Restart(testsys.WithFaults(fault.NewPlan(fault.Options{}, fault.Rule{Op: "transact", Nth: 1, Fault: fault.FailBefore})))
		f.request(f.Process, "a")
		f.wantMembers(0)
		f.Advance(rosterInterval)
		f.flush()
		f.wantListed(f.NewProcess(), f.sub, "a 12s")
	})
}

func TestIdleServerRestoresItsPrunedRoster(t *testing.T) {
	runShared(t, func(f *fixture) {
		f.request(f.Process, "a")
		f.Advance(5 * time.Minute)
		f.request(f.NewProcess(), "b")
		f.wantMembers(1)
		f.request(f.Process, "a")
		f.wantListed(f.NewProcess(), f.sub, "a 0s, b 0s")
	})
}

func TestTimesOfAnotherRevisionAreIgnored(t *testing.T) {
	runShared(t, func(f *fixture) {
		f.request(f.Process, "a")
		f.PutRecord(&record.Roster{ID: "x", Revision: 1, Members: []record.RosterMember{{Subscription: f.sub, Name: "b"}}})
		f.PutRecord(&record.RosterTimes{ID: "x", Revision: 2, Times: []record.MemberTimes{{Seen: f.Millis()}}})
		f.wantListed(f.NewProcess(), f.sub, "a 0s")
	})
}

func TestRosterMayNameADeletedSubscription(t *testing.T) {
	runShared(t, func(f *fixture) {
		f.request(f.Process, "a")
		f.Must(f.Topics.DeleteSubscription(f.T.Context(), "orders", "worker"))
		f.Subscribe("orders", "worker", topics.SubscriptionConfig{})
		f.wantListed(f.Process, f.Topic("orders").Subscriptions["worker"].ID, "")
		f.Advance(time.Hour)
		f.Must(f.Compact.Run(f.T.Context()))
		f.request(f.Process, "b")
		if found := f.Fsck(); len(found) > 0 {
			t.Errorf("fsck found %q", found)
		}
	})
}

func TestRostersBeginWhenTheFormatLevelIsRaised(t *testing.T) {
	runOn(t, system.PostgreSQL(), record.FormatRateLimits, func(f *fixture) {
		f.request(f.Process, "before")
		f.wantMembers(0)
		f.Must(record.RaiseFormatLevel(f.T.Context(), f.Records, f.IDs, record.FormatFailover))
		f.Advance(20 * time.Second)
		f.request(f.Process, "after")
		f.wantStored("before")
		f.wantListed(f.NewProcess(), f.sub, "after 0s, before 20s")
	})
}

func TestAWSNeitherWritesNorReadsRosters(t *testing.T) {
	runOn(t, system.Lambda(), record.FormatFailover, func(f *fixture) {
		f.request(f.Process, "a")
		f.wantStored("a")
		f.wantMembers(0)
		f.WantOps("listing", "get consumers 1", func() { f.wantListed(f.Process, f.sub, "a 0s") })
	})
}

// transactHook calls a function before each transaction.
type transactHook struct {
	meta.Store
	before func()
}

func (s transactHook) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	s.before()
	return s.Store.Transact(ctx, ops)
}

func TestRequestDuringAWriteWaitsForTheNextOne(t *testing.T) {
	runShared(t, func(f *fixture) {
		f.Restart(func(d *system.Deps) {
			d.Meta = transactHook{d.Meta, func() { f.Presence.NoteRequest(f.sub, "during") }}
		})
		f.request(f.Process, "a")
		f.wantStored("")
		f.Advance(rosterInterval)
		f.flush()
		f.wantListed(f.NewProcess(), f.sub, "a 12s, during 12s")
	})
}
