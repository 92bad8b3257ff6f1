package named_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestStoreCalls(t *testing.T) {
	runOn(t, system.Embedded(), withWindow(time.Hour), func(f *fixture) {
		ctx := f.t.Context()
		other := job("announces the delay", 2*time.Hour)
		other.DedupID = ""
		f.send(other)
		f.Topic(topic)
		wantCalls := func(what, want string, calls int, do func()) {
			f.t.Helper()
			got := f.Count(do)
			teststore.WantOps(f.t, what, got, want)
			if got.Calls() != int64(calls) {
				f.t.Errorf("%s makes %d calls, want %d", what, got.Calls(), calls)
			}
		}
		wantCalls("a send", "get all 1, put dedup 1, put dedup outcome 1, put delayed 1, put payload 1, transact 1",
			4, func() { f.send(job("a", time.Hour)) })
		wantCalls("a lookup", "get dedup 1, get delayed 1, get payload 1",
			3, func() { f.wantWaiting("a") })
		wantCalls("a replacement", "check topic 1, delete delayed 1, get all dedup 1, get delayed 1, put attempt 1, put dedup 1, "+
			"put dedup outcome 1, put delayed 1, put drop 1, put payload 1, transact 1",
			3, func() { f.replace(job("b", time.Hour), true) })
		wantCalls("a cancellation by name", "delete delayed 1, get dedup 1, get delayed 1, put attempt 1, put dedup 1, put drop 1, transact 1",
			3, func() { f.Must(f.cancel()) })
		wantCalls("a cancellation of nothing", "get dedup 1",
			1, func() { _ = f.cancel() })
		wantCalls("a cancellation of nothing, with a key", "get dedup 1, put attempt 1",
			2, func() { _ = f.Named.Cancel(ctx, topic, name, nil, "key") })
		var id queue.DelayedID
		wantCalls("a first replacement", "check topic 1, get all dedup 1, put attempt 1, put dedup 1, put dedup outcome 1, put delayed 1, "+
			"put payload 1, transact 1",
			2, func() { id = *f.replace(job("c", time.Hour), false).Delayed })
		wantCalls("an edit that postpones", "get all dedup 1, get delayed 1, get payload 1, put dedup 1, put delayed 2, put forward 1, transact 1",
			4, func() { f.Must(f.Delay.Edit(ctx, topic, id, delay.Edit{Delay: new(90 * time.Minute)})) })
		wantCalls("a cancellation by ID", "delete delayed 1, delete forward 1, get all dedup 1, get delayed 2, get forward 1, put attempt 1, put dedup 1, put drop 1, transact 1",
			5, func() { f.Must(f.Delay.Cancel(ctx, topic, id, "")) })
	})
}

// On DynamoDB, a record that all replacements had in their transactions would make them cancel each other.
func TestStoreCallsOnLambda(t *testing.T) {
	runOn(t, system.Lambda(), withWindow(0), func(f *fixture) {
		f.replace(job("a", time.Hour), false)
		f.Advance(time.Second)
		f.Topic(topic)
		f.WantOps("a replacement", "delete delayed 1, get all dedup 1, get delayed 1, put attempt 1, put dedup 1, "+
			"put dedup outcome 1, put delayed 1, put drop 1, put payload 1, transact 1", func() { f.replace(job("b", time.Hour), true) })
		f.WantOps("another, under the lease", "delete attempt 1, delete delayed 1, get 1, get all dedup 2, get delayed 1, put attempt 2, put dedup 1, "+
			"put dedup outcome 1, put delayed 1, put drop 1, put payload 1, transact 1", func() { f.replace(job("c", time.Hour), true) })
	})
}
