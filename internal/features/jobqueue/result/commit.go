package result

import (
	"context"
	"slices"
	"sync"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// committer writes the transactions of one step. Each acknowledges some of the step's jobs, and appends their results.
type committer struct {
	*Service
	byJob map[queue.MessageID]*entry

	mu sync.Mutex
	// uncommitted has the batches of failed attempts, so that a retry does not store their bodies again.
	uncommitted []*resultBatch

	turns turns
}

// resultBatch is the results of one transaction, in the order of their jobs.
type resultBatch struct {
	entries  []*entry
	prepared *produce.Prepared
}

func newCommitter(s *Service, entries []*entry) *committer {
	c := &committer{Service: s, byJob: make(map[queue.MessageID]*entry, len(entries)), turns: turns{running: make(chan struct{}, 1)}}
	for _, e := range entries {
		c.byJob[e.JobID()] = e
	}
	return c
}

// Supply implements consume.Supplier.
func (c *committer) Supply(ctx context.Context, t *consume.Transaction) error {
	t.Indexed = true
	t.Commit = func(ack []meta.Op) ([]meta.Result, error) {
		results, err := c.commit(ctx, t, ack)
		if failed, ok := meta.AsConditionFailed(err); ok && !slices.Contains(t.Records, failed.Key) { // the worker should repeat its ack
			err = &queue.Error{Op: "store result", Subject: string(t.Segment), Kind: queue.KindThrottled, Message: "the transaction conflicted with another write"}
		}
		return results, err
	}
	return nil
}

func (c *committer) commit(ctx context.Context, t *consume.Transaction, ack []meta.Op) (results []meta.Result, _ error) {
	target, err := c.open(ctx, t.Topic, t.Subscription)
	if err != nil {
		return nil, err
	}
	write := func() (err error) {
		results, err = c.write(ctx, target, t, ack)
		return err
	}
	if c.Produce.TuneForDynamoDB {
		err = c.turns.run(c.Produce, target, write)
	} else {
		err = write()
	}
	for _, r := range t.Offsets {
		for offset := r.Lo; offset < r.Hi; offset++ {
			job := queue.MessageID{Segment: t.Segment, Offset: offset}
			c.Refusals.note(target.ID(), func() string { return uploadOwner(t.Subscription, job) }, err)
		}
	}
	return results, asUnavailable(err)
}

// write makes the one transaction that acknowledges jobs and stores all that belongs to their results. If the error is TooLarge, the
// step continues with fewer jobs.
func (c *committer) write(ctx context.Context, target *catalog.Map, t *consume.Transaction, ack []meta.Op) ([]meta.Result, error) {
	b, err := c.batchOf(ctx, target, t)
	if err != nil {
		return nil, err
	}
	results, err := b.prepared.Commit(ctx, ack...)
	if err != nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.uncommitted = append(c.uncommitted, b)
		return nil, err
	}
	for _, e := range b.entries {
		e.stored = true
	}
	if c.SplitBusyHeads {
		c.reportBusyHead(ctx, b)
	}
	return results, nil
}

// batchOf returns the results of the jobs that t acknowledges.
func (c *committer) batchOf(ctx context.Context, target *catalog.Map, t *consume.Transaction) (*resultBatch, error) {
	var entries []*entry
	for _, r := range t.Offsets {
		for offset := r.Lo; offset < r.Hi; offset++ {
			entries = append(entries, c.byJob[queue.MessageID{Segment: t.Segment, Offset: offset}])
		}
	}
	// An earlier transaction may have looked for the claim in the wrong cursor record, and so have found no attempts.
	jobs, err := indexedJobs(ctx, t, entries)
	if err != nil {
		return nil, err
	}
	b := c.takeUncommitted(target, entries)
	if b == nil {
		b = &resultBatch{entries: entries}
		if b.prepared, err = c.prepare(ctx, target, t.Subscription, entries); err != nil {
			return nil, err
		}
		// The work is done already, and the ack frees the job's space.
		b.prepared.Copies, b.prepared.DeadLetters = true, true
	}
	b.prepared.IndexResults(t.Subscription, t.Segment, jobs)
	return b, nil
}

// indexedJobs describes the job of each entry for lookups. It returns nil if the subscription has none.
func indexedJobs(ctx context.Context, t *consume.Transaction, entries []*entry) ([]record.IndexedJob, error) {
	if t.Subscription.ResultLookup == 0 {
		return nil, nil
	}
	attempts, err := t.Attempts(ctx)
	jobs := make([]record.IndexedJob, len(entries))
	for i, e := range entries {
		offset := e.Receipt.Lo
		jobs[i] = record.IndexedJob{Position: uint64(offset), JobDetails: record.JobDetails{Key: string(e.Job.Key), Attempts: attempts[offset]}, Submitted: e.Job.Created}
	}
	return jobs, err
}

func (c *committer) takeUncommitted(target *catalog.Map, entries []*entry) *resultBatch {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i, b := range c.uncommitted {
		if b.prepared.Topic().ID() == target.ID() && slices.Equal(b.entries, entries) {
			c.uncommitted = slices.Delete(c.uncommitted, i, i+1)
			return b
		}
	}
	return nil
}

func (c *committer) prepare(ctx context.Context, target *catalog.Map, sub *record.Subscription, entries []*entry) (*produce.Prepared, error) {
	if e := entries[0]; e.Object != "" {
		ref := produce.Reference{Object: e.Object, Expected: e.Expected, Checked: e.Checked, Key: e.message.Key, Headers: e.message.Headers}
		return c.Produce.PrepareReference(ctx, target, ref, uploadOwner(sub, e.JobID()))
	}
	messages := make([]produce.Message, len(entries))
	for i, e := range entries {
		messages[i] = e.message
	}
	return c.Produce.Prepare(target, messages...)
}
