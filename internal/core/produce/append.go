package produce

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/longpoll"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxParallel bounds the concurrent head updates, or batched reads, of one request.
	maxParallel = 16
	// rollTimeout bounds how long a request waits for rolls that earlier requests of the process have started. If a
	// roll takes longer, the store throttles the append until the roll is over.
	rollTimeout = 250 * time.Millisecond
)

// appender appends the parts of a plan to segments. Their bodies must be stored already, or be in payload.
type appender struct {
	*attempt
	plan *plan
	idem idempotency
	// payload is written together with the append. It is nil if the bodies are stored already.
	payload *record.Payload
	// firstAttempt is passed on as segment.Commit.FirstAttempt.
	firstAttempt segment.ApplyFunc
}

// append appends parts and records each message's id or error in the plan's results. Parts whose segment was split,
// merged or sealed in the meantime are routed again.
func (a appender) append(ctx context.Context, parts []part) {
	if a.req.conditional() {
		if err := a.appendConditional(ctx, parts); err != nil {
			a.plan.fail(parts, err)
		}
		return
	}
	for range maxReroutes {
		// Both steps are repeated with each new map, which may show a new ancestor to search, a seal or a fence. The
		// search comes first, so that a retry gets the IDs of its stored messages even from a topic that is sealed by
		// now.
		pending := a.idem.skipCommitted(ctx, a.plan, parts)
		if err := a.admissionErr(); err != nil {
			a.plan.fail(pending, err)
			return
		}
		var misrouted []part
		if writes := route(a.topic, pending); len(writes) == 1 {
			single := a
			single.firstAttempt = a.Handoff
			misrouted = single.appendToSegment(ctx, writes)
		} else {
			misrouted = a.appendInParallel(ctx, writes)
		}
		if len(misrouted) == 0 {
			return
		}

		misrouted = a.plan.mergeAdjacent(misrouted)
		if a.plan.idempotent && a.plan.anyFailed(parts) {
			a.plan.fail(misrouted, errOtherPartFailed(a.topic.Name))
			return
		}
		if err := a.refreshTopic(ctx); err != nil {
			a.plan.fail(misrouted, err)
			return
		}
		parts = misrouted
	}
	a.plan.fail(parts, errTooManyReroutes(a.topic.Name))
}

// appendToSegment makes the writes to one segment in order, and stops at the first that fails. The later writes share its
// result, because a retry would store the failed messages behind theirs. That includes an unknown outcome, so that a caller
// which retries by the kind of error treats them all alike. If the segment map was stale, it returns the unwritten parts.
func (a appender) appendToSegment(ctx context.Context, writes []segmentWrite) (misrouted []part) {
	for i, w := range writes {
		switch err := a.updateHead(ctx, w); {
		case isStaleMap(err):
			return partsOf(writes[i:])
		case err != nil:
			a.plan.fail(partsOf(writes[i:]), err)
			return nil
		}
	}
	return nil
}

// updateHead makes one head update, which commits its messages, and records their IDs.
func (a appender) updateHead(ctx context.Context, w segmentWrite) error {
	commit := a.newCommit(w, a.idem.sequence(a.plan, w.number))
	done, err := a.Log.Append(ctx, commit)
	a.Catalog.ObserveCommit(ctx, a.topic, done.Head)

	if producer, ok := a.idem.(*producerSequence); ok && err == nil && done.Count == 0 {
		// The head has the sequence without any messages: that is a sequence barrier.
		if a.plan.barrierOnly {
			return nil
		}
		done, err = producer.appendPastBarrier(ctx, a.plan, commit, w.number)
	}
	if err != nil {
		return err
	}
	if done.Count != countMessages(w.parts) {
		// A head remembers how many messages a sequence had, but not their content. So only a different count reveals
		// that the request is not a retry.
		return errSequenceReused(a.topic.Name)
	}
	a.recordAppended(w, done)
	return nil
}

// appendInParallel calls appendToSegment for several segments at once, and returns the misrouted parts.
// The results need no lock, because each message belongs to one write.
func (a appender) appendInParallel(ctx context.Context, writes []segmentWrite) []part {
	ctx, flush := longpoll.DeferSignals(ctx)
	defer flush()
	bySegment := groupBySegment(writes)
	misrouted := make([][]part, len(bySegment))
	parallel.ForAtMost(maxParallel, len(bySegment), func(i int) { misrouted[i] = a.appendToSegment(ctx, bySegment[i]) })
	return slices.Concat(misrouted...)
}

// newCommit returns the commit for w. producer may be nil.
func (a appender) newCommit(w segmentWrite, producer *record.Sequence) segment.Commit {
	commit := segment.Commit{
		Segment: w.segment, FenceEpoch: a.topic.Topic.FenceEpoch, At: a.plan.created, Deadline: a.deadline,
		Payload: a.payload, Producer: producer, Retry: a.plan.resumed, FirstAttempt: a.firstAttempt,
	}
	if a.TuneForDynamoDB {
		commit.Busy = a.Catalog.Policy(a.topic).Busy
		commit.OnHot = a.onHot
	}
	for _, p := range w.parts {
		if !a.plan.barrierOnly {
			commit.Refs = append(commit.Refs, p.ref())
		}
		for _, m := range p.messages() {
			commit.Buckets[w.segment.Range.LoadBucket(m.slot)]++
		}
	}
	return commit
}

func (a *attempt) onHot(ctx context.Context, cause error) { a.spreadLoad(ctx, a.topic, cause) }

// recordAppended records the ids of the messages of w in the plan's results.
func (a appender) recordAppended(w segmentWrite, done segment.Committed) {
	if !done.Repeated {
		a.countProduced(w.parts)
	}
	id := queue.MessageID{Segment: w.segment.ID, Offset: done.Offset}
	for _, p := range w.parts {
		for _, m := range p.messages() {
			a.plan.results[m.pos].setAppended(id, done.At)
			id.Offset++
		}
	}
}

// isStaleMap reports whether an append has failed because the topic's map has changed.
func isStaleMap(err error) bool {
	return queue.Is(err, queue.KindSealed) || queue.Is(err, queue.KindFenced) || queue.Is(err, queue.KindNotFound)
}

// errOtherPartFailed is the error for the misrouted messages of an idempotent request of which others have failed. A
// retry may send both to one segment in one append, and that append must find either all of its messages there or none.
func errOtherPartFailed(topic string) error {
	return &queue.Error{
		Op: "produce", Subject: topic, Kind: queue.KindUnavailable,
		Message: "another part of the request failed while the topic's segments were changing",
	}
}

func errTooManyReroutes(topic string) error {
	return &queue.Error{
		Op: "produce", Subject: topic, Kind: queue.KindThrottled, Message: "the topic's segments change faster than the request can follow",
	}
}

// segmentWrite is the set of parts that one head update appends to one segment.
type segmentWrite struct {
	segment *record.Segment
	parts   []part
	// number counts the writes to the same segment from 0. There are several if the refs do not fit into one update.
	number int
	// refBytes is the length of the keys and headers in the refs.
	refBytes int
}

// fits reports whether the write has capacity for another ref with n bytes of key and headers.
func (w *segmentWrite) fits(n int) bool {
	return len(w.parts) < queue.MaxCommitRefs && (len(w.parts) == 0 || w.refBytes+n <= queue.MaxCommitRefBytes)
}

// route assigns parts to the segments that own their slots, cutting them where necessary. The writes are sorted by slot
// range.
func route(topic *catalog.Map, parts []part) []segmentWrite {
	var writes []segmentWrite
	latest := make(map[queue.SegmentID]int) // the index of each segment's last write
	add := func(seg *record.Segment, p part) {
		refBytes := len(p.batch.ref.Key) + len(p.batch.ref.Headers)
		if i, ok := latest[seg.ID]; !ok || !writes[i].fits(refBytes) {
			next := segmentWrite{segment: seg}
			if ok {
				next.number = writes[i].number + 1
			}
			latest[seg.ID] = len(writes)
			writes = append(writes, next)
		}
		w := &writes[latest[seg.ID]]
		w.parts = append(w.parts, p)
		w.refBytes += refBytes
	}
	for _, p := range parts {
		messages := p.messages()
		for i := 0; i < len(messages); {
			seg := topic.Route(messages[i].slot)
			j := i + 1
			for j < len(messages) && seg.Range.Contains(messages[j].slot) {
				j++
			}
			add(seg, part{p.batch, p.first + i, j - i})
			i = j
		}
	}
	slices.SortStableFunc(writes, func(a, b segmentWrite) int { return cmp.Compare(a.segment.Range.Lo, b.segment.Range.Lo) })
	return writes
}

// groupBySegment groups sorted writes by segment. The writes of one segment must be made in order, to keep the order of
// each key's messages.
func groupBySegment(writes []segmentWrite) [][]segmentWrite {
	var groups [][]segmentWrite
	for _, w := range writes {
		if n := len(groups); n > 0 && groups[n-1][0].segment.ID == w.segment.ID {
			groups[n-1] = append(groups[n-1], w)
			continue
		}
		groups = append(groups, []segmentWrite{w})
	}
	return groups
}

func partsOf(writes []segmentWrite) (parts []part) {
	for _, w := range writes {
		parts = append(parts, w.parts...)
	}
	return parts
}

// runningRolls returns the background rolls of the segments that parts go to (see segment.Deps.Background).
func runningRolls(a *attempt, parts []part) []<-chan struct{} {
	if !a.Log.AnyRolling() {
		return nil
	}
	var rolls []<-chan struct{}
	for _, w := range route(a.topic, parts) {
		if done := a.Log.Rolling(w.segment.ID); done != nil && !slices.Contains(rolls, done) {
			rolls = append(rolls, done)
		}
	}
	return rolls
}

// awaitRolls waits until the rolls have ended, but no longer than rollTimeout.
func awaitRolls(ctx context.Context, rolls []<-chan struct{}) {
	if len(rolls) == 0 {
		return
	}
	timeout := time.NewTimer(rollTimeout)
	defer timeout.Stop()
	for _, done := range rolls {
		select {
		case <-done:
		case <-timeout.C:
			return
		case <-ctx.Done():
			return
		}
	}
}
