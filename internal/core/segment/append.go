package segment

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Commit is the unit that Append appends: all of its refs or none. A commit without refs sets a sequence barrier (see
// record.Append).
type Commit struct {
	Segment *record.Segment
	Refs    []record.Ref
	// FenceEpoch is the writer's fence epoch. A head with a higher one rejects the commit.
	FenceEpoch uint64
	// At is the commit time. A head that has seen an append later than Deadline rejects the attempt.
	At, Deadline queue.Millis
	// Producer makes the commit idempotent. It may be nil.
	Producer *record.Sequence
	// Members are the idempotent producers of a group commit. The IDs of its refs must be new, and Producer must be nil.
	Members []record.Member
	// Payload is written before the head update, in the same write if the driver can. It may be nil.
	Payload *record.Payload
	// Buckets counts the messages in each load bucket of the segment's slot range.
	Buckets [queue.LoadBuckets]uint32
	// Retry says that an earlier call may have appended the same refs (same ID and First). The segment is searched for
	// them before anything is written.
	Retry bool
	// OnHot, unless nil, receives a meta.HotPartition when an attempt is throttled by one, or is about to be.
	OnHot func(context.Context, error)
	// FirstAttempt, unless nil, replaces the store's Apply in the first attempt, so that other ops can share the write.
	FirstAttempt ApplyFunc
	// Busy, unless nil, reports whether the segment has too much load for an early roll (see Deps.TuneForDynamoDB).
	Busy func(*record.Head) bool
}

// Op returns the head update that makes the commit.
func (c Commit) Op() record.Append {
	return record.Append{
		Topic: c.Segment.Topic, Segment: c.Segment.ID, Epoch: c.Segment.Epoch, FenceEpoch: c.FenceEpoch,
		Refs: c.Refs, At: c.At, Deadline: c.Deadline, Producer: c.Producer, Members: c.Members, Payload: c.Payload, Buckets: c.Buckets,
	}
}

// ApplyFunc writes an append to a topic. Its results mean the same as those of meta.Store.Apply.
type ApplyFunc func(ctx context.Context, topic queue.TopicID, op record.Append) (meta.Result, error)

// Committed says where the messages of a commit are.
type Committed struct {
	// Offset is the offset of the first message. The others follow.
	Offset queue.Offset
	// Count is the number of messages. If Repeated is set, it is that of the original commit.
	Count int
	// Repeated says that an earlier call has appended the refs.
	Repeated bool
	// At is the commit time of the messages. If Repeated is set, it is that of the original commit.
	At queue.Millis
	// Head is the head after the append. It is nil if Repeated is set or the store's response was lost.
	Head *record.Head
	// RepeatedMembers are the IDs of the members whose sequences are not new. If there are any, nothing was appended.
	RepeatedMembers []string
}

// maxAttempts bounds the attempts of one commit. Each retry has a cause of its own, such as a full tail or an unknown
// outcome. If the attempts are exhausted, the segment is too busy.
const maxAttempts = 12

// Append commits refs to an open segment, at most once:
//
//   - The head rejects a ref that is already in its tail, so a driver may resend the write.
//   - After a lost response, Append searches the segment for the refs. If they are not there, the retry carries
//     SeenFrom, the next offset at the time of the search. The head rejects the retry if a ref after that may have left
//     the tail.
//   - The retry also leaves a marker among the head's producers. The marker blocks the earlier write however late that
//     arrives, even if the retry's own refs have left the tail by then.
//   - With a producer, the sequence does all of this. The head knows the latest producers. For any other, Append reads
//     the producer's record, and SeenFrom ensures that the record is still current.
//
// Errors:
//   - Sealed, Fenced, NotFound: the segment map is stale, and nothing was appended.
//   - Conflict with CodeSequenceOutOfOrder: the producer's sequence is older than its last one.
//   - Throttled, Unavailable: nothing was appended. Throttling is retried only to resolve an unknown outcome.
//   - OutcomeUnknown: the refs may have been appended. The same commit with Retry set finds out.
func (l *Log) Append(ctx context.Context, commit Commit) (Committed, error) {
	barrier := l.meta.Barrier()
	call := l.newAppendCall(commit)
	done, ended, err := call.begin(ctx)
	if !ended {
		done, err = call.run(ctx)
	}
	return awaitDurable(ctx, barrier, done, err)
}

// awaitDurable returns the result of a commit once it is safe to report.
func awaitDurable(ctx context.Context, barrier meta.Barrier, done Committed, err error) (Committed, error) {
	// Without a Head, the commit was found and not written, perhaps by a read that a failover could still undo.
	if err == nil && done.Head == nil && len(done.RepeatedMembers) == 0 {
		if err := barrier.Wait(ctx); err != nil {
			return Committed{}, err
		}
	}
	return done, err
}

// begin prepares the first attempt. If ended is true, there must be none, and the other results are those of the commit.
func (c *appendCall) begin(ctx context.Context) (_ Committed, ended bool, _ error) {
	if c.commit.Retry {
		// The refs of the earlier call may have left the tail, where the head would not notice them. They may also be
		// below any offset that this process has seen, so c.from stays 0.
		done, found, err := c.findCommit(ctx, nil)
		return done, found || err != nil, err
	}
	c.from = c.log.TailFirst(c.commit.Segment.ID)
	// The check only saves a rejected append, so a transient failure of it is ignored.
	done, found, err := c.checkEvicted(ctx)
	return done, found || err != nil && !queue.Retryable(err), err
}

// run makes attempts until the commit is written or found, or has failed.
func (c *appendCall) run(ctx context.Context) (Committed, error) {
	l, commit := c.log, c.commit
	var err error
	retry := l.newRetry(maxAttempts)
	retry.WaitAfterLast = true
	for range retry.Attempts(ctx) {
		var done Committed
		var again bool
		done, again, err = c.attempt(ctx)
		if _, hot := meta.AsHotPartition(err); hot && commit.OnHot != nil {
			commit.OnHot(ctx, err)
		}
		isBarrier := len(commit.Refs) == 0 // it resolves the outcome of another commit
		if !again || endsCommit(err, c.unknown || isBarrier) {
			return done, queue.Unsure(err, c.unknown)
		}
		if _, rejected := meta.AsConditionFailed(err); rejected {
			retry.SkipWait() // the backoff is for a store that is busy or unavailable
		}
	}
	if c.unknown {
		return Committed{}, l.appendError(commit, queue.KindOutcomeUnknown, "the store did not confirm the append", err)
	}
	if _, rejected := meta.AsConditionFailed(err); !rejected && err != nil {
		return Committed{}, err
	}
	return Committed{}, l.appendError(commit, queue.KindThrottled, "too much contention on the segment", err)
}

// appendCall is the state of one commit across its attempts.
type appendCall struct {
	log    *Log
	commit Commit
	// op is what the next attempt sends. A search adds conditions to it, and may make a retry marker its Producer, so only
	// commit.Producer tells whether the caller has one.
	op record.Append
	// unknown says that an earlier attempt may have taken effect, or still may. Refs that are found after that count as
	// this call's own, and not as Repeated.
	unknown bool
	// from is an offset that had left the tail before the first attempt, so the refs cannot be below it.
	from queue.Offset
}

func (l *Log) newAppendCall(c Commit) *appendCall {
	return &appendCall{log: l, commit: c, op: c.Op()}
}

// attempt makes one attempt. If retry is true, another one should follow, and err is the reason.
func (c *appendCall) attempt(ctx context.Context) (done Committed, retry bool, err error) {
	began := c.log.clock()
	res, err := c.apply(ctx)
	if err == nil {
		return c.onSuccess(ctx, res, c.log.clock().Sub(began)), false, nil
	}
	if rejected, ok := meta.AsConditionFailed(c.checkSealedIfThrottled(ctx, err)); ok {
		return c.onConditionFailed(ctx, rejected)
	}
	switch queue.KindOf(err) {
	case queue.KindOutcomeUnknown:
		c.unknown = true
		done, found, searchErr := c.findCommit(ctx, nil)
		if searchErr != nil {
			// Only a completed search gives the op the conditions that keep a retry from appending twice.
			return Committed{}, false, c.searchFailed(searchErr)
		}
		if found {
			return done, false, nil
		}
		return Committed{}, true, err
	case queue.KindUnavailable, queue.KindThrottled:
		return Committed{}, true, err
	case queue.KindTooLarge:
		return c.rollLargeHead(ctx, err)
	default:
		return Committed{}, false, err
	}
}

func (c *appendCall) apply(ctx context.Context) (meta.Result, error) {
	if first := c.commit.FirstAttempt; first != nil {
		c.commit.FirstAttempt = nil
		return first(ctx, c.commit.Segment.Topic, c.op)
	}
	return c.log.meta.Apply(ctx, c.op)
}

// onSuccess updates the caches after a successful attempt, and starts a roll if one is due.
func (c *appendCall) onSuccess(ctx context.Context, res meta.Result, took time.Duration) Committed {
	head, _ := res.Item.Record.(*record.Head)
	c.log.NoteHead(head)
	if c.log.isChurning(head) {
		c.log.churningTopics.Add(c.commit.Segment.Topic, c.log.clock.Millis())
	}
	if c.shouldRoll(head, res.Item.Size) || c.log.earlyRollPays(&c.op, head, res) && (c.commit.Busy == nil || !c.commit.Busy(head)) {
		c.log.rollInBackground(ctx, head)
	}
	c.checkWriteRate(ctx, head, res.Item.Size, took)
	return Committed{Offset: res.Offset, Count: c.count(), At: c.op.At, Head: head}
}

// shouldRoll reports whether this commit made the tail long enough to roll, so that only one writer rolls it. If that
// roll fails, the next is due when the tail has grown by the same length again. A head that is large in bytes is rolled
// by every writer. A group commit adds many producers with one ref, so it also rolls to keep capacity for retry markers.
func (c *appendCall) shouldRoll(head *record.Head, size int) bool {
	n := len(head.Tail)
	crowded := len(c.op.Members) > 0 && len(head.Producers) > queue.MaxHeadProducers/2
	crossedMultiple := n/queue.RollRefs > (n-len(c.op.Refs))/queue.RollRefs
	return crossedMultiple || size >= queue.RollBytes || crowded
}

// rollFullTail rolls a full tail, and retries if the store is busy. Retrying the append instead would fail, cost as
// much as a successful append, and use up the head's throughput that the roll needs.
func (c *appendCall) rollFullTail(ctx context.Context, head *record.Head) error {
	var err error
	retry := c.log.newRetry(maxAttempts)
	for n := range retry.Attempts(ctx) {
		if n > 0 {
			// Reading is cheaper than repeating a roll that another writer has made.
			latest, readErr := c.log.Head(ctx, head.Segment)
			if readErr == nil && (latest.TailFirst != head.TailFirst || latest.Sealed) {
				return nil
			}
		}
		if err = c.log.Roll(ctx, head); err == nil || !queue.Retryable(err) {
			return err
		}
		if _, hot := meta.AsHotPartition(err); hot {
			break
		}
	}
	return err
}

// rollLargeHead rolls a head whose record would become too large, which refs with keys and headers can cause.
func (c *appendCall) rollLargeHead(ctx context.Context, cause error) (Committed, bool, error) {
	head, err := c.log.Head(ctx, c.op.Segment)
	if err != nil {
		return Committed{}, false, err
	}
	if len(head.Tail) == 0 {
		return Committed{}, false, cause // a roll would free nothing
	}
	if err := c.log.makeRoom(ctx, head); err != nil {
		return Committed{}, false, err
	}
	// Reported as a full tail, the attempt is repeated without a wait. If the attempts run out, the caller gets
	// Throttled, and not a TooLarge that would blame its messages.
	return Committed{}, true, &meta.ConditionFailed{Op: c.op.Name(), Key: c.op.Target(), Reason: meta.ReasonTailFull}
}

// onConditionFailed decides how to continue after the head has rejected an attempt. Its results are those of attempt.
func (c *appendCall) onConditionFailed(ctx context.Context, r *meta.ConditionFailed) (done Committed, retry bool, err error) {
	head := headIn(r)
	switch r.Reason {
	case meta.ReasonTailFull:
		if err := c.rollFullTail(ctx, head); err != nil {
			return Committed{}, queue.Retryable(err), err
		}
		return Committed{}, true, r
	case meta.ReasonDuplicate:
		done, found := c.findInTail(head)
		if !found {
			return Committed{}, false, c.log.appendError(c.commit, queue.KindCorrupt, "the tail holds a part of the commit", r)
		}
		return done, false, nil
	case meta.ReasonSequence:
		last, _ := head.Producers.Get(c.op.Producer.ID)
		done, err := c.repeated(last, r)
		return done, false, err
	case meta.ReasonLate, meta.ReasonUnseen, meta.ReasonProducerEvicted, meta.ReasonMemberSequence:
		// With ReasonLate, the earlier attempts have either been applied or can no longer be. Search for the refs, and
		// derive a new deadline from the head's time, because the local clock may be behind.
		done, found, err := c.findCommit(ctx, head)
		if err != nil || found {
			return done, queue.Retryable(err), err
		}
		// The deadline cannot be extended indefinitely, because the bytes of a commit that never arrived are deleted.
		// The limit must have passed by the local clock too. The head may be ahead because the clock was set back, and
		// then no commit would succeed until the clock had caught up.
		last := c.commit.At.Add(queue.MaxCommitDelay)
		if r.Reason == meta.ReasonLate && head.LastAppend > last && c.log.clock.Millis() > last {
			kind := queue.KindUnavailable
			if c.unknown {
				kind = queue.KindOutcomeUnknown
			}
			return Committed{}, false, c.log.appendError(c.commit, kind, "the commit arrived too late", r)
		}
		c.op.Deadline = max(c.op.Deadline, head.LastAppend.Add(queue.CommitTimeout))
		return Committed{}, true, r
	case meta.ReasonMarkers:
		const message = "too many commits to this segment got no response from the store"
		return Committed{}, false, c.log.appendError(c.commit, queue.KindThrottled, message, r)
	case meta.ReasonSealed, meta.ReasonEpoch, meta.ReasonFenceEpoch:
		// The caller appends to another segment after this error, so make sure that no earlier attempt has succeeded.
		if done, found := c.findInTail(head); found {
			return done, false, nil
		}
		if !c.unknown {
			return Committed{}, false, r
		}
		done, found, err := c.findCommit(ctx, head)
		switch {
		case err != nil:
			return Committed{}, false, c.searchFailed(err)
		case found:
			return done, false, nil
		}
		// The outcome is known again: a lost write that arrives now is rejected for the same reason.
		return Committed{}, false, r
	default:
		return Committed{}, false, r
	}
}

// repeated returns the result for a sequence that is not new. If it is the producer's last one, that is the original
// commit's position.
func (c *appendCall) repeated(last record.ProducerState, cause error) (Committed, error) {
	if last.Sequence != c.op.Producer.Number && c.unknown && len(c.op.Refs) > 0 {
		// A caller takes CodeSequenceOutOfOrder to mean that nothing was stored, and may send the messages again under another ID.
		const message = "the store did not confirm the append, and the producer has used a later sequence since"
		return Committed{}, c.log.appendError(c.commit, queue.KindOutcomeUnknown, message, nil)
	}
	if last.Sequence != c.op.Producer.Number {
		return Committed{}, &queue.Error{
			Op: "append", Subject: string(c.op.Segment), Kind: queue.KindConflict, Code: queue.CodeSequenceOutOfOrder,
			Field: "producer.sequence", Limit: last.Sequence, Err: cause,
			Message: "the producer's sequence is older than its last one",
		}
	}
	return Committed{Offset: last.First, Count: int(last.Count), Repeated: !c.unknown, At: last.At}, nil
}

// findCommit searches the segment for the commit. If it is not there, the op is made conditional on the state that was
// searched. head is the current head, or nil to read it.
//
// It also returns true if a member's sequence is not new. That ends the call as well, with Committed.RepeatedMembers.
func (c *appendCall) findCommit(ctx context.Context, head *record.Head) (Committed, bool, error) {
	if head == nil {
		var err error
		if head, err = c.log.Head(ctx, c.op.Segment); err != nil {
			return Committed{}, false, err
		}
	}
	if done, found := c.findInTail(head); found {
		return done, true, nil
	}
	if c.commit.Producer != nil {
		return c.findSequence(ctx, head)
	}
	if len(c.op.Members) > 0 && !c.unknown {
		return c.checkMembers(ctx, head) // the refs are new, and no attempt has taken effect
	}
	want := &c.op.Refs[0]
	for loc, err := range c.log.appended(ctx, head, c.from, c.commit.At) {
		if err != nil {
			return Committed{}, false, err
		}
		if loc.Ref.ID == want.ID && loc.Ref.First == want.First {
			return Committed{Offset: loc.Offset, Count: c.count(), Repeated: !c.unknown, At: loc.Ref.Created}, true, nil
		}
	}
	if done, repeated, err := c.checkMembers(ctx, head); repeated || err != nil {
		return done, repeated, err
	}
	// The refs are not there, but the lost write can still arrive at any time:
	//   - Before the retry, and its refs are still in the tail: the retry fails with ReasonDuplicate.
	//   - Before the retry, and its refs have been rolled: SeenFrom fails the retry with ReasonUnseen, and a new search
	//     finds them.
	//   - After the retry: the marker fails the lost write with ReasonLate.
	seen := head.Next
	c.op.SeenFrom = &seen
	c.op.Producer = &record.Sequence{ID: record.RetryMarker(want), Number: 1}
	return Committed{}, false, nil
}

// searchFailed returns the error for a search that failed after a lost response.
func (c *appendCall) searchFailed(err error) error {
	if queue.CodeOf(err) == queue.CodeSequenceOutOfOrder || queue.Is(err, queue.KindOutcomeUnknown) {
		return err
	}
	return c.log.appendError(c.commit, queue.KindOutcomeUnknown, "the store did not confirm the write, and could not be read to find out whether it took effect", err)
}

// findInTail searches for the commit in a head's tail. The refs are appended together, so the first one's offset is the
// commit's. A barrier has no refs and is recognized by its sequence instead.
func (c *appendCall) findInTail(head *record.Head) (Committed, bool) {
	if len(c.op.Refs) == 0 {
		return Committed{}, false
	}
	off, ref, found := head.Find(c.op.Refs[0].ID, c.op.Refs[0].First)
	if !found {
		return Committed{}, false
	}
	return Committed{Offset: off, Count: c.count(), Repeated: !c.unknown, At: ref.Created}, true
}

func (c *appendCall) count() int { return int(record.CountOf(c.op.Refs)) }

func (l *Log) appendError(c Commit, kind queue.Kind, message string, cause error) error {
	return &queue.Error{Op: "append", Subject: string(c.Segment.ID), Kind: kind, Message: message, Err: cause}
}

// headIn returns the head that rejected an op, or an empty one if the segment has none.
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

func (l *Log) newRetry(limit int) backoff.Retry {
	return backoff.Retry{Limit: limit, Delay: backoff.Contention, Jitter: l.ids.Jitter}
}
