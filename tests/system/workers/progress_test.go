package workers

import (
	"context"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func progressOf(m wire.Message, value string) []wire.JobProgress {
	return []wire.JobProgress{{Receipt: m.Receipt, Value: []byte(value)}}
}

func (f *fixture) ackWithProgress(m wire.Message, value string) []string {
	f.T.Helper()
	return f.settle("/ack", wire.ReceiptsRequest{Receipts: receiptsOf(m), Progress: progressOf(m, value)})
}

func (f *fixture) report(m wire.Message, value string) []string {
	f.T.Helper()
	return f.settle("/extend", wire.ExtendRequest{Receipts: receiptsOf(m), Progress: progressOf(m, value)})
}

func TestEndedJobHasTheProgressOfItsAck(t *testing.T) {
	simulate(t, true, wire.SubscriptionConfig{}, func(f *fixture) {
		f.send("abcd")
		jobs := f.claim(4)
		f.want("report", f.report(jobs[0], "1"), "[ok]")
		ack := wire.ReceiptsRequest{
			Receipts: receiptsOf(jobs[:3]...), Results: []wire.ResultIn{{Receipt: jobs[0].Receipt}},
			Progress: slices.Concat(progressOf(jobs[0], "100"), progressOf(jobs[1], `{"a": 1}`)),
		}
		f.want("ack", f.settle("/ack", ack), "[ok ok ok]")
		f.want("its repeat", f.settle("/ack", ack), "[ok ok ok]")
		f.Advance(11 * time.Minute)
		f.want("a late ack", f.ackWithProgress(jobs[3], "4"), "[ok]")
		f.want("jobs", []string{f.job(jobs[0]), f.job(jobs[1]), f.job(jobs[2]), f.job(jobs[3])}, `[succeeded 100 succeeded {"a":1} succeeded succeeded 4]`)
	})
}

func TestAckOfAnEarlierAttemptStoresNoProgress(t *testing.T) {
	simulate(t, true, wire.SubscriptionConfig{}, func(f *fixture) {
		f.send("a")
		first := f.claim(1)[0]
		f.Advance(11 * time.Minute)
		f.want("acks", [][]string{f.ackWithProgress(f.claim(1)[0], "2"), f.ackWithProgress(first, "1")}, "[[ok] [ok]]")
		f.want("job", f.job(first), "succeeded 2")
	})
}

func TestReportThatTheAckOvertakesChangesNothing(t *testing.T) {
	simulate(t, true, wire.SubscriptionConfig{}, func(f *fixture) {
		f.send("a")
		job := f.claim(1)[0]
		ack := func(context.Context) { f.want("ack", f.ackWithProgress(job, "100"), "[ok]") }
		plan := fault.NewPlan(fault.Options{Before: ack}, fault.Rule{Op: "put job progress", Nth: 1, Fault: fault.Delay})
		f.want("report", f.on(testsys.WithFaults(plan)).report(job, "50"), "[ok]")
		f.want("job", f.job(job), "succeeded 100")
	})
}

// failingProgress is a store whose writes of progress end as fail says.
type failingProgress struct {
	meta.Store
	fail func(context.Context, meta.Put) error
}

func (s failingProgress) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if put, ok := op.(meta.Put); ok && record.KindAt(op.Target()) == meta.KindJobProgress {
		if err := s.fail(ctx, put); err != nil {
			return meta.Result{}, err
		}
	}
	return s.Store.Apply(ctx, op)
}

func TestAckSucceedsIfItsProgressCannotBeStored(t *testing.T) {
	for name, fail := range map[string]func(context.Context, meta.Put) error{
		"full disk": func(context.Context, meta.Put) error { return &queue.Error{Kind: queue.KindFull} },
		"throttled": func(context.Context, meta.Put) error { return &queue.Error{Kind: queue.KindThrottled} },
		"no response": func(ctx context.Context, _ meta.Put) error {
			<-ctx.Done()
			return meta.Canceled(ctx, "put")
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, true, wire.SubscriptionConfig{}, func(f *fixture) {
				f.send("a")
				job := f.claim(1)[0]
				f.want("ack", f.on(testsys.WithMeta(failingProgress{f.Records, fail})).ackWithProgress(job, "1"), "[ok]")
				f.want("job", f.job(job), "succeeded")
			})
		})
	}
}

func TestReportReplacesDamagedProgress(t *testing.T) {
	simulate(t, true, wire.SubscriptionConfig{}, func(f *fixture) {
		f.send("a")
		job := f.claim(1)[0]
		damaged := failingProgress{f.Records, func(_ context.Context, put meta.Put) error {
			if meta.Overwrites(put) {
				return nil
			}
			return &queue.Error{Kind: queue.KindCorrupt}
		}}
		f.want("report", f.on(testsys.WithMeta(damaged)).report(job, "1"), "[ok]")
		f.want("job", f.job(job), "pending 1")
	})
}

func TestProgressAddsOneReadAndOneWriteToAnAck(t *testing.T) {
	simulate(t, true, wire.SubscriptionConfig{}, func(f *fixture) {
		f = f.on()
		f.send("abc")
		jobs := f.claim(3)
		f.ack(jobs[0])
		count := func(ack func()) map[string]int {
			ops := make(map[string]int)
			for _, row := range f.Count(ack).Rows {
				ops[row.Op] += int(row.Ops)
			}
			return ops
		}
		want := count(func() { f.ack(jobs[1]) })
		f.want("writes of progress without any", want["put job progress"], 0)
		want["get cursor"]++
		want["put job progress"]++
		f.want("store calls", count(func() { f.ackWithProgress(jobs[2], "1") }), want)
	})
}

func TestAckWithInvalidProgressIsRefused(t *testing.T) {
	simulate(t, true, wire.SubscriptionConfig{}, func(f *fixture) {
		f.send("ab")
		jobs := f.claim(2)
		for name, progress := range map[string][]wire.JobProgress{"null": progressOf(jobs[0], "null"), "another receipt": progressOf(jobs[1], "1")} {
			w := f.request("POST", subscription+"/ack", wire.ReceiptsRequest{Receipts: receiptsOf(jobs[0]), Progress: progress})
			f.want(name, []any{w.Code, f.job(jobs[0])}, []any{http.StatusBadRequest, "pending"})
		}
	})
}
