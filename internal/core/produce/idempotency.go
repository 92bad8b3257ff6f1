package produce

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"iter"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// idempotency is the protocol that keeps the attempts of one request from storing a message twice. A value serves one
// attempt. The methods are listed in the order in which the main path calls them.
type idempotency interface {
	// mayBeRetry reports whether an earlier attempt may have stored messages. It is only called if the topic does not
	// admit the request.
	mayBeRetry(ctx context.Context) (bool, error)
	// begin turns fresh parameters into those that all attempts share. If the request has completed before, it returns
	// the stored result instead.
	begin(ctx context.Context, fresh planParams) (params planParams, replayed *Result, err error)
	// pinConfig makes sure that p was planned with the same time and topic config as the other attempts. If it was not,
	// pinConfig returns the parameters to plan again with.
	pinConfig(ctx context.Context, p *plan) (*planParams, error)
	// putDelayed writes the delayed entries of p that no earlier attempt has written.
	putDelayed(ctx context.Context, p *plan) error
	// skipCommitted finds the messages that an earlier attempt has appended where the next append would not notice
	// them. It records their ids in the plan's results and returns the remaining parts.
	skipCommitted(ctx context.Context, p *plan, parts []part) []part
	// sequence returns the sequence that a head checks for the n-th write to its segment, or nil.
	sequence(p *plan, n int) *record.Sequence
	// finish ends an attempt that has begun, with its result or its error.
	finish(ctx context.Context, result Result, err error)
}

// newIdempotency returns the protocol that the attempt's request asks for.
func newIdempotency(a *attempt) idempotency {
	switch req := a.req.idempotency; {
	case req.ProducerID != "":
		return &producerSequence{a: a, id: req.ProducerID, number: req.Sequence}
	case req.IdempotencyKey != "":
		return &idempotencyKey{a: a, key: req.IdempotencyKey, bodyHash: req.BodyHash}
	default:
		return noIdempotency{a}
	}
}

// noIdempotency treats every attempt as a new request.
type noIdempotency struct{ a *attempt }

func (noIdempotency) mayBeRetry(context.Context) (bool, error) { return false, nil }

// begin keeps the fresh parameters, except for a forwarded request. That has dedup IDs, whose records are all the
// protocol that its two attempts need.
func (n noIdempotency) begin(_ context.Context, params planParams) (planParams, *Result, error) {
	if f := n.a.req.peer; f != nil && f.Dedup != nil {
		params.nonce, params.created, params.idempotent = f.Dedup.Nonce, f.Dedup.Created, true
	}
	return params, nil, nil
}

func (noIdempotency) pinConfig(context.Context, *plan) (*planParams, error) { return nil, nil }

func (n noIdempotency) putDelayed(ctx context.Context, p *plan) error {
	if err := n.a.admissionErr(); err != nil {
		return err
	}
	return delayedWriter{n.a, p}.putUntracked(ctx)
}

func (noIdempotency) skipCommitted(_ context.Context, _ *plan, parts []part) []part { return parts }

func (noIdempotency) sequence(*plan, int) *record.Sequence { return nil }

func (noIdempotency) finish(context.Context, Result, error) {}

// attemptRecord is the record through which the attempts of a request coordinate. There is one for each
// Idempotency-Key, and one for each producer that has needed it.
type attemptRecord struct {
	// current is the record as it was last read or written. It is nil before that.
	current *record.Attempt
	// version is the stored version, or 0 if no record is stored.
	version meta.Version
}

// write replaces the record by next, unless another attempt has changed it. The ops in with are part of the
// transaction.
func (r *attemptRecord) write(ctx context.Context, a *attempt, next *record.Attempt, with ...meta.Op) error {
	put := meta.Put{Record: next, If: meta.AtOrAbsent(r.version), Version: meta.NewVersion(a.IDs)}
	if err := meta.Commit(ctx, a.Meta, append([]meta.Op{put}, with...)...); err != nil {
		return err
	}
	r.current, r.version = next, put.Version
	return nil
}

// attemptToken returns the name of the attempt record for a key or producer id.
func attemptToken(prefix, name string) string {
	sum := sha256.Sum256([]byte(name))
	return prefix + hex.EncodeToString(sum[:])
}

// refSeq iterates over refs of a segment.
type refSeq = iter.Seq2[segment.Located, error]

// searchEarlierAttempts implements skipCommitted. An earlier attempt may have run before a split or merge. Its messages
// are then in segments that are sealed by now, and their successors know nothing of them. So this searches the
// ancestors of each target segment, back to the time since. Sealed heads do not change, so a process reads each of them
// once.
//
// candidates returns the refs of a segment that may be the request's, or nil if there are none. If a search fails, so do all
// messages for its target segment that were not found, because none of them may overtake another.
//
// The search comes before the final routing, so that the writes for the remaining parts do not depend on what was
// found.
func searchEarlierAttempts(
	ctx context.Context, a *attempt, p *plan, parts []part, since queue.Millis, candidates func(*record.Head) (refSeq, error),
) []part {
	var remaining []part
	for _, writes := range groupBySegment(route(a.topic, parts)) {
		target, missing := writes[0].segment, partsOf(writes)
		segments, err := ancestorsSince(ctx, a, target, since)
		if err == nil && !a.canAppend() {
			segments = append(segments, target) // no append will be sent, so the head cannot report a repeat
		}
		for _, seg := range segments {
			if missing, err = searchSegment(ctx, a, p, missing, seg.ID, candidates); err != nil || len(missing) == 0 {
				break
			}
		}
		if err != nil {
			p.fail(missing, a.preferAdmissionErr(err))
			continue
		}
		remaining = append(remaining, missing...)
	}
	return p.mergeAdjacent(remaining)
}

// ancestorsSince returns the other segments that have owned slots of seg at the given time or later.
func ancestorsSince(ctx context.Context, a *attempt, seg *record.Segment, since queue.Millis) ([]*record.Segment, error) {
	found := []*record.Segment{seg}
	seen := make(map[queue.SegmentID]bool)
	for i := 0; i < len(found); i++ {
		// Segments that a fork has inherited were written by the producers of the parent topic.
		if found[i].Created < since || a.topic.Inherits(found[i].Epoch-1) {
			continue
		}
		for _, id := range found[i].Predecessors {
			if seen[id] {
				continue
			}
			seen[id] = true
			predecessor, err := a.topic.Find(ctx, id)
			if err != nil {
				return nil, err
			}
			if predecessor != nil {
				found = append(found, predecessor)
			}
		}
	}
	return found[1:], nil
}

// searchSegment returns parts without the messages that are in the given segment.
func searchSegment(
	ctx context.Context, a *attempt, p *plan, parts []part, id queue.SegmentID, candidates func(*record.Head) (refSeq, error),
) ([]part, error) {
	head, err := a.Log.CachedHead(ctx, id)
	if err != nil {
		return parts, err
	}
	refs, err := candidates(head)
	if err != nil || refs == nil {
		return parts, err
	}
	for loc, err := range refs {
		if err != nil {
			return parts, err
		}
		var remaining []part
		for _, pt := range parts {
			remaining = append(remaining, matchCommitted(p, pt, id, loc)...)
		}
		if !slices.Equal(remaining, parts) {
			a.foundStored.Store(true)
		}
		parts = remaining
		if len(parts) == 0 {
			break
		}
	}
	return parts, nil
}

// matchCommitted records the ids of the messages of pt that loc covers, and returns what remains of pt.
func matchCommitted(p *plan, pt part, id queue.SegmentID, loc segment.Located) []part {
	first, end := int(loc.Ref.First), pt.first+pt.count
	lo, hi := max(pt.first, first), min(end, first+int(loc.Ref.Count))
	if pt.batch.ref.ID != loc.Ref.ID || lo >= hi {
		return []part{pt}
	}
	for i := lo; i < hi; i++ {
		messageID := queue.MessageID{Segment: id, Offset: loc.Offset + queue.Offset(i-first)}
		p.results[pt.batch.messages[i].pos].setAppended(messageID, loc.Ref.Created)
	}
	var remaining []part
	if pt.first < lo {
		remaining = append(remaining, part{pt.batch, pt.first, lo - pt.first})
	}
	if hi < end {
		remaining = append(remaining, part{pt.batch, hi, end - hi})
	}
	return remaining
}

func errSequenceReused(topic string) error {
	return &queue.Error{
		Op: "produce", Subject: topic, Kind: queue.KindConflict, Code: queue.CodeSequenceOutOfOrder,
		Field: "producer.sequence", Message: "the sequence was used for other messages before",
	}
}

func errConcurrentAttempt(topic string, cause error) error {
	return &queue.Error{
		Op: "produce", Subject: topic, Kind: queue.KindConflict, Code: queue.CodeConflict, Err: cause,
		Message: "another request with the same producer or Idempotency-Key is in progress",
	}
}

// errLostRace returns the error of a request whose write of own has found that another has changed the attempt record. If that one has
// another sequence, the producer's ID is shared, as by copies of a process. CodeSequenceOutOfOrder makes an SDK take a new one.
func errLostRace(topic string, own *record.Attempt, failed *meta.ConditionFailed) error {
	if failed.Current != nil {
		if other, ok := failed.Current.Record.(*record.Attempt); ok && other.Sequence != own.Sequence {
			return &queue.Error{
				Op: "produce", Subject: topic, Kind: queue.KindConflict, Code: queue.CodeSequenceOutOfOrder, Field: "producer.sequence",
				Limit: other.Sequence, Message: "the producer has sent another sequence at the same time",
			}
		}
	}
	return errConcurrentAttempt(topic, failed)
}
