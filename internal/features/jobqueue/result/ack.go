package result

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file is the path of an ack with results, in call order:
//
//	AckAs       builds a message for each result, coalesces the request with concurrent ones, and divides them into steps
//	runStep     acknowledges the jobs of a step, and appends their results in the same transactions (commit.go)
//
// If a job turns out to have ended before, confirmEnded finds out whether it has that result (confirm.go).

const (
	// maxCoalescedResults and maxCoalescedBytes limit the requests that share transactions. A single request may exceed them.
	maxCoalescedResults = 1000
	maxCoalescedBytes   = 1 << 20
	// coalescedTimeout limits the work for several requests, which none of their contexts can cancel.
	coalescedTimeout = 30 * time.Second
	// maxCoalescingWait keeps a store call that hangs from blocking all later acks of the subscription.
	maxCoalescingWait = time.Second
)

// AckAll acknowledges the receipts that have a result, and then the others. It returns an error, or nil, for each receipt, as Ack does.
func (s *Service) AckAll(ctx context.Context, topic, subscription string, receipts []queue.Receipt, results []Result) ([]error, error) {
	outcomes := make(map[queue.Receipt]error, len(receipts))
	for i := range results {
		outcomes[results[i].Receipt] = results[i].Invalid
	}
	valid := slices.DeleteFunc(slices.Clone(results), func(r Result) bool { return r.Invalid != nil })
	if len(valid) > 0 {
		errs, err := s.Ack(ctx, topic, subscription, valid)
		if err != nil {
			return nil, err
		}
		for i, err := range errs {
			outcomes[valid[i].Receipt] = err
		}
	}
	if plain := slices.DeleteFunc(slices.Clone(receipts), func(r queue.Receipt) bool { _, ok := outcomes[r]; return ok }); len(plain) > 0 {
		errs, err := s.Consume.AckAtIssuers(ctx, topic, subscription, plain)
		if err != nil && len(valid) == 0 {
			return nil, err
		}
		for i, r := range plain { // an error of the whole request would hide the results that are stored
			outcomes[r] = err
			if err == nil {
				outcomes[r] = errs[i]
			}
		}
	}
	errs := make([]error, len(receipts))
	for i, r := range receipts {
		errs[i] = outcomes[r]
	}
	return errs, nil
}

// Ack acknowledges jobs, and appends their results to the subscription's result topic. It returns an error, or nil, for each
// result, in order. A job that is already done gets no further result. It succeeds if it has this one, so a call can be repeated.
// Otherwise its error wraps consume.ErrAlreadyDone, and has CodeClaimLost, or CodeResultUnconfirmed if its result is unknown.
//
// Errors of one result, whose job then stays in its claim:
//   - CodeClaimLost, as for consume.Service.Ack.
//   - CodeJobCancelled, after which the job has left its claim.
//   - CodeNoResultTopic; CodeResultTopicUnavailable, which is temporary.
//   - Invalid, TooLarge, CodeObjectNotFound, CodeObjectInvalid: the result topic rejects this result.
//   - The stores'. After OutcomeUnknown, repeat the call.
//
// The errors of the whole request are those of consume.Service.Ack.
func (s *Service) Ack(ctx context.Context, topic, subscription string, results []Result) ([]error, error) {
	receipts := make([]queue.Receipt, len(results))
	for i := range results {
		receipts[i] = results[i].Receipt
	}
	return s.Consume.AtIssuers(ctx, topic, subscription, receipts, func(at *consume.Service, _ []queue.Receipt, positions []int) ([]error, error) {
		part := results
		if len(positions) < len(results) {
			part = make([]Result, len(positions))
			for i, pos := range positions {
				part[i] = results[pos]
			}
		}
		return s.AckAs(ctx, at, topic, subscription, part)
	})
}

// AckAs is Ack at the one topic to which consumer leads the name, such as that of a dispatcher's consume.TriggerService.
func (s *Service) AckAs(ctx context.Context, consumer *consume.Service, topic, subscription string, results []Result) ([]error, error) {
	if n := len(results); n < 1 || n > queue.MaxBatchRecords {
		return nil, queue.Invalid("results", queue.MaxBatchRecords, "must be 1 to %d, not %d", queue.MaxBatchRecords, n)
	}
	// Each caller opens the subscription itself, so that its own scope applies.
	m, sub, err := openSubscription(ctx, consumer, topic, subscription)
	if err != nil {
		return nil, err
	}
	if s.sheds(ctx, m, sub) {
		return slices.Repeat([]error{errOverloaded()}, len(results)), nil
	}
	req := newRequest(results)
	a := &ack{Service: s, consumer: consumer, topic: topic, source: m, sub: sub}
	// Only the transactions wait for their turn, so this overlaps with those of other requests.
	a.readJobs(ctx, validEntries(req))
	a.buildMessages(ctx, validEntries(req))
	err = s.requests.Do(ctx, requestKey{consumer, topic, sub.ID}, req, func(ctx context.Context, requests []*request) {
		if len(requests) > 1 {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, coalescedTimeout)
			defer cancel()
		}
		for entries := validEntries(requests...); len(entries) > 0; {
			step := nextStep(entries)
			a.runStep(ctx, step)
			entries = entries[len(step):]
		}
	})
	if err != nil {
		return nil, meta.Canceled(ctx, "ack")
	}
	a.confirmEnded(ctx, validEntries(req))
	errs := make([]error, len(results))
	for i := range errs {
		errs[i] = req.entries[i].err
	}
	return errs, req.err
}

// requestKey is equal for the requests that may be coalesced.
type requestKey struct {
	consumer     *consume.Service
	topic        string
	subscription queue.SubscriptionID
}

// request is one call of AckAs.
type request struct {
	entries []entry
	bytes   int
	err     error
}

// entry is a result in progress.
type entry struct {
	Result
	request *request
	message produce.Message
	// stored is set once a transaction of this request is known to have stored the result.
	stored bool
	err    error
}

func newRequest(results []Result) *request {
	req := &request{entries: make([]entry, len(results))}
	for i, r := range results {
		req.entries[i] = entry{Result: r, request: req}
		req.bytes += len(r.Body)
		if r.Receipt.Hi != r.Receipt.Lo+1 {
			req.entries[i].err = queue.Invalid("receipt", nil, "must name one message, because it has a result")
		}
	}
	return req
}

func groupOptions() keylock.GroupOptions[*request] {
	fits := func(batch []*request, req *request) bool {
		results, bytes := len(req.entries), req.bytes
		for _, other := range batch {
			results, bytes = results+len(other.entries), bytes+other.bytes
		}
		return results <= maxCoalescedResults && bytes <= maxCoalescedBytes
	}
	return keylock.GroupOptions[*request]{MaxBatch: maxCoalescedResults, Fits: fits, MaxWait: maxCoalescingWait}
}

// ack is the work for one or more coalesced requests.
type ack struct {
	*Service
	consumer *consume.Service
	// topic is the name by which the requests have opened source.
	topic  string
	source *catalog.Map
	sub    *record.Subscription
}

// validEntries returns the entries that have no error yet.
func validEntries(requests ...*request) (entries []*entry) {
	for _, req := range requests {
		entries = slices.Grow(entries, len(req.entries))
		for i := range req.entries {
			if e := &req.entries[i]; e.err == nil {
				entries = append(entries, e)
			}
		}
	}
	return entries
}

// readJobs sets the Job of each entry, or its error. A job whose message is gone, for example by retention, passes nothing on.
func (a *ack) readJobs(ctx context.Context, entries []*entry) {
	var unknown []*entry
	var ids []queue.MessageID
	for _, e := range entries {
		if e.Job == nil {
			unknown, ids = append(unknown, e), append(ids, e.JobID())
		}
	}
	if len(unknown) == 0 {
		return
	}
	view, _, err := a.source.ViewFor(ctx, a.sub)
	if err != nil {
		for _, e := range unknown {
			e.err = err
		}
		return
	}
	for i, job := range a.consumer.Views.NewLocator(view).ReadMetadata(ctx, ids) {
		unknown[i].Job, unknown[i].err = NewJob(&job), job.Err
	}
}

// buildMessages sets the message of each entry, or its error. An invalid result must not fail the transaction of the others.
func (a *ack) buildMessages(ctx context.Context, entries []*entry) {
	target, err := a.open(ctx, a.source, a.sub) // the commit reports the error, unless the job is already done
	for _, e := range entries {
		e.message = e.Result.message(a.source, a.sub)
		switch {
		case e.Job.Hops >= MaxHops:
			e.err = queue.Invalid("results", MaxHops, "the job has passed %d triggers and results, which suggests a loop", MaxHops)
		case err == nil:
			e.err = a.Produce.Validate(target, &e.message)
		}
	}
}

// nextStep returns the longest run of entries that can share a transaction: one upload, or inline results of distinct jobs.
func nextStep(entries []*entry) []*entry {
	jobs := make(map[queue.MessageID]bool, len(entries))
	for i, e := range entries {
		if e.Object != "" || jobs[e.JobID()] {
			return entries[:max(i, 1)]
		}
		jobs[e.JobID()] = true
	}
	return entries
}

// runStep acknowledges the jobs of a step. If a transaction is too large, it continues with each half of that transaction's jobs.
func (a *ack) runStep(ctx context.Context, entries []*entry) {
	receipts := make([]queue.Receipt, len(entries))
	for i, e := range entries {
		receipts[i] = e.Receipt
	}
	errs, err := a.consumer.AckWith(ctx, a.topic, a.sub.Name, receipts, newCommitter(a.Service, entries))
	var tooLarge []*entry
	for i, e := range entries {
		if err != nil {
			e.err, e.request.err = err, err
			continue
		}
		e.err = errs[i]
		if queue.Is(e.err, queue.KindTooLarge) {
			tooLarge = append(tooLarge, e)
		}
	}
	if len(entries) > 1 && len(tooLarge) > 0 {
		for half := range slices.Chunk(tooLarge, (len(tooLarge)+1)/2) {
			a.runStep(ctx, half)
		}
	}
}
