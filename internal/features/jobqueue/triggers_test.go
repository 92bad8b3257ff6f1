package jobqueue_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

type targetFunc func(context.Context, trigger.Batch) trigger.Result

func (t targetFunc) Deliver(ctx context.Context, b trigger.Batch) trigger.Result { return t(ctx, b) }

// call is a call of a target, which lasts until the test responds or its context ends.
type call struct {
	trigger.Batch
	respond chan trigger.Result
	ended   <-chan struct{}
}

// dispatch sets a trigger, and runs a server's dispatchers until the test ends. next returns the call that has begun, or nil.
func (f *fixture) dispatch(config trigger.Config) (next func() *call) {
	calls := make(chan *call, 100)
	target := targetFunc(func(ctx context.Context, b trigger.Batch) trigger.Result {
		c := &call{b, make(chan trigger.Result), ctx.Done()}
		calls <- c
		select {
		case r := <-c.respond:
			return r
		case <-ctx.Done():
			time.Sleep(3 * time.Second) // a handler takes a moment to stop
			return trigger.Result{Err: ctx.Err()}
		}
	})
	f.Restart(func(d *system.Deps) {
		d.Triggers.Target = func(trigger.Config) (trigger.Target, error) { return target, nil }
	})
	f.Must(f.Triggers.Put(f.t.Context(), f.name, workers, config))
	var running sync.WaitGroup
	running.Go(func() { f.Triggers.Run(f.t.Context()) })
	f.t.Cleanup(running.Wait)
	return func() *call {
		f.Advance(500 * time.Millisecond)
		select {
		case c := <-calls:
			return c
		default:
			return nil
		}
	}
}

func (c *call) hasEnded() bool {
	select {
	case <-c.ended:
		return true
	default:
		return false
	}
}

func (c *call) ids() (ids []string) {
	for i := 0; c != nil && i < len(c.Messages); i++ {
		ids = append(ids, c.Messages[i].ID.String())
	}
	return ids
}

const webhook = "http://target.invalid/"

func TestDispatcherEndsTheCallOfACancelledJob(t *testing.T) {
	run(t, settings{MaxInFlightPerKey: new(1), MaxDeliveries: new(1)}, func(f *fixture) {
		ids := f.submit(2, "k")
		next := f.dispatch(trigger.Config{URL: webhook, Timeout: 10 * time.Minute})
		c := next()
		f.want("the first call", []any{c.ids(), c.Features}, []any{ids[:1], "[results jobs cancel-poll]"})
		f.Advance(5 * time.Minute)
		f.want("progress", []any{f.report(c.Messages[0].Receipt, "1"), c.hasEnded()}, "[ok false]")
		f.in(f.NewProcess()).cancelRunning(ids[0])
		f.Advance(1500 * time.Millisecond)
		f.want("whether the call has ended, and the next one", []any{c.hasEnded(), next().ids()}, "[true []]")
		f.Advance(3 * time.Second)
		f.want("the next call", next().ids(), ids[1:])
		f.wantCounts("1 running, 1 cancelled")
		status, err := f.Triggers.Get(f.t.Context(), f.name, workers)
		f.want("failures", []any{status.Health.Failures, err}, "[0 <nil>]")
	})
}

func TestCallsThatCannotBeEndedRunToTheirEnd(t *testing.T) {
	for name, config := range map[string]trigger.Config{
		"a function": {Function: "f", BatchSize: 1, Concurrency: 1},
		"a batch":    {URL: webhook, BatchSize: 2},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, settings{}, func(f *fixture) {
				ids := f.submit(config.BatchSize, "")
				config.Timeout = 10 * time.Minute
				next := f.dispatch(config)
				c := next()
				f.cancelRunning(ids[0])
				f.Advance(5 * time.Minute)
				f.want("progress, and whether the call has ended", []any{f.report(c.Messages[0].Receipt, "1"), c.hasEnded()}, "[job_cancelled false]")
				f.cancelRunning(ids[0])
				c.respond <- trigger.Result{Results: []trigger.MessageResult{{Index: 0}, {Index: 1}}[:len(ids)]}
				f.want("further calls and results", []any{next().ids(), f.stored(wire.ResultsSuffix)}, []any{"[]", len(ids) - 1})
				f.cancel(ids[0])
			})
		})
	}
}

func TestJobInABatchWindowIsNotCalled(t *testing.T) {
	run(t, settings{}, func(f *fixture) {
		ids := f.submit(2, "")
		next := f.dispatch(trigger.Config{URL: webhook, BatchSize: 10, BatchWindow: time.Minute})
		f.want("calls", next().ids(), "[]")
		f.Must(f.tryCancel(ids[0]))
		f.Advance(time.Minute)
		f.want("the call", next().ids(), ids[1:])
		f.wantCounts("1 running, 1 cancelled")
	})
}

func TestAsynchronousJobs(t *testing.T) {
	run(t, settings{}, func(f *fixture) {
		ids := f.submit(4, "")
		next := f.dispatch(trigger.Config{URL: webhook, Mode: queue.TriggerAsync, JobTimeout: time.Hour, Concurrency: 1})
		handOver := func(id string) queue.Receipt {
			f.t.Helper()
			c := next()
			f.want("the job", c.ids(), []string{id})
			c.respond <- trigger.Result{}
			f.Advance(time.Minute)
			return c.Messages[0].Receipt
		}
		start := func(r queue.Receipt) consume.Renewed {
			started, err := f.Consume.Start(f.t.Context(), consume.StartRequest{
				Topic: f.name, Subscription: workers, Receipts: []queue.Receipt{r}, Token: "token", Visibility: time.Hour,
			})
			f.Must(err)
			return started[0]
		}
		receipt := handOver(ids[0])
		f.cancelRunning(ids[0])
		f.cancel(ids[1])
		f.want("the start of a cancelled job", queue.CodeOf(start(receipt).Err), queue.CodeClaimLost)

		receipt = handOver(ids[2])
		started := start(receipt).Receipt
		f.cancelRunning(ids[2])
		read, err := f.Consume.Read(f.t.Context(), f.name, workers, started, 0)
		f.want("a read", []any{read.Cancelled, read.Delivery.Claim, err}, []any{true, started.Claim, nil})
		f.want("a repeated start, and further calls", []any{start(receipt).Cancelled, next().ids()}, "[true []]")
		f.want("result", f.succeed(started), "job_cancelled")
		handOver(ids[3])
		f.wantCounts("1 running, 3 cancelled")
	})
}

func TestForwardLeavesOutCancelledJobs(t *testing.T) {
	run(t, settings{Ordering: new("key")}, func(f *fixture) {
		f.CreateTopic("jobs.copies", topics.Config{})
		ids, other := f.submit(5, "k"), f.in(f.NewProcess())
		f.cancel(ids[0])
		f.Must(f.Triggers.Put(f.t.Context(), f.name, workers, trigger.Config{Topic: "jobs.copies"}))
		beforeCopy := fault.NewPlan(fault.Options{Before: func(context.Context) { other.cancelRunning(ids[2]) }},
			fault.Rule{Op: "append", Nth: 1, Fault: fault.Delay})
		m := f.Topic(f.name)
		f.Must(f.faulty(beforeCopy).Triggers.Dispatch(f.t.Context(), trigger.Event{TopicID: m.ID(), Topic: f.name}))
		f.want("copies", f.stored(".copies"), 3)
		f.wantCounts("3 succeeded, 2 cancelled")
	})
}

func TestProgressInTheResponseOfATarget(t *testing.T) {
	run(t, settings{}, func(f *fixture) {
		next := f.dispatch(trigger.Config{URL: webhook, BatchSize: 3})
		ids := f.submit(3, "")
		next().respond <- trigger.Result{
			Failed: []int{2}, Results: []trigger.MessageResult{{Index: 1}}, RetryAfter: time.Hour,
			Progress: []trigger.MessageProgress{{Index: 0, Value: []byte("10")}, {Index: 1, Value: []byte("11")}, {Index: 2, Value: []byte("12")}},
		}
		f.Advance(time.Second)
		var got []string
		for _, id := range ids {
			got = append(got, f.job(id).State+" "+string(f.job(id).Progress))
		}
		f.want("jobs", got, "[succeeded 10 succeeded 11 pending 12]")
	})
}
