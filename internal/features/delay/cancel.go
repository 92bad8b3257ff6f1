package delay

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// MaxRequestTime ends a request that has stalled, because the receipt of its earlier attempt may have expired.
const MaxRequestTime = queue.IdempotencyWindow - queue.ClockSlack

// cancelReceipts takes the place of the topic ID in the receipts of cancellations. Their tokens have the topic's name instead,
// because the name may refer to another topic by the next attempt, for example after a link is switched.
const cancelReceipts queue.TopicID = "cancel"

// Cancel removes a message that has not been promoted, so that it never becomes claimable, and frees its dedup ID unless a
// later message has taken that over. The compactor deletes its bytes later. idempotencyKey is as for CancelOnce.
//
// Errors: as for Edit. A message that another request has cancelled is not found.
func (s *Service) Cancel(ctx context.Context, topic string, id queue.DelayedID, idempotencyKey string) error {
	m, err := s.Catalog.Open(ctx, topic)
	if err != nil {
		return err
	}
	return s.cancel(ctx, m, topic, id, idempotencyKey)
}

// CancelIn is Cancel without an idempotency key, for a topic that has been opened.
func (s *Service) CancelIn(ctx context.Context, m *catalog.Map, id queue.DelayedID) error {
	return s.cancel(ctx, m, m.Name, id, "")
}

func (s *Service) cancel(ctx context.Context, m *catalog.Map, topic string, id queue.DelayedID, idempotencyKey string) error {
	return s.CancelOnce(ctx, m, topic+"/"+id.String(), idempotencyKey, func() ([]meta.Op, error) {
		loc, err := s.Locate(ctx, m, id)
		if err != nil {
			return nil, err
		}
		free, err := s.freeName(ctx, m, id, loc)
		if err != nil {
			return nil, err
		}
		ops, err := s.RemovalOps(ctx, m, loc)
		return append(ops, free...), err
	})
}

// CancelOnce commits the ops that prepare returns, together with a receipt that makes the cancellation idempotent. Within
// queue.IdempotencyWindow, a retry with the same subject and idempotencyKey changes nothing and gets the first result, even if
// that was "not found" or "already promoted". subject identifies the message, and includes the topic name of the request.
// prepare is called for each attempt, and may return meta.ErrStale.
func (s *Service) CancelOnce(ctx context.Context, m *catalog.Map, subject, idempotencyKey string, prepare func() ([]meta.Op, error)) error {
	if idempotencyKey != "" {
		if err := queue.ValidateToken("Idempotency-Key", idempotencyKey, queue.MaxIdempotencyKeyBytes); err != nil {
			return err
		}
	}
	// A request without a key needs a receipt too, to recover from an unknown outcome.
	c := &cancellation{Service: s, topic: m, token: record.ReceiptToken(subject, cmp.Or(idempotencyKey, s.IDs.ID())), hasKey: idempotencyKey != ""}
	c.began, c.receiptCondition = s.Clock.Millis(), meta.Absent()
	err := meta.Retry(ctx, s.IDs, m.Name, maxAttempts, func() error { return c.attempt(ctx, prepare) })
	if err != nil {
		return FinalError(err, c.unknownErr)
	}
	if c.outcome.Code != "" {
		return c.outcome.err(m.Name)
	}
	s.OnRemoved(ctx, m)
	return nil
}

// cancellation is one call of CancelOnce.
type cancellation struct {
	*Service
	topic  *catalog.Map
	token  string
	hasKey bool
	began  queue.Millis
	// receiptCondition holds if no other attempt has written the receipt.
	receiptCondition meta.Condition
	// unknownErr is the error of a transaction that has had an unknown outcome, or nil.
	unknownErr error
	// outcome is final once attempt has returned nil.
	outcome cancelOutcome
}

// cancelOutcome is the response of a receipt. It is empty if a message was removed, and otherwise says why none was.
type cancelOutcome struct {
	Code    queue.Code `json:"code,omitempty"`
	Message string     `json:"message,omitempty"`
}

func (o cancelOutcome) err(topic string) error {
	kind := queue.KindNotFound
	if o.Code == queue.CodeAlreadyPromoted {
		kind = queue.KindConflict
	}
	return &queue.Error{Op: "cancel delayed message", Subject: topic, Kind: kind, Code: o.Code, Message: o.Message}
}

func (c *cancellation) attempt(ctx context.Context, prepare func() ([]meta.Op, error)) error {
	barrier := c.Meta.Barrier()
	ops, err := prepare()
	c.outcome = cancelOutcome{}
	if gone, ok := errors.AsType[*queue.Error](err); ok && IsGone(err) {
		ops, c.outcome = nil, cancelOutcome{gone.Code, gone.Message}
	} else if err != nil {
		return err
	}
	now := c.Clock.Millis()
	if now.Sub(c.began) > MaxRequestTime {
		return &queue.Error{Op: "cancel", Subject: c.topic.Name, Kind: queue.KindUnavailable, Message: "the request took too long and was abandoned"}
	}
	if len(ops) == 0 && !c.hasKey && c.unknownErr == nil {
		return barrier.Wait(ctx) // to a client that retries without a key, not found means cancelled
	}
	receipt := &record.Attempt{Topic: cancelReceipts, Token: c.token, Created: now, Expires: now.Add(queue.IdempotencyWindow)}
	if receipt.Response, err = json.Marshal(c.outcome); err != nil {
		return err
	}
	err = meta.Commit(ctx, c.Meta, append([]meta.Op{meta.Put{Record: receipt, If: c.receiptCondition, Version: meta.NewVersion(c.IDs)}}, ops...)...)
	if failed, ok := meta.AsConditionFailed(err); ok && failed.Index == 0 {
		if err := c.replay(failed.Current); err != nil {
			return err
		}
		return barrier.Wait(ctx)
	}
	switch {
	case queue.Is(err, queue.KindOutcomeUnknown):
		c.unknownErr = err
	case !queue.Is(err, queue.KindConflict):
		return err
	}
	return meta.ErrStale
}

// replay takes the outcome from the receipt that another attempt has written. It returns meta.ErrStale if that has expired.
func (c *cancellation) replay(item *meta.Item) error {
	if item == nil {
		c.receiptCondition = meta.Absent()
		return meta.ErrStale
	}
	earlier, ok := item.Record.(*record.Attempt)
	if !ok || earlier.Expires <= c.began {
		c.receiptCondition = meta.At(item.Version)
		return meta.ErrStale
	}
	c.outcome = cancelOutcome{}
	if err := json.Unmarshal(earlier.Response, &c.outcome); err != nil {
		return &queue.Error{Op: "decode receipt", Subject: earlier.Key().String(), Kind: queue.KindCorrupt, Err: err}
	}
	return nil
}

// FinalError returns the result of a change whose last attempt has returned err. unknownErr is the error of an earlier attempt that may
// have taken effect, or nil. A conflict, such as a promotion or exhausted attempts, would then imply that nothing was changed.
func FinalError(err, unknownErr error) error {
	if unknownErr != nil && queue.Is(err, queue.KindConflict) {
		return unknownErr
	}
	return queue.Unsure(err, unknownErr != nil)
}

// IsGone reports whether err says that a message is not in the delayed index.
func IsGone(err error) bool {
	return err != nil && (queue.CodeOf(err) == queue.CodeAlreadyPromoted || queue.CodeOf(err) == queue.CodeDelayedNotFound)
}

// RemovalOps returns the ops that remove messages from the index and leave their bytes to the compactor. The ops fail if one of
// the messages has been promoted or changed since it was located. The caller must call OnRemoved after its transaction.
// Messages that share an entry must be in the order in which they were located, so that its oldest version is the condition.
// Lookups then report the messages as cancelled, and a job queue counts them.
func (s *Service) RemovalOps(ctx context.Context, m *catalog.Map, messages ...Location) (ops []meta.Op, _ error) {
	recorded, err := s.recordCancels(ctx, m, messages)
	if err != nil {
		return nil, err
	}
	var garbage []record.Run
	// Messages may share an entry, which a transaction can write only once.
	var entries []Location
	for _, loc := range messages {
		ref := loc.ref()
		garbage = append(garbage, ref.Owned())
		i := slices.IndexFunc(entries, func(other Location) bool { return other.entry.Key() == loc.entry.Key() })
		if i < 0 {
			i, entries = len(entries), append(entries, Location{entry: new(*loc.entry), version: loc.version})
		}
		entries[i].entry.Removed = withRemoved(entries[i].entry.Removed, loc.index)
	}
	for _, rest := range entries {
		e := rest.entry
		if len(e.Removed) < len(e.Slots) {
			ops = append(ops, meta.Put{Record: e, If: meta.At(rest.version), Version: meta.NewVersion(s.IDs)})
			continue
		}
		ops = append(ops, meta.Delete{Key: e.Key(), If: meta.At(rest.version), Kind: e.Kind()})
		if e.Home != nil {
			ops = append(ops, meta.Delete{Key: record.RedirectKey(e.Topic, *e.Home), Kind: meta.KindRedirect})
		}
	}
	if len(garbage) > 0 {
		ops = append(ops, record.PutGarbage(s.Clock.Millis(), s.IDs, garbage...))
	}
	return append(ops, recorded...), nil
}

// OnRemoved completes the seal of a topic whose last waiting message may have been removed.
func (s *Service) OnRemoved(ctx context.Context, m *catalog.Map) {
	_ = s.closeIfDone(ctx, m) // if this fails, the next claim or the leader does it
}
