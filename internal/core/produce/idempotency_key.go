package produce

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxReleaseAttempts bounds the attempts to clear the deadline of a failed request. The throttling that has made it fail tends
// to hit that write too, and the key would then stay blocked for longer than most clients retry.
const maxReleaseAttempts = 4

// idempotencyKey implements idempotency for a request with an Idempotency-Key.
//
// The first attempt writes an attempt record before anything else, and stores its result there at the end. An attempt
// that finds the record of an unfinished one is rejected until that one's deadline. After the deadline it takes over
// with the same nonce, and searches for what the first attempt has committed.
type idempotencyKey struct {
	a             *attempt
	key, bodyHash string
	attemptRecord
	// resumed says that an earlier attempt has used the key.
	resumed bool
}

func (k *idempotencyKey) token() string { return attemptToken("k-", k.key) }

func (k *idempotencyKey) mayBeRetry(ctx context.Context) (bool, error) {
	_, err := k.a.Meta.Get(ctx, record.AttemptKey(k.a.topic.ID(), k.token()))
	if queue.Is(err, queue.KindNotFound) {
		return false, nil
	}
	return err == nil, err
}

func (k *idempotencyKey) begin(ctx context.Context, params planParams) (planParams, *Result, error) {
	params.idempotent, params.sharedObject = true, true
	now := params.created
	next := &record.Attempt{
		Topic: k.a.topic.ID(), Token: k.token(), Hash: k.bodyHash, Nonce: params.nonce, Created: now, Times: params.times,
		Deadline: now.Add(queue.CommitTimeout), Expires: now.Add(queue.IdempotencyWindow), KeyHashes: true,
	}
	// Writing without a read saves a call for a new key. For a used one, the failed condition returns the record.
	err := k.write(ctx, k.a, next)
	exists, ok := meta.AsConditionFailed(err)
	if !ok || exists.Current == nil {
		return params, nil, err
	}

	// The key has been used before.
	earlier, ok := exists.Current.Record.(*record.Attempt)
	switch {
	case !ok:
		return params, nil, &queue.Error{Op: "produce", Subject: k.a.topic.Name, Kind: queue.KindCorrupt}
	case earlier.Expires <= now:
		// The key has expired, so this is a new request.
	case earlier.Hash != k.bodyHash:
		return params, nil, &queue.Error{
			Op: "produce", Subject: k.a.topic.Name, Kind: queue.KindInvalid, Code: queue.CodeIdempotencyMismatch,
			Field: "Idempotency-Key", Message: "the key was used with another body",
		}
	case earlier.Response != nil:
		result, err := decodeResult(earlier.Response)
		result.Replayed = true
		return params, &result, err
	case earlier.Deadline > now && earlier.Deadline.Sub(now) <= queue.CommitTimeout+queue.ClockSlack:
		return params, nil, k.errInProgress(min(earlier.Deadline.Sub(now), time.Second))
	default:
		// The earlier attempt's deadline has passed, or is too far ahead because the clock was set back. Taking over is
		// safe in both cases, whereas waiting would take as long as the clock was ahead.
		resumed := *earlier
		resumed.Deadline = next.Deadline
		next = &resumed
		k.resumed = true
		params.nonce, params.created, params.times, params.resumed = earlier.Nonce, earlier.Created, earlier.Times, true
		params.omitKeyHashes = !earlier.KeyHashes
	}
	k.version = exists.Current.Version
	err = k.write(ctx, k.a, next)
	if _, lostRace := meta.AsConditionFailed(err); lostRace {
		err = k.errInProgress(time.Second)
	}
	return params, nil, err
}

// pinConfig has nothing to do unless reconsider has found a newer config than begin has recorded.
func (k *idempotencyKey) pinConfig(ctx context.Context, p *plan) (*planParams, error) {
	if p.times == k.current.Times {
		return nil, nil
	}
	next := *k.current
	next.Times = p.times
	err := k.write(ctx, k.a, &next)
	if _, lostRace := meta.AsConditionFailed(err); lostRace {
		err = k.errInProgress(time.Second)
	}
	return nil, err
}

func (k *idempotencyKey) putDelayed(ctx context.Context, p *plan) error {
	return delayedWriter{k.a, p}.putTracked(ctx, &k.attemptRecord, k.current.Expires)
}

func (k *idempotencyKey) skipCommitted(ctx context.Context, p *plan, parts []part) []part {
	if !p.resumed {
		return parts
	}
	return searchEarlierAttempts(ctx, k.a, p, parts, p.created.Add(-queue.ClockSlack), func(head *record.Head) (refSeq, error) {
		return k.a.Log.Appended(ctx, head, p.created), nil
	})
}

// allAppendedEarlier reports whether earlier attempts under the key have appended all messages in a data folder, and records
// the IDs that it finds. A purge may have deleted the shared object since, which the retry must not bring back.
func allAppendedEarlier(ctx context.Context, a *attempt, p *plan) (bool, error) {
	if a.Disk == nil || !p.sharedObject || !p.resumed || len(p.delayed) > 0 {
		return false, nil
	}
	candidates := func(head *record.Head) (refSeq, error) { return a.Log.Appended(ctx, head, p.created), nil }
	for _, w := range route(a.topic, p.immediate) {
		ancestors, err := ancestorsSince(ctx, a, w.segment, p.created.Add(-queue.ClockSlack))
		if err != nil {
			return false, err
		}
		for _, seg := range append(ancestors, w.segment) {
			if w.parts, err = searchSegment(ctx, a, p, w.parts, seg.ID, candidates); err != nil {
				return false, err
			}
		}
		if len(w.parts) > 0 {
			return false, nil
		}
	}
	return true, nil
}

// sequence returns nil. The heads recognize a repeated append by its refs.
func (k *idempotencyKey) sequence(*plan, int) *record.Sequence { return nil }

// finish stores the result in the attempt record. If a retry could store messages that have failed, it clears the
// deadline instead, so that the next attempt can begin at once. That is safe because all store calls of this attempt
// have returned.
//
// A failure of either write is ignored. A retry then takes over after the deadline, and finds the messages by the
// nonce.
func (k *idempotencyKey) finish(ctx context.Context, result Result, err error) {
	next := *k.current
	worthRetrying := func(run Run) bool { return queue.Retryable(run.Err) || queue.Is(run.Err, queue.KindFenced) }
	refused := !k.resumed && k.a.refusedAll // the same request must succeed once the topic's config allows it
	if err != nil || refused || slices.ContainsFunc(result.Runs, worthRetrying) {
		next.Deadline = 0
		// A submission may have written object references. Its retry must get the same IDs, or they would keep the uploads.
		if refused || !k.resumed && queue.Is(err, queue.KindThrottled) && len(k.a.req.references) == 0 {
			// Nothing was stored, so the key expires, by any clock, and the retry is a new request. A resumed one would leave a
			// retry marker in the head, which makes each append dearer just when the store is overloaded.
			next.Expires = next.Created.Add(-queue.IdempotencyWindow)
		}
		ctx = context.WithoutCancel(ctx) // the attempt may have failed because ctx ended
	} else if next.Response, err = encodeResult(result); err != nil {
		return
	}
	put := meta.Put{Record: &next, If: meta.At(k.version), Version: meta.NewVersion(k.a.IDs)}
	retry := backoff.Retry{Limit: maxReleaseAttempts, Delay: backoff.Contention, Jitter: k.a.IDs.Jitter}
	for range retry.Attempts(ctx) {
		if _, err := k.a.Meta.Apply(ctx, put); !isOverload(err) || next.Response != nil {
			return
		}
	}
}

func (k *idempotencyKey) errInProgress(retryAfter time.Duration) error {
	return &queue.Error{
		Op: "produce", Subject: k.a.topic.Name, Kind: queue.KindConflict, Code: queue.CodeIdempotencyInProgress,
		RetryAfter: retryAfter, Message: "a request with this Idempotency-Key is in progress",
	}
}

// storedRun is the stored form of a Run in an attempt record.
type storedRun struct {
	First     int              `json:"first"`
	Count     int              `json:"count"`
	Segment   queue.SegmentID  `json:"segment,omitempty"`
	Offset    queue.Offset     `json:"offset,omitempty"`
	Delayed   *queue.DelayedID `json:"delayed,omitempty"`
	Created   queue.Millis     `json:"created,omitempty"`
	Visible   queue.Millis     `json:"visible,omitempty"`
	Expires   queue.Millis     `json:"expires,omitempty"`
	Warnings  []Warning        `json:"warnings,omitempty"`
	Duplicate bool             `json:"duplicate,omitempty"`
	Err       *storedError     `json:"error,omitempty"`
}

type storedError struct {
	Kind    queue.Kind `json:"kind"`
	Code    queue.Code `json:"code"`
	Message string     `json:"message"`
	Field   string     `json:"field,omitempty"`
	Limit   any        `json:"limit,omitempty"`
}

func encodeResult(result Result) ([]byte, error) {
	stored := make([]storedRun, len(result.Runs))
	for i, r := range result.Runs {
		stored[i] = storedRun{
			First: r.First, Count: r.Count, Segment: r.ID.Segment, Offset: r.ID.Offset, Delayed: r.Delayed,
			Created: r.Created, Visible: r.Visible, Expires: r.Expires, Warnings: r.Warnings, Duplicate: r.Duplicate,
		}
		if e, ok := errors.AsType[*queue.Error](r.Err); ok {
			stored[i].Err = &storedError{e.Kind, e.APICode(), e.Error(), e.Field, e.Limit}
		}
	}
	return json.Marshal(stored)
}

func decodeResult(data []byte) (Result, error) {
	var stored []storedRun
	if err := json.Unmarshal(data, &stored); err != nil {
		return Result{}, &queue.Error{Op: "decode stored result", Kind: queue.KindCorrupt, Err: err}
	}
	runs := make([]Run, len(stored))
	for i, r := range stored {
		runs[i] = Run{
			First: r.First, Count: r.Count, ID: queue.MessageID{Segment: r.Segment, Offset: r.Offset}, Delayed: r.Delayed,
			Created: r.Created, Visible: r.Visible, Expires: r.Expires, Warnings: r.Warnings, Duplicate: r.Duplicate,
		}
		if e := r.Err; e != nil {
			runs[i].Err = &queue.Error{Op: "produce", Kind: e.Kind, Code: e.Code, Message: e.Message, Field: e.Field, Limit: e.Limit}
		}
	}
	return Result{Runs: runs}, nil
}
