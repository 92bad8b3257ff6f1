package engine

import (
	"slices"
	"sync"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// pathEvidence records the writes of a run, which show the path that its requests took.
type pathEvidence struct {
	topic queue.TopicID

	mu sync.Mutex // guards the fields below
	// claims has the write that created each claim, and finished the claim update that finished each message, if one did.
	claims   map[queue.ClaimID]*observedWrite
	finished map[queue.MessageID]*observedWrite
	// bySenders counts the appends and claims that a forwarding server wrote itself.
	appends, bySenders int
	// conflicts counts the claim updates that lost against another write.
	conflicts int
}

type observedWrite struct {
	appends, inLeaf bool
}

func newPathEvidence(topic queue.TopicID) *pathEvidence {
	return &pathEvidence{topic: topic, claims: make(map[queue.ClaimID]*observedWrite), finished: make(map[queue.MessageID]*observedWrite)}
}

func (e *pathEvidence) observe(w *meta.Write, bySender bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	write, forwardable := &observedWrite{}, false
	for op := range w.Ops() {
		if pointer, ok := op.(*record.ClaimUpdate); ok {
			op = *pointer
		}
		switch op := op.(type) {
		case record.Append:
			if w.Err == nil && op.Topic == e.topic {
				e.appends++
				write.appends, forwardable = true, true
			}
		case record.ClaimUpdate:
			if w.Err != nil {
				e.conflicts++
				continue
			}
			write.inLeaf = write.inLeaf || op.Leaf != ""
			for _, claim := range op.Add {
				if e.claims[claim.ID] == nil {
					e.claims[claim.ID], forwardable = write, true
				}
			}
			for _, done := range op.Done {
				for offset := done.Lo; offset < done.Hi; offset++ {
					e.finished[queue.MessageID{Segment: op.Segment, Offset: offset}] = write
				}
			}
		}
	}
	if bySender && forwardable {
		e.bySenders++
	}
}

// checkPathTaken fails unless the run has used the mechanisms of its path, and none that the path excludes.
func (r *pathRun) checkPathTaken() {
	e, p := r.evidence, &r.path
	var coalesced, acksWithClaims, handoffs, fromLeaves int
	served := make(map[*observedWrite]*seenResponse)
	for _, resp := range r.responses {
		for _, d := range resp.deliveries {
			write := e.claims[d.Claim]
			if write == nil {
				r.t.Fatalf("%v has a claim that was never written", resp)
			}
			coalesced += countIf(served[write] != nil && served[write] != resp)
			handoffs += countIf(write.appends)
			fromLeaves += countIf(write.inLeaf)
			served[write] = resp
		}
	}
	for _, m := range r.seen {
		last := m.deliveries[len(m.deliveries)-1]
		acksWithClaims += countIf(last.outcome == outcomeAck && served[e.finished[m.id]] != nil)
	}
	sharedAppends := -e.appends
	for _, send := range r.sends {
		var segments []queue.SegmentID
		for _, planned := range send.messages {
			if m := r.seen[planned.index]; m.sent == send && !slices.Contains(segments, m.id.Segment) {
				segments = append(segments, m.id.Segment)
			}
		}
		sharedAppends += len(segments)
	}

	want := func(mechanism string, count int, used bool) {
		if used != (count > 0) {
			r.t.Errorf("wrong path: %d %s", count, mechanism)
		}
	}
	if p.concurrent || !p.longPoll { // long polls that wake together may or may not be coalesced
		want("messages in coalesced claims", coalesced, p.concurrent && !p.lambda)
	}
	want("acks in the update of a claim", acksWithClaims, p.piggyback || p.commitInterval > 0)
	want("messages handed off", handoffs, p.longPoll && !r.subscription.HasRateLimit())
	want("appends saved by group commits", sharedAppends, p.concurrent && !p.lambda)
	want("appends and claims that were not forwarded", e.bySenders, false)
	if p.lambda {
		want("conflicts between processes", e.conflicts, true)
	}
	if !r.subscription.Fair && len(r.competing) > 0 && r.cursorBytes == smallCursorBytes {
		want("messages claimed from leaves", fromLeaves, true)
	}
}

func countIf(condition bool) int {
	if condition {
		return 1
	}
	return 0
}
