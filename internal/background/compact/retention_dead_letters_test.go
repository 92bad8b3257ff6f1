package compact_test

import (
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func (q *jobQueue) retry(key string) {
	q.T.Helper()
	if retried, state, err := q.Redrive.RetryJob(q.T.Context(), "q", q.ids[key].String()); !retried {
		q.T.Fatalf("the job %q is %q: %v", key, state, err)
	}
}

// redrive runs a redrive of the dead letters with a key.
func (q *jobQueue) redrive(key string, config record.RedriveConfig) {
	q.T.Helper()
	config.Filter.Key = []byte(key)
	started, _, err := q.Redrive.Start(q.T.Context(), "q.dead", config)
	q.Must(err)
	q.Must(q.Redrive.Run(q.T.Context()))
	if got, err := q.Redrive.Get(q.T.Context(), "q.dead", started.ID); err != nil || got.State != record.RedriveDone || got.Moved == 0 {
		q.T.Fatalf("the redrive is %+v: %v", got, err)
	}
}

func (q *jobQueue) subscribeToDeadLetters(name string) {
	q.T.Helper()
	q.Must(q.Topics.CreateSubscription(q.T.Context(), "q.dead", name, topics.SubscriptionConfig{}, topics.Start{Kind: topics.StartEarliest}))
}

func (q *jobQueue) recordsOf(kind meta.Kind) []meta.Item {
	return slices.DeleteFunc(q.Records.All(), func(item meta.Item) bool { return item.Record.Kind() != kind })
}

func (q *jobQueue) wantDeadLetters(keys ...string) {
	q.T.Helper()
	q.wantReadable("q.dead", keys...)
	if got, want := q.Status("q.dead").Bytes, uint64(q.bytesOf(keys...)); got != want {
		q.T.Errorf("the dead letters count %d bytes, want %d", got, want)
	}
}

func TestSpentDeadLettersAreFreed(t *testing.T) {
	for name, size := range map[string]int{"large": largeJob, "small": 10} {
		t.Run(name, func(t *testing.T) {
			onEachProfile(t, func(q *jobQueue) {
				keys := []string{"first", "acked", "retried", "redriven", "moved", "discarded", "waiting"}
				q.sendEach(size, keys...)
				q.fail(keys...)
				q.CreateTopic("other", topics.Config{})
				q.wait(2 * time.Hour)

				q.retry("first")
				q.retry("retried")
				q.redrive("redriven", record.RedriveConfig{})
				q.redrive("moved", record.RedriveConfig{To: "other"})
				q.redrive("discarded", record.RedriveConfig{Discard: true})
				q.Ack("q.dead", "redrive", q.take("q.dead", "redrive")["acked"])
				q.finishAllBut("workers", "retried")
				q.wait(freeingTime)
				q.wantDeadLetters("acked", "waiting")
				q.wantReadable("other", "moved")
				q.wantOnly("acked", "waiting", "moved", "retried")
				q.wantState("first", wire.JobSucceeded)
				q.wantState("discarded", wire.JobDeadLettered)
				q.retry("waiting")

				q.Must(q.Topics.Delete(q.T.Context(), "q.dead"))
				q.wait(freeingTime)
				if marks := q.recordsOf(meta.KindCancelMarks); len(marks) > 0 {
					q.T.Errorf("the deleted topic has left %d records of marks", len(marks))
				}
			})
		})
	}
}

func TestSpentDeadLetterStaysForAnotherSubscription(t *testing.T) {
	onEachProfile(t, func(q *jobQueue) {
		q.subscribeToDeadLetters("alerts")
		q.sendEach(largeJob, "a")
		q.fail("a")
		q.retry("a")
		q.finishAllBut("workers")
		q.wait(freeingTime)
		q.wantDeadLetters("a")
		q.Ack("q.dead", "alerts", q.take("q.dead", "alerts")["a"])
		q.wait(freeingTime)
		q.wantDeadLetters()
		q.wantOnly()
	})
}

func TestRedriveFreesSeveralBlocksOfMarks(t *testing.T) {
	withJobQueue(t, testsys.Profile(t), wire.JobQueueConfig{}, func(q *jobQueue) {
		q.Send("q.dead", q.job("kept", 10))
		for range 3 {
			q.Send("q.dead", slices.Repeat(q.batchOf(100, "a"), 700)...)
		}
		q.CreateTopic("other", topics.Config{})
		q.redrive("a", record.RedriveConfig{To: "other"})
		q.wait(freeingTime)
		q.wantDeadLetters("kept")
	})
}

// Earlier versions wrote no marks, and scheduled no pass.
func TestDeadLettersOfEarlierVersionsAreFreedIfTheirRetryIsRecorded(t *testing.T) {
	onEachProfile(t, func(q *jobQueue) {
		keys := []string{"discarded", "retried", "acked"}
		q.sendEach(largeJob, keys...)
		q.fail(keys...)
		q.retry("retried")
		q.redrive("discarded", record.RedriveConfig{Discard: true})
		q.Ack("q.dead", "redrive", q.take("q.dead", "redrive")["acked"])
		q.finishAllBut("workers")
		for _, item := range q.Records.All() {
			work, isWork := item.Record.(*record.RetentionWork)
			if item.Record.Kind() == meta.KindCancelMarks || isWork && work.Topic == q.Topic("q.dead").ID() {
				q.Must(q.Records.Apply(q.T.Context(), meta.Delete{Key: item.Record.Key(), Kind: item.Record.Kind()}))
			}
		}
		q.wait(freeingTime)
		q.wantDeadLetters("discarded", "acked")
		q.wantOnly("discarded", "acked")
	})
}

func TestBackfillKeepsEverything(t *testing.T) {
	withJobQueue(t, testsys.Profile(t), wire.JobQueueConfig{Backfill: &wire.BackfillConfig{Jobs: 3}}, func(q *jobQueue) {
		q.sendEach(largeJob, "a")
		q.fail("a")
		q.redrive("a", record.RedriveConfig{Discard: true})
		q.sendEach(largeJob, "slow", "b")
		q.finishAllBut("workers", "slow")
		q.wait(freeingTime)
		q.wantDeadLetters("a")
		q.wantReadable("q", "a", "slow", "b")
	})
}

func TestRetryAndItsMarkAreAtomic(t *testing.T) {
	profile := testsys.Profile(t)
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		withJobQueue(t, profile, wire.JobQueueConfig{}, func(q *jobQueue) {
			q.subscribeToDeadLetters("redrive")
			q.sendEach(100, "a")
			q.fail("a")
			_, _, _ = q.NewProcess(testsys.WithFaults(plan)).Redrive.RetryJob(q.T.Context(), "q", q.ids["a"].String())
			marks := len(q.recordsOf(meta.KindCancelMarks))
			if retried := len(q.take("q", "workers")); retried != marks {
				t.Errorf("%d jobs were retried, and %d are marked", retried, marks)
			}
		})
	})
}
