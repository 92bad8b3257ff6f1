package lookup_test

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/jobqueue"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/lookup"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/result"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

const (
	jobQueue        = "videos"
	jobQueueDead    = jobQueue + wire.DeadLettersSuffix
	jobQueueLookups = 7 * 24 * time.Hour
)

// useJobQueue makes the fixture's jobs those of a job queue with the default settings.
func (f *fixture) useJobQueue() {
	f.t.Helper()
	f.Must(f.JobQueues.Create(f.t.Context(), jobQueue, jobqueue.Request{}))
	f.jobs, f.results = jobQueue, jobQueue+wire.ResultsSuffix
}

func (f *fixture) release(o consume.ReleaseOptions, jobs ...result.Result) {
	f.t.Helper()
	var receipts []queue.Receipt
	for _, job := range jobs {
		receipts = append(receipts, job.Receipt)
	}
	errs, err := f.Consume.Release(f.t.Context(), f.jobs, worker, receipts, o)
	f.Must(err)
	for _, err := range errs {
		f.Must(err)
	}
}

func (f *fixture) reject(reason string, jobs ...result.Result) {
	f.t.Helper()
	f.release(consume.ReleaseOptions{DeadLetter: true, Reason: reason}, jobs...)
}

// claimByOffset claims a topic's first n jobs, and undoes the order of fairness.
func (f *fixture) claimByOffset(n int) []result.Result {
	f.t.Helper()
	jobs := make([]result.Result, n)
	for _, job := range f.claim(n) {
		jobs[job.Receipt.Lo] = job
	}
	return jobs
}

func (f *fixture) messageID(id string) queue.MessageID {
	f.t.Helper()
	parsed, err := queue.ParseMessageID(id)
	f.Must(err)
	return parsed
}

func (f *fixture) messageStatus(id queue.MessageID) lookup.MessageStatus {
	f.t.Helper()
	status, err := f.Lookup.MessageStatus(f.t.Context(), f.jobs, worker, id.String())
	f.Must(err)
	return status
}

func summarize(out lookup.Outcome) string {
	text := fmt.Sprintf("%s %s key=%s attempts=%d %s %s", out.State, out.Phase, out.Key, out.Attempts, out.Reason, out.Progress)
	if out.Detail != "" {
		text += " (detail)"
	}
	return strings.Join(strings.Fields(text), " ")
}

// wantJob checks a job's lookup, and that its status and that of its message agree with it.
func (f *fixture) wantJob(id, want string) lookup.Outcome {
	f.t.Helper()
	out := f.get(id)
	if got := summarize(out); got != want {
		f.t.Fatalf("job %s: got %q, want %q", id, got, want)
	}
	if f.jobs == jobQueue {
		status, err := f.Lookup.GetJob(f.t.Context(), f.jobs, id, 0)
		if err != nil || summarize(status) != want || status.Job != out.Job || status.Result != nil {
			f.t.Fatalf("the status of job %s is %q, %v; want %q", id, summarize(status), err, want)
		}
	}
	status, err := f.Lookup.MessageStatus(f.t.Context(), f.jobs, worker, id)
	f.Must(err)
	f.wantAgreement(out, status)
	return out
}

func (f *fixture) wantAgreement(out lookup.Outcome, status lookup.MessageStatus) {
	f.t.Helper()
	want := map[string]string{
		wire.JobPending + wire.PhaseQueued: "ready", wire.JobPending + wire.PhaseRunning: "in_flight",
		wire.JobPending + wire.PhaseRetrying: "waiting", wire.JobPending + wire.PhaseDelayed: "waiting",
		wire.JobSucceeded: "finished acknowledged", wire.JobRemoved: "finished removed",
		wire.JobDeadLettered: "finished dead_lettered", wire.JobCancelled: "finished cancelled",
	}[out.State+out.Phase]
	got := strings.TrimSpace(string(status.State) + " " + status.Outcome.Kind)
	if out.State == wire.JobFinished && (got == "finished unknown" || status.State == backlog.MessageNotStored) {
		return
	}
	if got != want || status.ID != out.Job || status.Attempts != out.Attempts || status.Reason != out.Reason {
		f.t.Fatalf("the lookup says %q of %s, and the status of the message %+v", summarize(out), out.Job, status)
	}
}

func TestPhasesOfAJob(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		f.useJobQueue()
		id := f.send(numbered(1, delayedAndKeyed)...)[0]
		if out := f.wantJob(id, "pending delayed key=0 attempts=0"); out.Due != f.Millis().Add(time.Hour) || out.Delayed != f.delayedID(id) {
			f.t.Errorf("the job is due at %s, as %s", out.Due, out.Delayed)
		}
		f.wait(time.Hour)
		f.wantJob(id, "pending queued key=0 attempts=0")
		f.promote()
		f.wait(300 * 24 * time.Hour) // in a backlog
		ids := []string{id, f.wantJob(id, "pending queued key=0 attempts=0").Job.String()}
		wantBoth := func(want string) lookup.Outcome {
			f.t.Helper()
			f.wantJob(ids[0], want)
			return f.wantJob(ids[1], want)
		}

		f.release(consume.ReleaseOptions{Uncounted: true, HasDelay: true, Delay: time.Minute}, f.claim(1)...)
		wantBoth("pending delayed key=0 attempts=0")
		f.wait(time.Minute)
		job := f.claim(1)
		wantBoth("pending running key=0 attempts=1")
		f.release(consume.ReleaseOptions{Reason: "busy", HasDelay: true, Delay: time.Minute}, job...)
		if out := wantBoth("pending retrying key=0 attempts=1 busy"); out.Due != f.Millis().Add(time.Minute) {
			f.t.Errorf("the retry is due at %s", out.Due)
		}
		f.wait(time.Minute)
		job = f.claim(1)
		wantBoth("pending running key=0 attempts=2 busy")
		f.ack(job...)
		wantBoth("succeeded key=0 attempts=2")
	})
}

func TestStatusOutlivesItsBody(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		f.useJobQueue()
		ids := f.send(numbered(4, func(m *produce.Message) { m.Key = []byte("k") })...)
		f.release(consume.ReleaseOptions{HasDelay: true}, f.claim(2)...)
		jobs := f.claimByOffset(4) // from two claims
		f.Ack(f.jobs, worker, jobs[0].Receipt, jobs[2].Receipt)
		f.reject("unsupported codec", jobs[1])
		f.Must(f.Backlog.Purge(f.t.Context(), f.jobs, worker))
		expires := f.Millis().Add(jobQueueLookups)
		wantEnded := func() {
			f.t.Helper()
			f.wantJob(ids[0], "succeeded key=k attempts=2")
			f.wantJob(ids[1], "dead_lettered key=k attempts=2 unsupported codec")
			f.wantJob(ids[2], "succeeded key=k attempts=1")
		}
		wantEnded()
		f.wantJob(ids[3], "pending running key=k attempts=1")

		f.Must(f.Delay.Purge(f.t.Context(), f.jobs))
		f.wait(expires.Sub(f.Millis()) - time.Minute)
		f.Must(f.Compact.CollectAll(f.t.Context()))
		f.Restart()
		wantEnded()
		f.wait(time.Minute)
		f.wantJob(ids[1], "dead_lettered key=k attempts=2 unsupported codec") // a failure lasts as long as its dead letter
		for _, id := range []string{ids[0], ids[2], ids[3]} {
			_, err := f.Lookup.GetJob(f.t.Context(), f.jobs, id, 0)
			if status := f.messageStatus(f.messageID(id)); queue.CodeOf(err) != queue.CodeMessageNotFound || status.Outcome.Kind != wire.OutcomeUnknown {
				f.t.Errorf("after the lookup time, job %s has the error %v, and its message %+v", id, err, status)
			}
		}
	})
}

func TestFailedJobKeepsItsReasonAndItsDeadLetter(t *testing.T) {
	for _, located := range []bool{true, false} {
		run(t, func(f *fixture) {
			ids := f.send(numbered(1500, keyed)...)
			first := f.claim(2)
			fail := func() {
				f.reject("no such file", first[0])
				f.reject("unsupported codec", first[1])
			}
			if located {
				fail()
			} else {
				f.withoutOffsets(fail)
			}
			f.fail(f.claim(1000)...)
			f.fail(f.claim(1000)...)
			f.wait(time.Minute)
			f.Must(f.Topics.UpdateSubscription(f.t.Context(), f.jobs, worker, wire.SubscriptionConfig{MaxDeliveries: new(2)}))

			f.wantJob(first[1].JobID().String(), fmt.Sprintf("dead_lettered key=%s attempts=1 unsupported codec", first[1].Body))
			got := f.messageStatus(first[1].JobID()).Outcome
			if want := (queue.MessageID{Segment: f.Topic("failed").Open[0].ID, Offset: 1}); got.DeadLetterTopic != "failed" || got.DeadLetter.ID != want {
				f.t.Errorf("the dead letter is %+v in %q", got.DeadLetter, got.DeadLetterTopic)
			}
			f.wantJob(ids[1499], "dead_lettered key=1499 attempts=1 max_deliveries")
		})
	}
}

func TestLookupReadsMarksAndProgress(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		f.useJobQueue()
		ids := f.send(numbered(2, nil)...)
		sub, running, cancelled := f.Topic(f.jobs).Subscriptions[worker], f.claim(1)[0], f.messageID(ids[1])
		f.PutRecord(record.NewJobProgress(sub, running.JobID(), []byte(`{"percent":40}`), f.Millis()))
		f.wantJob(ids[0], `pending running key= attempts=1 {"percent":40}`)
		f.reject("bad", running)
		f.wantJob(ids[0], `dead_lettered key= attempts=1 bad {"percent":40}`)

		marks := record.NewCancelMarks(sub, cancelled)
		marks.Requested.Add(cancelled.Offset)
		f.PutRecord(marks)
		f.wantJob(ids[1], "pending queued key= attempts=0")
		confirmed := *marks
		confirmed.Confirmed.Add(cancelled.Offset)
		f.PutRecord(&confirmed)
		f.wantJob(ids[1], "cancelled key= attempts=0")
	})
}

func TestScatteredPlainAcksWithLongKeys(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		f.useJobQueue()
		ids := f.send(numbered(400, func(m *produce.Message) { m.Key = append(bytes.Repeat([]byte("k"), queue.MaxKeyBytes-3), m.Body...) })...)
		var halves [2][]queue.Receipt
		for jobs := f.claim(400); len(jobs) > 0; jobs = f.claim(400) {
			for _, job := range jobs {
				halves[job.Receipt.Lo%2] = append(halves[job.Receipt.Lo%2], job.Receipt)
			}
		}
		f.Ack(f.jobs, worker, halves[1]...)
		f.Ack(f.jobs, worker, halves[0]...)
		for i, id := range ids {
			f.wantJob(id, fmt.Sprintf("succeeded key=%s%d attempts=1", strings.Repeat("k", queue.MaxKeyBytes-3), i))
		}
	})
}

func TestPlainAckUnderFaults(t *testing.T) {
	eachFault(t, func(f *fixture, plan *fault.Plan) {
		f.useJobQueue()
		id := f.send(numbered(1, keyed)...)[0]
		receipt := f.claim(1)[0].Receipt
		_, _ = f.faulty(plan).Consume.Ack(f.t.Context(), f.jobs, worker, []queue.Receipt{receipt})
		f.wantPendingOr(id, wire.JobSucceeded)
		f.Ack(f.jobs, worker, receipt)
		plan.Release()
		f.wantJob(id, "succeeded key=0 attempts=1")
	})
}

func TestUnknownIDsAreNeverFinished(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		ctx := f.t.Context()
		others := append(f.send(numbered(1, nil)...), f.send(numbered(1, delayed)...)...)
		_, err := f.Lookup.GetJob(ctx, f.jobs, others[0], 0)
		teststore.WantCode(f.t, err, queue.CodeNotJobQueue)
		_, err = f.Lookup.GetJob(ctx, "failed", others[0], time.Second)
		teststore.WantCode(f.t, err, queue.CodeNotJobQueue)

		f.useJobQueue()
		own := f.delayedID(f.send(numbered(1, delayed)...)[0])
		own.Index++
		ids := slices.Concat(others, []string{own.String(), queue.MessageID{Segment: f.Stores.IDs.Segment()}.String()})
		for range 2 {
			for _, id := range ids {
				f.wantUnknown(id)
			}
			f.promote()
		}
		_, err = f.Lookup.MessageStatus(ctx, f.jobs, worker, others[0])
		teststore.WantCode(f.t, err, queue.CodeMessageNotFound)
	})
}

func TestWaitStaysWithItsTopicWhenALinkIsSwitched(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		f.CreateTopic("green", jobsConfig())
		f.Subscribe("green", worker, f.workerConfig())
		f.Must(f.Topics.Link(f.t.Context(), "current", f.jobs))
		id, job := f.send(numbered(1, nil)...)[0], f.claim(1)
		blue := f.jobs
		f.jobs = "current"
		out, _ := f.waitWhile(id, func() {
			f.Must(f.Topics.Link(f.t.Context(), "current", "green"))
			time.Sleep(5 * time.Second)
			f.wantUnknown(id)
			f.jobs = blue
			f.ack(job...)
		})
		if got := describe(out); got != "0" {
			f.t.Errorf("the wait has ended with %q", got)
		}
	})
}

func TestWaitForAStatusEndsAtAPlainAck(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		f.useJobQueue()
		id, job := f.send(numbered(1, nil)...)[0], f.claim(1)[0]
		f.results = ""
		out, late := f.waitWhile(id, func() {
			time.Sleep(5 * time.Second)
			f.Ack(f.jobs, worker, job.Receipt)
		})
		if got := summarize(out); got != "succeeded key= attempts=1" || late > 0 {
			f.t.Errorf("got %q after %v", got, late)
		}
	})
}

func TestStoreCallsOfAJobQueue(t *testing.T) {
	runWith(t, system.Deps{Profile: system.Lambda()}, func(f *fixture) {
		ctx := f.t.Context()
		f.useJobQueue()
		ids := f.send(numbered(104, keyed)...)
		byOffset := f.claimByOffset(len(ids))
		var receipts []queue.Receipt
		for _, job := range byOffset[4:] {
			receipts = append(receipts, job.Receipt)
		}
		f.WantOps("a plain ack of 100 jobs", "add jobs 1, get cursor 1, get head 1, put job index 1, settle 1, transact 1", func() { f.Ack(f.jobs, worker, receipts...) })
		f.ack(byOffset[0])
		f.reject("bad", byOffset[1:3]...)
		f.Must(f.Redrive.RetryJob(ctx, f.jobs, byOffset[1].JobID().String()))
		for _, c := range []struct {
			what string
			job  int
			want string
		}{
			{"a result", 0, "get all job index 1, get name 1, query topic 1"},
			{"a retried job", 1, "get all job index 2, get cursor 1, get head 1, get name 1, get payload 1, query topic 1"},
			{"a dead letter, with its topic", 2, "get all job index 1, get name 2, query topic 2"},
			{"a running job", 3, "get all job index 1, get cursor 1, get head 1, get name 1, get payload 1, query topic 1"},
			{"a plain ack", 4, "get all job index 1, get name 1, query topic 1"},
		} {
			f.Restart()
			f.WantOps(c.what, c.want, func() { f.Must(f.Lookup.GetJob(ctx, f.jobs, byOffset[c.job].JobID().String(), 0)) })
		}
		f.Restart()
		const retry = "add jobs 1, append 1, check subscription 1, delete unlocated jobs 1, get 1, get activity 1, get all job index 1, get cancel marks 1, " +
			"get cursor 1, get head 1, get name 2, get payload 1, get subscription 1, put cancel marks 1, put hold 1, put job index 2, " +
			"put retention work 1, put unlocated jobs 1, query topic 3, take 1, transact 2, trim 1"
		f.WantOps("a retry", retry, func() { f.Must(f.Redrive.RetryJob(ctx, f.jobs, byOffset[2].JobID().String())) })
	})
}

// A lookup that searched for the refs would find nothing once retention has dropped them.
func TestStatusOutlivesItsBodyAfterALostWriteOfOffsets(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		f.useJobQueue()
		ids := f.send(numbered(1, keyed)...)
		f.reject("busy", f.claim(1)...)
		ids = append(ids, f.send(numbered(1, delayedAndKeyed)...)...)
		f.withoutOffsets(func() {
			f.wantRetry(ids[0], true, wire.JobPending)
			f.promote()
		})
		for _, job := range f.claim(2) {
			f.Ack(f.jobs, worker, job.Receipt)
		}
		f.wait(5 * time.Hour)
		f.Must(f.Compact.CollectAll(f.t.Context()))
		f.Restart()

		head, err := f.Records.Get(f.t.Context(), record.HeadKey(f.Topic(f.jobs).Open[0].ID))
		f.Must(err)
		if start := head.Record.(*record.Head).Start; start != 3 {
			f.t.Fatalf("retention has dropped %d of 3 messages", start)
		}
		for _, id := range ids {
			f.wantJob(id, "succeeded key=0 attempts=1")
		}
		if slices.ContainsFunc(f.Records.All(), func(item meta.Item) bool { return item.Record.Kind() == meta.KindUnlocatedJobs }) {
			f.t.Error("a list of unlocated jobs is left")
		}
	})
}
