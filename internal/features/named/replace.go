package named

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// A name is busy for busyTime after a change. On DynamoDB, concurrent replacements of one name cancel each other, and are
	// charged to partition keys that all names share.
	busyTime = 500 * time.Millisecond
	// leaseTTL is also the longest wait for the lease, so a holder that has died fails no request. It covers a few
	// replacements. Further ones wait in their clients, where they occupy no function.
	leaseTTL = 250 * time.Millisecond
)

// Result is the result of Replace.
type Result struct {
	// Run describes the new message. Its Err is nil.
	produce.Run
	// Replaced says that a waiting message was removed.
	Replaced bool
	// Replayed says that this is the result of an earlier request with the same idempotency key.
	Replayed bool
}

// Replace makes msg the message with the name msg.DedupID. It removes the waiting messages with that name and stores msg, which
// is never a duplicate. In a job queue, msg's key is the key of Get. For queue.IdempotencyWindow, a request with the same name
// and a nonempty idempotencyKey changes nothing and gets the same result.
//
// Errors: those of Validate, of produce.Service.Produce and of its messages; Conflict or Throttled if other requests keep changing the
// name. Unless the kind is OutcomeUnknown, the earlier message is still there.
func (s *Service) Replace(ctx context.Context, topic string, msg produce.Message, idempotencyKey string) (Result, error) {
	if idempotencyKey != "" {
		if err := queue.ValidateToken("Idempotency-Key", idempotencyKey, queue.MaxIdempotencyKeyBytes); err != nil {
			return Result{}, err
		}
	}
	m, err := s.open(ctx, topic, msg.DedupID, nil)
	if err != nil {
		return Result{}, err
	}
	// A rejection must not rest on a cached map. It also has to wait until the receipt is read, because the topic's settings may
	// have changed since an earlier attempt succeeded.
	if s.Validate(m, &msg) != nil {
		if m, err = s.Catalog.Reload(ctx, topic); err != nil {
			return Result{}, err
		}
	}
	var result Result
	err = s.Produce.ShedLoad(ctx, m, func(ctx context.Context) (_ []produce.Run, err error) {
		result, err = s.replace(ctx, topic, m, msg, idempotencyKey)
		return []produce.Run{result.Run}, err
	})
	return result, err
}

// replace is Replace for a request that has been admitted. m is the map to which the name topic has resolved.
func (s *Service) replace(ctx context.Context, topic string, m *catalog.Map, msg produce.Message, idempotencyKey string) (Result, error) {
	unlock, err := s.lock(ctx, m, msg.DedupID, keyOf(m, &msg))
	if err != nil {
		return Result{}, err
	}
	defer unlock()

	// A request without a key needs a receipt too, to recover from an unknown outcome.
	r := &replacement{Service: s, topic: m, message: msg, key: cmp.Or(idempotencyKey, s.IDs.ID()), digest: digestOf(&msg)}
	r.began = s.Clock.Millis()
	defer func() { r.lease.Release(ctx) }()
	var result Result
	err = meta.Retry(ctx, s.IDs, m.Name, maxAttempts, func() (err error) {
		if s.Clock.Millis().Sub(r.began) > delay.MaxRequestTime {
			return &queue.Error{Op: "replace", Subject: m.Name, Kind: queue.KindUnavailable, Message: "the request took too long and was abandoned"}
		}
		result, err = r.attempt(ctx)
		if r.unknownErr == nil && (queue.Is(err, queue.KindSealed) || queue.Is(err, queue.KindNotFound)) {
			if next, reloadErr := s.Catalog.Reload(ctx, topic); reloadErr == nil && next.ID() != r.topic.ID() {
				r.topic = next // the name is a link that points to another topic by now
				return meta.ErrStale
			}
		}
		return err
	})
	if err == nil && s.Acknowledged != nil {
		s.Acknowledged(r.topic.Name, []produce.Run{result.Run})
	}
	return result, delay.FinalError(err, r.unknownErr)
}

// replacement is one call of Replace. Its transaction writes a receipt, which blocks the transactions of all other attempts.
type replacement struct {
	*Service
	topic       *catalog.Map
	message     produce.Message
	key, digest string
	began       queue.Millis
	// unknownErr is the error of a transaction that has had an unknown outcome, or nil.
	unknownErr error
	lease      *lease.HeldAdvisory
}

func (r *replacement) attempt(ctx context.Context) (Result, error) {
	name, key, now := r.message.DedupID, keyOf(r.topic, &r.message), r.Clock.Millis()
	hash := hashOf(r.topic, name, key)
	barrier := r.Meta.Barrier()
	items, err := r.Meta.GetAll(ctx, []meta.Key{
		record.DedupKey(r.topic.ID(), hash), record.AttemptKey(r.topic.ID(), record.ReceiptToken(hash, r.key)),
	})
	if err != nil {
		return Result{}, err
	}
	unused := meta.Absent()
	if earlier, ok := items[1].Record.(*record.Attempt); ok {
		if earlier.Expires > r.began {
			result, err := r.replay(ctx, earlier, hash)
			if err != nil {
				return Result{}, err
			}
			return result, barrier.Wait(ctx)
		}
		unused = meta.At(items[1].Version)
	}

	st := newState(r.topic, name, items[0])
	if r.LeaseBusyNames && r.lease == nil && st.rec != nil && now.Sub(st.rec.Commit.Created).Abs() < busyTime {
		l := lease.Advisory{Meta: r.Meta, IDs: r.IDs, Clock: r.Clock, Topic: r.topic.ID(), Name: "name-" + hash, TTL: leaseTTL}
		r.lease, err = l.Await(ctx, "the message with that name", leaseTTL)
		return Result{}, cmp.Or(err, meta.ErrStale)
	}
	st.key = key
	if err := r.findOthers(ctx, st); err != nil {
		return Result{}, err
	}
	p, err := r.prepare(ctx, r.topic, change{st, &produce.Replacement{
		Message: r.message,
		Receipt: func(rec *record.Dedup, warnings []produce.Warning) (meta.Op, error) {
			receipt := record.Receipt{Replaced: len(st.allWaiting()) > 0, Warnings: convert[string](warnings)}
			attempt, err := rec.ReceiptOf(r.key, receipt, now.Add(queue.IdempotencyWindow))
			if err != nil {
				return nil, err
			}
			attempt.Hash = r.digest
			return meta.Put{Record: attempt, If: unused, Version: meta.NewVersion(r.IDs)}, nil
		},
	}})
	if err != nil {
		return Result{}, err
	}
	_, err = p.Commit(ctx)
	r.topic = p.Topic()
	switch {
	case queue.Is(err, queue.KindOutcomeUnknown):
		r.unknownErr = err
		return Result{}, meta.ErrStale
	case err != nil:
		return Result{}, retryIfContended(err)
	}
	return Result{Run: p.messages.ReplacementResult(), Replaced: p.Removed() > 0}, nil
}

// replay returns the result of the attempt that has written the receipt.
func (r *replacement) replay(ctx context.Context, earlier *record.Attempt, hash string) (Result, error) {
	if earlier.Hash != r.digest {
		return Result{}, &queue.Error{
			Op: "replace", Subject: r.topic.Name, Kind: queue.KindInvalid, Code: queue.CodeIdempotencyMismatch,
			Field: "Idempotency-Key", Message: "the key was used with another message",
		}
	}
	receipt, rec, err := earlier.Receipt(hash)
	if err != nil {
		return Result{}, err
	}
	if err := r.Produce.ConfirmReplay(ctx, r.topic, rec); err != nil {
		return Result{}, queue.Unsure(err, true)
	}
	run, err := r.Produce.ResultOf(ctx, r.topic, rec)
	if run == nil {
		return Result{}, &queue.Error{
			Op: "replace", Subject: r.topic.Name, Kind: queue.KindOutcomeUnknown, Err: err,
			Message: "the message was stored, but its ID could not be read",
		}
	}
	run.Warnings = convert[produce.Warning](receipt.Warnings)
	return Result{Run: *run, Replaced: receipt.Replaced, Replayed: r.unknownErr == nil}, nil
}

// digestOf hashes what distinguishes two requests with the same name and idempotency key.
func digestOf(m *produce.Message) string {
	h := sha256.New()
	// A hash never fails, and fmt sorts the headers.
	_, _ = fmt.Fprintf(h, "%q %q %d %t %d %d ", m.Key, m.Headers, m.Delay, m.HasDelay, m.DeliverAt, m.TTL)
	_, _ = h.Write(m.Body)
	return hex.EncodeToString(h.Sum(nil))
}

func convert[To, From ~string](from []From) (to []To) {
	for _, s := range from {
		to = append(to, To(s))
	}
	return to
}
