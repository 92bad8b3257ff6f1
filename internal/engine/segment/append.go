package segment

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Commit is what Append appends: all of its refs or none. One without refs is a fence (meta.Append).
type Commit struct {
	Segment *record.Segment
	Refs    []record.Ref
	// FenceEpoch is as in meta.Append.
	FenceEpoch uint64
	// At is the commit time; Deadline is as in meta.Append.
	At, Deadline queue.Millis
	// Producer makes the commit idempotent; nil for none.
	Producer *record.Sequence
	// Payload goes before the head update, in the same write where the driver can; nil for none.
	Payload *record.Payload
	// Buckets is as in meta.Append.
	Buckets [queue.LoadBuckets]uint32
	// Retry says that an earlier call may have appended the same refs (same ID and First): the segment is searched for
	// them before anything is written.
	Retry bool
}

// Committed is where a commit's messages are.
type Committed struct {
	// Offset is the first message's; the others follow.
	Offset queue.Offset
	// Count is the number of messages: the first commit's, if Repeated.
	Count int
	// Repeated: an earlier call has appended the refs.
	Repeated bool
	// At is the commit time that the messages have: the first commit's, if Repeated.
	At queue.Millis
	// Head is the head after the append; nil if Repeated or if the response was lost.
	Head *record.Head
	// Contended says that several attempts were throttled. It is also set if the commit failed.
	Contended bool
}

// maxTries bounds the attempts of one commit. Each has another reason (tail full, unknown outcome, ...); if they are not
// enough the segment is too busy.
const maxTries = 12

// Append commits refs to an open segment, at most once:
//
//   - The head refuses a ref that is in its tail, so the store client may retry by itself.
//   - After a lost response the segment is searched for the refs. If they are not there, the retry has SeenFrom, the next
//     offset at the time of the search: it is refused if a ref after that may have left the tail.
//   - The retry also leaves a marker among the head's producers, which fences the earlier request however late it arrives:
//     the retry's own refs may have left the tail by then.
//   - With a producer the sequence does all this. The head knows the latest producers; for others their record is read, and
//     SeenFrom ensures that it still holds.
//
// Errors: Sealed, Fenced and NotFound mean that the segment map is outdated, and nothing was appended; Conflict with
// CodeSequenceOutOfOrder that the producer's sequence is older than its last one; Throttled and Unavailable that nothing was
// appended; OutcomeUnknown that the refs may have been appended: the same commit with Again finds out.
func (l *Log) Append(ctx context.Context, c Commit) (Committed, error) {
	t := l.newTry(c)
	if c.Retry {
		if done, found, err := t.look(ctx, nil); err != nil || found {
			return done, err
		}
	} else {
		t.from = l.TailFirst(c.Segment.ID)
		if done, found, err := t.lookAhead(ctx); found || err != nil && !queue.Retryable(err) {
			return done, err
		}
	}
	var err error
	for n := range maxTries {
		var done Committed
		var again bool
		if done, again, err = t.once(ctx); !again {
			done.Contended = t.pressed()
			return done, queue.Unsure(err, t.unknown)
		}
		t.noteThrottled(err)
		if _, refused := meta.AsConditionFailed(err); !refused {
			// The store is busy or unavailable. After a refusal there is no need to wait.
			if serr := l.pause(ctx, n); serr != nil {
				break
			}
		}
	}
	failed := Committed{Contended: t.pressed()}
	if t.unknown {
		return failed, l.fail(c, queue.KindOutcomeUnknown, "the store did not say whether it appended", err)
	}
	if _, refused := meta.AsConditionFailed(err); !refused && err != nil {
		return failed, err
	}
	return failed, l.fail(c, queue.KindThrottled, "too much contention on the segment", err)
}

type try struct {
	log    *Log
	commit Commit
	op     record.Append
	// unknown: a request of ours may still take effect.
	unknown bool
	// throttled counts the throttled attempts.
	throttled int
	// from is an offset that had left the tail before our first request: our refs cannot be below it.
	from queue.Offset
}

func (l *Log) newTry(c Commit) *try {
	return &try{log: l, commit: c, op: record.Append{
		Segment: c.Segment.ID, Epoch: c.Segment.Epoch, FenceEpoch: c.FenceEpoch, Refs: c.Refs, At: c.At, Deadline: c.Deadline,
		Producer: c.Producer, Payload: c.Payload, Buckets: c.Buckets,
	}}
}

func (t *try) noteThrottled(err error) {
	if queue.Is(err, queue.KindThrottled) {
		t.throttled++
	}
}

// pressed reports whether the commit was throttled more than once. Once may be due to a single slow transaction on the head,
// against which more segments would not help.
func (t *try) pressed() bool { return t.throttled > 1 }

// once makes one attempt. again asks for another; then err says why.
func (t *try) once(ctx context.Context) (done Committed, again bool, err error) {
	res, err := t.log.meta.Apply(ctx, t.op)
	if err == nil {
		return t.appended(ctx, res), false, nil
	}
	if refused, ok := meta.AsConditionFailed(err); ok {
		return t.refused(ctx, refused)
	}
	switch queue.KindOf(err) {
	case queue.KindOutcomeUnknown:
		t.unknown = true
		done, found, lerr := t.look(ctx, nil)
		if lerr != nil {
			return Committed{}, false, t.notFoundOut(lerr)
		}
		if found {
			return done, false, nil
		}
		return Committed{}, true, err
	case queue.KindUnavailable, queue.KindThrottled:
		return Committed{}, true, err
	case queue.KindTooLarge:
		return t.makeRoom(ctx, err)
	default:
		return Committed{}, false, err
	}
}

// appended takes note of a successful attempt.
func (t *try) appended(ctx context.Context, res meta.Result) Committed {
	head, _ := res.Item.Record.(*record.Head)
	t.log.cache.noteTail(head)
	t.log.noteMoved(head)
	if t.rollIsOurs(head, res.Item.Size) {
		t.log.rollInBackground(ctx, head)
	}
	return Committed{Offset: res.Offset, Count: t.count(), At: t.op.At, Head: head}
}

// rollIsOurs reports whether this commit made the tail long enough to roll, so that only one writer rolls it. If that fails,
// the next one does when the tail is as long again. A head that is large because of large refs is rolled by every writer.
func (t *try) rollIsOurs(head *record.Head, size int) bool {
	n := len(head.Tail)
	return n/queue.RollRefs > (n-len(t.op.Refs))/queue.RollRefs || size >= queue.RollBytes
}

// rollFull rolls a full tail, and retries if the store is busy. Appending in the meantime would be refused, at the cost of a
// successful append, and use up the head's throughput, which the roll needs.
func (t *try) rollFull(ctx context.Context, head *record.Head) error {
	var err error
	for n := range maxTries {
		if n > 0 {
			if serr := t.log.pause(ctx, n-1); serr != nil {
				return err
			}
			// A read is cheaper than a roll that another writer has made already.
			now, rerr := t.log.Head(ctx, head.Segment)
			if rerr == nil && (now.TailFirst != head.TailFirst || now.Sealed) {
				return nil
			}
		}
		if err = t.log.Roll(ctx, head); err == nil || !queue.Retryable(err) {
			return err
		}
		t.noteThrottled(err)
	}
	return err
}

// makeRoom rolls a head whose record would get too large: refs may have keys and headers.
func (t *try) makeRoom(ctx context.Context, cause error) (Committed, bool, error) {
	head, err := t.log.Head(ctx, t.op.Segment)
	if err != nil {
		return Committed{}, false, err
	}
	if len(head.Tail) == 0 {
		return Committed{}, false, cause
	}
	if err := t.log.Roll(ctx, head); err != nil && !queue.Retryable(err) {
		return Committed{}, false, err
	}
	return Committed{}, true, &meta.ConditionFailed{Op: t.op.Name(), Key: t.op.Target(), Reason: meta.ReasonTailFull}
}

func (t *try) refused(ctx context.Context, r *meta.ConditionFailed) (done Committed, again bool, err error) {
	head := headIn(r)
	switch r.Reason {
	case meta.ReasonTailFull:
		if err := t.rollFull(ctx, head); err != nil {
			return Committed{}, queue.Retryable(err), err
		}
		return Committed{}, true, r
	case meta.ReasonDuplicate:
		done, found := t.inTail(head)
		if !found {
			return Committed{}, false, t.log.fail(t.commit, queue.KindCorrupt, "the tail holds a part of the commit", r)
		}
		return done, false, nil
	case meta.ReasonSequence:
		last, _ := head.Producers.Get(t.op.Producer.ID)
		done, err := t.repeated(last, r)
		return done, false, err
	case meta.ReasonLate, meta.ReasonUnseen, meta.ReasonProducerEvicted:
		// Late: earlier requests of ours are either fenced or applied. Search for the refs, and set a new deadline by
		// the head's time, because our clock may be behind.
		done, found, err := t.look(ctx, head)
		if err != nil || found {
			return done, queue.Retryable(err), err
		}
		// But not for ever: the bytes of a commit that never came are deleted. The time must also be over by our own
		// clock: the head may be ahead of it because the clock was set back, and then no commit would succeed until it
		// has caught up.
		last := t.commit.At.Add(queue.MaxCommitDelay)
		if r.Reason == meta.ReasonLate && head.LastAppend > last && t.log.clock.Millis() > last {
			kind := queue.KindUnavailable
			if t.unknown {
				kind = queue.KindOutcomeUnknown
			}
			return Committed{}, false, t.log.fail(t.commit, kind, "the commit comes too late", r)
		}
		t.op.Deadline = max(t.op.Deadline, head.LastAppend.Add(queue.CommitTimeout))
		return Committed{}, true, r
	case meta.ReasonMarkers:
		return Committed{}, false, t.log.fail(t.commit, queue.KindThrottled, "too many commits to this segment got no answer from the store", r)
	case meta.ReasonSealed, meta.ReasonEpoch, meta.ReasonFenceEpoch:
		// An earlier request of ours may have succeeded; after this error the caller appends to another segment.
		if done, found := t.inTail(head); found {
			return done, false, nil
		}
		if !t.unknown {
			return Committed{}, false, r
		}
		done, found, err := t.look(ctx, head)
		switch {
		case err != nil:
			return Committed{}, false, t.notFoundOut(err)
		case found:
			return done, false, nil
		}
		return Committed{}, false, r
	default:
		return Committed{}, false, r
	}
}

// repeated is the result for a sequence that is not new: the first commit's offsets, if it is the producer's last one.
func (t *try) repeated(last record.ProducerState, cause error) (Committed, error) {
	if last.Sequence != t.op.Producer.Number {
		return Committed{}, &queue.Error{
			Op: "append", Subject: string(t.op.Segment), Kind: queue.KindConflict, Code: queue.CodeSequenceOutOfOrder,
			Field: "producer.sequence", Limit: last.Sequence, Err: cause,
			Message: "the producer's sequence is older than its last one",
		}
	}
	return Committed{Offset: last.First, Count: int(last.Count), Repeated: !t.unknown, At: last.At}, nil
}

// look searches for the commit, and notes up to where it has searched. head is the segment's, as it was found just now; nil if
// it is to be read.
func (t *try) look(ctx context.Context, head *record.Head) (Committed, bool, error) {
	if head == nil {
		var err error
		if head, err = t.log.Head(ctx, t.op.Segment); err != nil {
			return Committed{}, false, err
		}
	}
	if done, found := t.inTail(head); found {
		return done, true, nil
	}
	if t.commit.Producer != nil {
		return t.lookUp(ctx, head)
	}
	want := &t.op.Refs[0]
	for loc, err := range t.log.since(ctx, head, t.from, t.commit.At) {
		if err != nil {
			return Committed{}, false, err
		}
		if loc.Ref.ID == want.ID && loc.Ref.First == want.First {
			return Committed{Offset: loc.Offset, Count: t.count(), Repeated: !t.unknown, At: loc.Ref.Created}, true, nil
		}
	}
	seen := head.Next
	t.op.SeenFrom = &seen
	t.op.Producer = &record.Sequence{ID: record.RetryMarker(want), Number: 1}
	return Committed{}, false, nil
}

// notFoundOut is the error if the search after a lost answer failed.
func (t *try) notFoundOut(err error) error {
	if queue.CodeOf(err) == queue.CodeSequenceOutOfOrder {
		return err
	}
	return t.log.fail(t.commit, queue.KindOutcomeUnknown, "reading after a lost answer", err)
}

// inTail looks the commit up in a head's tail. Its refs are appended together, so the first one's place is the
// commit's. A fence has none: the head remembers its sequence.
func (t *try) inTail(head *record.Head) (Committed, bool) {
	if len(t.op.Refs) == 0 {
		return Committed{}, false
	}
	off, ref, found := head.Find(t.op.Refs[0].ID, t.op.Refs[0].First)
	if !found {
		return Committed{}, false
	}
	return Committed{Offset: off, Count: t.count(), Repeated: !t.unknown, At: ref.Created}, true
}

func (t *try) count() int { return int(record.CountOf(t.op.Refs)) }

func (l *Log) fail(c Commit, kind queue.Kind, message string, cause error) error {
	return &queue.Error{Op: "append", Subject: string(c.Segment.ID), Kind: kind, Message: message, Err: cause}
}

func headIn(r *meta.ConditionFailed) *record.Head {
	if r.Current == nil {
		return &record.Head{}
	}
	h, ok := r.Current.Record.(*record.Head)
	if !ok {
		return &record.Head{}
	}
	return h
}

// pause waits before attempt n+1.
func (l *Log) pause(ctx context.Context, n int) error {
	return queue.Backoff{First: 5 * time.Millisecond, Last: 200 * time.Millisecond}.Wait(ctx, n, l.ids.Jitter)
}
