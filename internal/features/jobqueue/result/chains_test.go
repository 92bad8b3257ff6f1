package result_test

import (
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestResultsOfManyChainsShareAnAppend(t *testing.T) {
	testsys.EachProfile(t, func(t *testing.T) {
		config := topics.SubscriptionConfig{MaxInFlightPerKey: 1, Fair: true, ResultLookup: time.Hour}
		deps := system.Deps{MaxCursorBytes: 1000} // by default, a server keeps these keys in its first record
		run(t, setup{deps: deps, sub: config}, func(f *fixture) {
			keys := strings.Fields("a b c d e f")
			for range 2 * cursors.MinFlood { // a fair subscription gives each of these keys a chain
				f.send(keys...)
			}
			f.Must(f.ack(f.Process, f.work(len(keys))...))
			f.wantBodies(results, keys...)
			all := f.work(len(keys))
			const calls = "append 1, get cursor 1, put due 6, put job index 2, put payload 1, query cursor 6, settle 6, transact 1"
			f.WantOps("ack", calls, func() { f.Must(f.ack(f.Process, all...)) })
			f.Must(f.ack(f.Process, all...)) // the repeat finds each result in the index
			f.wantBodies(results, keys...)
		})
	})
}
