package produce

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Prepared is an encoded batch that is appended in one transaction with the ops of its caller. It is not safe for
// concurrent use.
type Prepared struct {
	// Copies says that the messages are copies of stored ones, which may use a part of the disk's reserve.
	Copies bool
	// DeadLetters says that the messages are dead letters or results, which the topic's backlog limit does not refuse.
	DeadLetters bool

	attempt *attempt
	plan    *plan
	// stored says that the refs point to the bodies: to an object or record that exists, or to payload.
	stored bool
	// payload has yet to be written, by the transaction or before it. Identical batches may have the same one.
	payload *record.Payload
	// round is nil unless messages are deduplicated. commits are those that its records name: one for each append, and
	// then one for the delayed entries.
	round   *dedupRound
	commits []record.DedupCommit
	// duplicates counts the messages that were left out.
	duplicates int
	// seenFrom has the next offsets of the heads that have asked for record.Append.SeenFrom.
	seenFrom map[queue.SegmentID]*queue.Offset
	// nextOffsets has the offsets that a deduplicated batch expects in some segments. Those appends are conditional on
	// them, so that the transaction can include their outcomes. appendedAt has the actual offsets, after the commit.
	nextOffsets, appendedAt map[queue.SegmentID]queue.Offset
	// jobs is nil unless the messages are results that can be looked up.
	jobs *indexedJobs
	// heads are those that the commit has appended to.
	heads []*record.Head
	// deferred is nil unless the append follows the transaction.
	deferred *deferredAppend
}

// Prepare validates and encodes messages for Prepared.Commit. It makes no store call. The topic's default delay and its
// deduplication do not apply.
//
// Errors: that of the first message that Produce would reject; Invalid for a message with a delay or a dedup ID; Sealed
// or Fenced.
func (s *Service) Prepare(topic *catalog.Map, messages ...Message) (*Prepared, error) {
	if err := validateCount("messages", len(messages), queue.MaxBatchRecords); err != nil {
		return nil, err
	}
	if slices.ContainsFunc(messages, func(m Message) bool { return m.Delay != 0 || m.DeliverAt != 0 || m.DedupID != "" }) {
		return nil, queue.Invalid("messages", nil, "cannot be delayed or deduplicated in a transaction")
	}
	params := planParams{nonce: s.IDs.Nonce(), created: s.Clock.Millis(), times: topic.Times().Plain()}
	a := &attempt{Service: s, topic: topic}
	if err := a.admissionErr(); err != nil {
		return nil, err
	}
	p := &plan{planParams: params}
	if err := (planner{attempt: a, plan: p}).addMessages(messages); err != nil {
		return nil, err
	}
	if err := p.firstError(); err != nil {
		return nil, err
	}
	p.immediate, p.delayed = p.splitByDestination()
	setOwnerCounts(p)
	return &Prepared{attempt: a, plan: p}, nil
}

// Size returns the length of the encoded batch in bytes. Commit may reduce it by compression.
func (b *Prepared) Size() int { return len(b.plan.object) }

// Ops returns an upper bound of the ops that the batch adds to a transaction, unless its topic's map changes.
func (b *Prepared) Ops() int { return b.route().ops }

// Duplicates returns the number of messages that deduplication has left out of the batch.
func (b *Prepared) Duplicates() int { return b.duplicates }

// Topic returns the newest map of the topic that Commit has seen.
func (b *Prepared) Topic() *catalog.Map { return b.attempt.topic }

// Heads returns the heads that a successful Commit has appended to, as they were afterwards.
func (b *Prepared) Heads() []*record.Head { return b.heads }

// Commit appends all messages and applies ops in one transaction, and returns the results of ops. It rolls full heads
// and follows splits and merges. A batch that is too large for a payload record is first put as an object, which the
// compactor deletes if no transaction takes effect. With Deps.TuneForDynamoDB, a payload record is put first too.
//
// ops must include a guard, as for segment.Log.Transact. After an error, Commit may be called again with the same guard,
// and does not store the bodies again. A batch that has been appended must not be committed under another guard.
//
// Errors:
//   - *meta.ConditionFailed: the condition of one of ops failed, or another writer has used a dedup ID.
//   - Sealed, Fenced, NotFound: the topic no longer accepts the messages.
//   - TooLarge: the batch has more segments and dedup IDs than fit into the transaction. Prepare fewer messages.
//   - Throttled, Unavailable, Full: nothing was appended. After queue.MaxCommitDelay the batch must be prepared again.
//   - OutcomeUnknown: the guard's record shows whether the transaction took effect.
func (b *Prepared) Commit(ctx context.Context, ops ...meta.Op) ([]meta.Result, error) {
	results, err := (&transaction{Service: b.attempt.Service, guard: slices.Concat(ops, b.sharingOps()), batches: []*Prepared{b}}).run(ctx)
	results = results[:min(len(results), len(ops))]
	if err == nil && b.reliesOnMapLease() {
		err = delayedWriter{b.attempt, b.plan}.confirm(ctx, nil)
	}
	return results, withoutBlame(err)
}

func (b *Prepared) checkQuota(ctx context.Context) error {
	if b.DeadLetters || b.isWithinBacklog() {
		return nil
	}
	return b.attempt.Quota.Check(ctx, b.attempt.topic)
}

// batchRoute is the part of a batch's transaction that depends on the topic's map.
type batchRoute struct {
	writes []segmentWrite
	dedup  []meta.Op
	index  []meta.Op
	// ops is the result of Prepared.Ops.
	ops int
	// handoff says that the claim of a long poll may join the transaction.
	handoff bool
}

func (b *Prepared) route() batchRoute {
	if b.deferred != nil {
		dedup := b.dedupOps([]segmentWrite{b.deferred.write})
		return batchRoute{dedup: dedup, ops: 1 + len(dedup)}
	}
	r := batchRoute{writes: route(b.attempt.topic, b.plan.immediate)}
	r.dedup, r.index = b.dedupOps(r.writes), b.indexOps(r.writes)
	r.ops = len(r.writes) + len(r.dedup) + len(r.index)
	if b.hasReceipt() {
		r.ops++
	}
	if !b.attempt.TuneForDynamoDB {
		r.ops++ // a payload record in the transaction counts as an op
	}
	if n := len(b.plan.delayed); n > 0 {
		r.ops += n + 1
	} else if b.attempt.HandoffInTransaction != nil && len(r.writes) == 1 {
		r.handoff = true
		r.ops++
	}
	return r
}

// appendOps returns the ops that make the writes and store the payload.
func (b *Prepared) appendOps(writes []segmentWrite) []meta.Op {
	if len(writes) == 0 && b.payload != nil {
		return []meta.Op{meta.Put{Record: b.payload, If: meta.Absent(), Version: meta.NewVersion(b.attempt.IDs)}}
	}
	appends := make([]meta.Op, len(writes))
	for i, w := range writes {
		op := appender{attempt: b.attempt, plan: b.plan}.newCommit(w, nil).Op()
		if i == 0 {
			op.Payload = b.payload
		}
		if b.round != nil {
			op.Producer, op.SeenFrom = new(b.commits[i].Producer), b.seenFrom[op.Segment]
		}
		if next, ok := b.nextOffsets[op.Segment]; ok {
			op.Next, op.SeenFrom = &next, &next
		}
		appends[i] = op
	}
	return appends
}

// recoverFrom prepares the next attempt after one that the batch has made fail. It returns an error if there should be none.
func (b *Prepared) recoverFrom(ctx context.Context, outcome segment.Outcome, cause error) error {
	a := b.attempt
	failed, conditionFailed := meta.AsConditionFailed(cause)
	switch {
	case outcome == segment.Retry:
		return nil
	case queue.Is(cause, queue.KindThrottled):
		a.onHot(ctx, cause)
	case outcome == segment.StaleMap, conditionFailed && failed.Key == record.TopicKey(a.topic.ID()):
		return a.refreshTopic(ctx)
	case conditionFailed && failed.Reason == meta.ReasonNext:
		// Another writer came first, and might every time. The outcomes follow the transaction instead.
		b.nextOffsets = nil
		return nil
	case conditionFailed && (failed.Reason == meta.ReasonProducerEvicted || failed.Reason == meta.ReasonUnseen):
		// The producer's record need not be read, because the guard shows that its sequence is new.
		if head, ok := failed.Current.Record.(*record.Head); ok {
			b.seenFrom[head.Segment] = new(head.Next)
		}
		return nil
	case conditionFailed && failed.Reason == meta.ReasonLate:
		// Another writer's clock is ahead. A later deadline is safe, because the guard blocks late copies.
		if head, ok := failed.Current.Record.(*record.Head); ok {
			a.deadline = head.LastAppend.Add(queue.CommitTimeout)
		}
		return nil
	}
	return cause
}

// onCommitted counts the messages and reports the load of the heads in results. Its error is that of
// recordOutcomes.
func (b *Prepared) onCommitted(ctx context.Context, results []meta.Result) (err error) {
	if b.deferred != nil {
		return nil
	}
	a := b.attempt
	a.countProduced(slices.Concat(b.plan.immediate, b.plan.delayed))
	if b.round != nil {
		err = b.recordOutcomes(ctx, results)
	}
	for _, result := range results {
		if head, ok := result.Item.Record.(*record.Head); ok {
			b.heads = append(b.heads, head)
			a.Catalog.ObserveCommit(ctx, a.topic, head)
		}
	}
	return err
}
