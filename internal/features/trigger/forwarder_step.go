package trigger

import (
	"cmp"
	"context"
	"slices"
	"strconv"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/core/quota"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxStepDedupIDs leaves room in a transaction for the other ops of a usual step, since each dedup ID takes one.
const maxStepDedupIDs = meta.MaxTransactOps - 20

// stepItem is an output with its source message, and the index of both in their batch.
type stepItem struct {
	*Output
	source *Message
	index  int
}

// step is the work of one transaction. Its items belong to one claim, and have at most one destination.
type step struct {
	items       []stepItem
	receipts    []queue.Receipt
	to          *Destination
	messages    []produce.Message
	dedupIDs    int
	undelivered undelivered
	failure     deliveryFailure
	dropNotice  *dropNotice
	// An upload has a step of its own. Its body is either the object of the ref at shared, or the copy named object.
	shared *segment.Located
	object string
}

// undelivered counts the messages of a step that are given up, or suppressed as duplicates.
type undelivered struct{ dropped, deadLettered, duplicates int }

// nextStep returns the longest step with which items begin.
func nextStep(items []stepItem) *step {
	s := &step{}
	for i, item := range items {
		if i > 0 && !s.fits(item) {
			break
		}
		s.items = items[:i+1]
		s.receipts = appendReceipt(s.receipts, item.source.Receipt)
		switch {
		case item.To != nil:
			s.to = item.To
			s.failure = item.failure()
			message := item.Message
			message.Published = publishTime(item.source)
			s.messages = append(s.messages, message)
			if item.Message.DedupID != "" && s.to.Topic.Topic.Config.DedupWindow > 0 {
				s.dedupIDs++
			}
			if item.DeadLetterReason != "" {
				s.undelivered.deadLettered++
			}
		case item.DropReason != "":
			s.undelivered.dropped++
		}
	}
	return s
}

// publishTime returns when a message was first published. That precedes its commit if it has come through a forward, an
// outbox or a redrive.
func publishTime(m *Message) queue.Millis {
	const bits = 44 // enough for the year 2248, and too few to overflow a time.Duration
	if text, ok := m.Headers.Get(record.HeaderPublished); ok {
		if at, err := strconv.ParseInt(text, 10, bits); err == nil && at > 0 {
			return queue.Millis(at)
		}
	}
	return m.Created
}

func (s *step) fits(item stepItem) bool {
	first := s.items[0]
	switch {
	case first.upload, item.upload, item.source.Receipt.Claim != first.source.Receipt.Claim:
		return false
	case s.to == nil, item.To == nil:
		return true
	}
	return item.To == s.to && item.failure() == s.failure && s.dedupIDs < maxStepDedupIDs
}

// runStep commits a step. It plans the step again after a conflict with another writer, such as over a dedup ID.
func (f *Forwarder) runStep(ctx context.Context, s *step) (err error) {
	if s.items[0].upload {
		if err := f.placeBody(ctx, s); err != nil {
			return err
		}
	}
	retry := backoff.Retry{Limit: maxAttempts, Delay: backoff.Contention, Jitter: f.service.IDs.Jitter, WaitAfterLast: true}
	for range retry.Attempts(ctx) {
		err = f.commitStep(ctx, s)
		failed, conflict := meta.AsConditionFailed(err)
		if !conflict && queue.CodeOf(err) != queue.CodeThrottled || quota.IsBacklogFull(err) {
			break
		}
		if conflict {
			if err := f.relocateShared(ctx, s, failed); err != nil {
				return err
			}
		}
	}
	if err == nil && s.dropNotice != nil {
		f.logDrops(ctx, s.dropNotice)
	}
	return err
}

func (f *Forwarder) commitStep(ctx context.Context, s *step) error {
	prepared, err := f.prepare(ctx, s)
	if err != nil {
		return err
	}
	if prepared != nil {
		s.undelivered.duplicates = prepared.Duplicates()
	}
	counts, err := f.countUndelivered(ctx, s)
	if err != nil {
		return err
	}
	writes := &stepWrites{forwarder: f, step: s, prepared: prepared, counts: counts}
	errs, err := f.consumer.AckWith(ctx, f.Source.Name, f.sub.Name, s.receipts, writes)
	return cmp.Or(err, cmp.Or(slices.DeleteFunc(errs, consume.IsJobCancelled)...)) // those jobs have ended without a copy
}

// stepWrites is the consume.Supplier of a step. prepared is nil if the step appends nothing.
type stepWrites struct {
	forwarder *Forwarder
	step      *step
	prepared  *produce.Prepared
	counts    []meta.Op
}

// Supply implements consume.Supplier. The batch has been encoded for the whole step, so a part of it is refused. Forward then continues
// with fewer messages, until they are in one transaction, done or lost.
func (w *stepWrites) Supply(ctx context.Context, t *consume.Transaction) error {
	s := w.step
	if rangeset.Len(t.Offsets) < len(s.items) {
		return &queue.Error{Op: "forward", Subject: string(t.Segment), Kind: queue.KindTooLarge, Message: "the claim has been split"}
	}
	t.Removed, t.DeadLettered = s.undelivered.dropped, s.undelivered.deadLettered
	t.Commit = func(ack []meta.Op) ([]meta.Result, error) {
		results, err := w.commit(ctx, slices.Concat(ack, w.counts))
		if err == nil {
			w.forwarder.reportUndelivered(s.undelivered)
		}
		return results, err
	}
	return nil
}

func (w *stepWrites) commit(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	s, prepared := w.step, w.prepared
	if prepared == nil {
		return w.forwarder.service.Meta.Transact(ctx, ops)
	}
	prepared.Copies = true
	prepared.DeadLetters = s.undelivered.deadLettered == len(s.messages)
	results, err := prepared.Commit(ctx, ops...)
	s.to.Topic = prepared.Topic()
	return results, err
}

// reportUndelivered adds a committed step to the metrics.
func (f *Forwarder) reportUndelivered(u undelivered) {
	if u.deadLettered > 0 && f.consumer.DeadLettered != nil {
		f.consumer.DeadLettered(u.deadLettered)
	}
	if u.dropped > 0 && f.consumer.Dropped != nil {
		f.consumer.Dropped(nil, uint64(u.dropped))
	}
	if u.duplicates > 0 && f.service.Deduplicated != nil {
		f.service.Deduplicated(f.sub, u.duplicates)
	}
}

// prepare encodes the messages of a step. It returns nil if there are none.
func (f *Forwarder) prepare(ctx context.Context, s *step) (*produce.Prepared, error) {
	switch {
	case s.to == nil:
		return nil, nil
	case s.undelivered.deadLettered > 0:
		return f.service.Produce.PrepareDeadLetters(ctx, s.to.Topic, s.messages, f.deadLetterHeaders(s.failure))
	case s.shared != nil:
		return f.service.Produce.PrepareShared(ctx, s.to.Topic, &s.messages[0], *s.shared)
	case s.object != "":
		return f.service.Produce.PrepareUpload(ctx, s.to.Topic, &s.messages[0], s.object)
	}
	return f.service.Produce.PrepareRequest(ctx, s.to.Topic, produce.Request{
		Messages: s.messages, DedupSince: s.to.DedupSince, DedupBothScopes: s.to.DedupBothScopes, BatchNonce: f.batchNonce,
	})
}

// countUndelivered returns the ops that add a step's drops, dead letters and duplicates to the trigger's state.
func (f *Forwarder) countUndelivered(ctx context.Context, s *step) ([]meta.Op, error) {
	if s.undelivered == (undelivered{}) {
		return nil, nil
	}
	st, err := f.service.readState(ctx, f.sub.Trigger.ID)
	if err != nil {
		return nil, err
	}
	next, now := st.TriggerState, f.service.Clock.Millis()
	next.Trigger, next.Expires = f.sub.Trigger.ID, now.Add(StateTTL)
	for _, item := range s.items {
		switch {
		case item.DropReason != "":
			next.Drops.Add(truncateReason(item.DropReason), now)
		case item.DeadLetterReason != "":
			next.DeadLetters.Add(truncateReason(item.DeadLetterReason), now)
		}
	}
	if s.undelivered.dropped > 0 {
		s.dropNotice = f.recordDrops(ctx, s, st.Drops, &next)
	}
	if s.undelivered.duplicates > 0 {
		next.AddDuplicates(uint64(s.undelivered.duplicates))
	}
	return []meta.Op{st.replaceBy(&next, f.service.IDs)}, nil
}
