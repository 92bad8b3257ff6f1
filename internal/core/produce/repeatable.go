package produce

import (
	"slices"

	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file has the parts of a plan that differ with Deps.Repeatable.

// splitInRequestOrder divides the positions of records into those of one batch each. A batch is sorted by slot, so keeping the
// order of the request takes a new one wherever the slot decreases. Each costs a ref, which is why other servers do not.
func (p planner) splitInRequestOrder(records []batch.Record, positions []int) (batches [][]int) {
	if !p.Repeatable || p.req.batch != nil { // a client has already sorted its batch
		return [][]int{positions}
	}
	start := 0
	for i := 1; i <= len(positions); i++ {
		if i == len(positions) || records[positions[i]].Slot < records[positions[i-1]].Slot {
			batches, start = append(batches, positions[start:i]), i
		}
	}
	if p.req.conditional() && len(batches) > queue.MaxCommitRefs { // it must fit into one commit
		return [][]int{positions}
	}
	return batches
}

// slotOfContent returns a slot for the messages without a key that depends only on the first of them.
func slotOfContent(messages []Message) queue.Slot {
	if i := slices.IndexFunc(messages, func(m Message) bool { return len(m.Key) == 0 }); i >= 0 {
		return queue.SlotOf(messages[i].Body)
	}
	return 0
}

// mixesKeyless reports whether a batch has messages both with and without a key.
func mixesKeyless(index *batch.Index) bool {
	for _, e := range index.Entries() {
		if len(e.Key) > 0 {
			return anyKeyless(index)
		}
	}
	return false
}

// moveKeylessToFront gives the messages without a key of a client's batch the first slot of their segment. The client has
// drawn a random slot, which would decide their place among the others. They stay in its segment, on which it may rely.
func (p planner) moveKeylessToFront(messages []Message) {
	if len(p.topic.Open) == 0 {
		return
	}
	for i := range messages {
		if m := &messages[i]; len(m.Key) == 0 {
			m.slot = queue.Slot(p.topic.Route(m.slot).Range.Lo)
		}
	}
}

// exceedsOneCommit reports whether a segment's messages need more than one append, which a transaction cannot make.
func (a *attempt) exceedsOneCommit(p *plan) bool {
	return a.Repeatable && slices.ContainsFunc(route(a.topic, p.immediate), func(w segmentWrite) bool { return w.number > 0 })
}
