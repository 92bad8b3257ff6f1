package produce_test

import (
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// eachNamedTopic runs a test on a server and on Lambda, with a topic "q" that delays messages for longer than it deduplicates them.
func eachNamedTopic(t *testing.T, test func(*testing.T, *fixture)) {
	for name, paidRequests := range map[string]bool{"server": false, "lambda": true} {
		simulate(t, name, func(t *testing.T) {
			f := newBilledFixture(t, paidRequests)
			f.createTopic("q", topics.Config{DefaultDelay: time.Hour, MaxDelay: time.Hour, DedupWindow: time.Minute})
			test(t, f)
		})
	}
}

func (f *fixture) wantWaiting(topic string, want int) {
	f.t.Helper()
	if got, _, err := f.Delay.Count(f.t.Context(), topic, want+1); err != nil || got != want {
		f.t.Fatalf("%d messages are waiting, %v; want %d", got, err, want)
	}
}

func TestDelayedUploadKeepsItsNameInANewProcess(t *testing.T) {
	eachNamedTopic(t, func(t *testing.T, f *fixture) {
		upload := produce.Reference{Object: f.uploadBody("q"), DedupID: "name"}
		f.Must(f.newProducer().References(t.Context(), produce.ReferencesRequest{Topic: "q", References: []produce.Reference{upload}}))
		if got, want := f.entries("q")[0].Advisory.Get(record.TagDedupHash), record.DedupHash([]byte("name"), nil); got != want {
			t.Errorf("the entry has the dedup hash %q, want %q", got, want)
		}
	})
}

func TestNameCoversTheMessagesOfEarlierWindows(t *testing.T) {
	eachNamedTopic(t, func(t *testing.T, f *fixture) {
		for range 2 {
			f.Send("q", produce.Message{DedupID: "name"})
			f.Advance(5 * time.Minute)
		}
		f.wantWaiting("q", 2)
		f.Must(f.Named.Cancel(t.Context(), "q", "name", nil, ""))
		f.wantWaiting("q", 0)

		forwarded := []produce.Message{{DedupID: "other", Published: f.Millis().Add(-2 * time.Minute)}, {DedupID: "other", Published: f.Millis()}}
		f.Must(f.Produce.CommitAll(t.Context(), f.prepareEach(f.Produce, []string{"q"}, forwarded...)))
		f.wantWaiting("q", 2)
		f.Must(f.Named.Cancel(t.Context(), "q", "other", nil, ""))
		f.wantWaiting("q", 0)
	})
}

func TestRetryDoesNotRestoreACancelledMessage(t *testing.T) {
	eachNamedTopic(t, func(t *testing.T, f *fixture) {
		req := produce.Request{Topic: "q", Messages: []produce.Message{{DedupID: "name"}}, Idempotency: produce.Idempotency{ProducerID: "p", Sequence: 1}}
		first := ids(f.mustProduce(req))
		f.Must(f.Named.Cancel(t.Context(), "q", "name", nil, ""))
		for read := range 3 {
			_, err := f.NewProcess(withRules(fault.Rule{Op: "get all", Nth: read + 1, Fault: fault.FailBefore})).TrySend(req)
			teststore.WantCode(t, err, queue.CodeUnavailable)
		}
		if again := ids(f.mustProduce(req)); !slices.Equal(again, first) {
			t.Errorf("the retry got %v, want %v", again, first)
		}
		f.wantWaiting("q", 0)
		req.Idempotency.Sequence++
		f.mustProduce(req)
		f.wantWaiting("q", 1)
	})
}

func TestRetriedReplacementDoesNotUndoALaterOne(t *testing.T) {
	eachNamedTopic(t, func(t *testing.T, f *fixture) {
		f.Send("q", produce.Message{DedupID: "name"})
		for _, step := range []struct{ key, want string }{{"a", "a"}, {"b", "b"}, {"a", "b"}} {
			f.Must(f.Named.Replace(t.Context(), "q", produce.Message{Body: []byte(step.key), DedupID: "name"}, step.key))
			f.wantWaiting("q", 1)
			if got, err := f.Named.Get(t.Context(), "q", "name", nil, nil); err != nil || string(got.Body) != step.want {
				t.Errorf("after the replacement %s: got %q, %v; want %q", step.key, got.Body, err, step.want)
			}
		}
	})
}

func TestResultOfResolvesTheCommitOfACrashedSend(t *testing.T) {
	for crash, stored := range map[fault.Fault]bool{fault.CrashBefore: false, fault.CrashAfter: true} {
		simulate(t, crash.String(), func(t *testing.T) {
			f := newBilledFixture(t, true)
			f.createTopic("q", topics.Config{DedupWindow: time.Minute})
			f.Send("q", produce.Message{})
			req := produce.Request{Topic: "q", Messages: []produce.Message{{DedupID: "name"}}}
			_, _ = f.NewProcess(withRules(fault.Rule{Op: "append", Fault: crash})).TrySend(req)
			rec, _, err := meta.Fetch[*record.Dedup](t.Context(), f.Records, record.DedupKey(f.Topic("q").ID(), record.DedupHash([]byte("name"), nil)))
			f.Must(err)
			if run, err := f.Produce.ResultOf(t.Context(), f.Topic("q"), rec); err != nil || (run != nil) != stored || stored && run.ID.Offset != 1 {
				t.Errorf("got %+v, %v; want a message at offset 1: %v", run, err, stored)
			}
		})
	}
}
