package lookup_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestStoreCallsOfWrites(t *testing.T) {
	for _, c := range []struct {
		lookupTime             float64
		promotion, ack, failed string
	}{
		{
			0,
			"append 1, delete delayed 1, get activity 1, get name 2, put activity 1, query 1, query delayed 1, query name 1, query topic 3, transact 1",
			"append 1, create object 1, get 1, get head 1, put activity 1, settle 1, transact 1",
			"append 1, get 1, get cursor 1, get head 1, put activity 1, put hold 1, settle 1, transact 1, trim 1",
		},
		{
			60,
			"append 1, delete delayed 1, delete unlocated jobs 1, get activity 1, get name 2, put activity 1, put job index 2, put unlocated jobs 1, " +
				"query 1, query delayed 1, query name 1, query topic 3, transact 2",
			"append 1, create object 1, get 1, get cursor 1, get head 1, put activity 1, put job index 2, settle 1, transact 1",
			"append 1, get 1, get cursor 1, get head 1, put activity 1, put hold 1, put job index 2, settle 1, transact 1, trim 1",
		},
	} {
		runWith(t, system.Deps{Profile: system.Lambda()}, func(f *fixture) {
			f.Must(f.Topics.UpdateSubscription(f.t.Context(), f.jobs, worker, wire.SubscriptionConfig{ResultLookup: &c.lookupTime}))
			f.send(numbered(101, delayed)...)
			f.wait(time.Hour)
			f.WantOps("a promotion", c.promotion, func() { f.Must(delaytest.PromoteAll(f.t.Context(), f.Delay)) })
			jobs := f.claim(101)
			f.Topic(f.results)
			f.Topic("failed")
			f.WantOps("an ack of 100 results", c.ack, func() { f.ack(jobs[:100]...) })
			f.WantOps("a dead letter", c.failed, func() { f.fail(jobs[100]) })
		})
	}
}

// The lookups are those of a process with cached topics but no cached pages, behind a backlog of any size.
func TestStoreCallsOfLookups(t *testing.T) {
	for _, backlog := range []int{100, 1000} {
		runWith(t, system.Deps{Profile: system.Lambda()}, func(f *fixture) {
			waiting := f.send(numbered(2, delayed)...)
			f.Must(f.Delay.Cancel(f.t.Context(), f.jobs, f.delayedID(waiting[1]), ""))
			ids := f.send(numbered(4, nil)...)
			jobs := f.claim(4)
			f.ack(jobs[0])
			f.fail(jobs[1])
			f.Ack(f.jobs, worker, jobs[2].Receipt)
			for range backlog {
				f.send(numbered(1, nil)...)
				f.work(1)
			}
			for _, c := range []struct{ what, id, want string }{
				{"a result", ids[0], "get all job index 1, get head 1, get name 1, get payload 1, query page 1, query topic 1"},
				{"a dead letter", ids[1], "get all job index 1, get name 1, query topic 1"},
				{"a plain ack", ids[2], "check job index 9, get all job index 1, get cursor 1, get head 1, get name 1, get payload 1, query page 1, " +
					"query topic 1, transact 1"},
				{"a running job", ids[3], "get all job index 1, get cursor 1, get head 1, get name 1, get payload 1, query page 1, query topic 1"},
				{"a delayed job", waiting[0], "get all 1, get delayed 1, get name 1, get payload 1, query topic 1"},
				{"a cancelled job", waiting[1], "get all job index 1, get name 1, query topic 1"},
			} {
				f.Restart()
				f.Topic(f.results)
				teststore.WantOps(f.t, c.what, f.Count(func() { f.get(c.id) }), c.want)
			}
		})
	}
}
