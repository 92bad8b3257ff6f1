package cost

import (
	"context"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/lookup"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A caller that waits for a result polls at the pace that the function sets. Each job is priced with a caller of its own, which is the
// most expensive case: the waits of one process share their requests.

const (
	measuredPolls = 16
	// scansPerHeldSecond is how often a function reads the job's state while it holds a request.
	scansPerHeldSecond = 7
)

// measurePolls meters a request for each of some running jobs, and another after the job's ack.
func (r *jobRun) measurePolls(ctx context.Context, u *jobUsage) (err error) {
	jobs := r.running[:min(len(r.running), measuredPolls)]
	if u.pendingPolls, err = r.consume.usageOf(func() error { return r.pollEach(ctx, jobs) }); err != nil {
		return err
	}
	for _, job := range jobs {
		if err := r.ackWithResult(ctx, job.receipt); err != nil {
			return err
		}
	}
	u.lastPolls, err = r.consume.usageOf(func() error { return r.pollEach(ctx, jobs) })
	return err
}

func (r *jobRun) pollEach(ctx context.Context, jobs []runningJob) error {
	for _, job := range jobs {
		r.now = r.now.Add(catalog.CacheTTL)
		size := callOverhead
		_, err := r.consume.Lookup.Wait(ctx, lookup.WaitRequest{
			Request: lookup.Request{ResultTopic: topicName + wire.ResultsSuffix, Topic: topicName, Subscription: r.subscriptionName()},
			IDs:     []string{queue.MessageID{Segment: job.receipt.Segment, Offset: job.receipt.Lo}.String()},
		}, func(lookup.Ended) bool {
			size += perMessage + r.Size
			return true
		})
		if err != nil {
			return fmt.Errorf("wait for a result: %w", err)
		}
		r.consume.countCall(callOverhead, size)
	}
	return nil
}

// pollsOfWait returns how many requests of a wait find its job pending, and for how long functions hold them.
func pollsOfWait(length time.Duration) (polls int, held time.Duration) {
	for waited := time.Duration(0); ; polls++ {
		hold, pause := lookup.Pace(waited, true)
		if waited+hold >= length {
			return polls, held + max(0, length-waited)
		}
		held += hold
		waited += hold + pause
	}
}

func resultWaitPart(w Workload, u *Usage) Part {
	// price returns that of a million such requests.
	price := func(polls FunctionUsage) (total float64) {
		sample := *u
		sample.Consume, sample.Messages = polls, polls.Calls
		for _, p := range (&topicRun{workload: w, usage: &sample, consumed: 1}).parts() {
			total += p.Total
		}
		return total
	}
	polls, held := pollsOfWait(w.ResultWait)
	heldSecond := million*w.Stack.assumptions().APIGB*lambdaGBs + scansPerHeldSecond*readsPerSegment*w.Stack.storePrices().ReadUnits
	total := float64(polls)*price(u.jobs.pendingPolls) + price(u.jobs.lastPolls) + held.Seconds()*heldSecond
	return Part{Name: "waiting for results", Consume: total, Total: total}
}
