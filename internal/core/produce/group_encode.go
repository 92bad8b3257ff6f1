package produce

import (
	"encoding/binary"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// group is the requests of one group commit, encoded as one object. The object begins with the merged batch, which has
// the messages of most members. The batches of the other members follow unchanged.
type group struct {
	*attempt
	members []*member
	// plan describes the object. The pos of each of its messages is an index into origins, and it has no results.
	plan    *plan
	origins []origin
}

// origin says where a message of a group comes from.
type origin struct {
	member *member
	// index is the message's position in the member's batch.
	index int
	// returned is set if the group did not append the message, so that the member must.
	returned bool
}

// result returns the message's entry in the results of its request.
func (o *origin) result() *messageResult {
	return &o.member.plan.results[o.member.messages()[o.index].pos]
}

// mergedBatch is the number of the merged batch in the IDs of a group's refs. The other batches count from 1.
const mergedBatch = 0

// encodeGroup builds the object of a group. All of its messages get the current time as their commit time.
func encodeGroup(members []*member) (*group, error) {
	first := members[0]
	now := first.Clock.Millis()
	g := &group{
		attempt: &attempt{Service: first.Service, topic: first.topic, deadline: now.Add(queue.CommitTimeout)},
		members: members,
		plan:    &plan{planParams: planParams{nonce: first.IDs.Nonce(), created: now, times: first.plan.times}},
	}
	bytes, messages := 0, 0
	for _, m := range members {
		bytes, messages = bytes+len(m.plan.object), messages+len(m.messages())
	}
	g.plan.object, g.origins = make([]byte, 0, bytes), make([]origin, 0, messages)

	if err := g.addMergedBatch(); err != nil {
		return nil, err
	}
	number := mergedBatch
	for _, m := range members {
		if !m.ownBatch {
			continue
		}
		messages := make([]plannedMessage, len(m.messages()))
		for i := range messages {
			messages[i] = g.adopt(m, i)
		}
		start := len(g.plan.object)
		g.plan.object = append(g.plan.object, m.plan.object...)
		number++
		if err := g.addBatch(number, start, messages); err != nil {
			return nil, err
		}
	}
	return g, nil
}

// addMergedBatch encodes the messages of all members that need no batch of their own. The encoder's sort by slot is
// stable, so the messages of a key keep the order in which they arrived.
func (g *group) addMergedBatch() error {
	enc := batch.NewEncoder(batch.Options{})
	enc.Grow(cap(g.origins))
	added := make([]plannedMessage, 0, cap(g.origins))
	keylessSlot := g.keylessSlot()
	var reader batch.Reader
	var rec batch.Record
	for _, m := range g.members {
		if m.ownBatch {
			continue
		}
		if err := reader.Reset(m.plan.object); err != nil {
			return err
		}
		// Messages without a key share one slot, and so one head update, unless a retry must find them in the same slot
		// or the client has chosen it.
		anySlot := m.producer == nil && m.req.batch == nil
		for i := 0; reader.Next(&rec); i++ {
			message := g.adopt(m, i)
			if anySlot && len(rec.Key) == 0 {
				rec.Slot, message.slot = keylessSlot, keylessSlot
			}
			if err := enc.Add(&rec); err != nil {
				return err
			}
			added = append(added, message)
		}
		if err := reader.Err(); err != nil {
			return err
		}
	}
	if len(added) == 0 {
		return nil
	}
	var err error
	if g.plan.object, err = enc.Finish(g.plan.object, g.plan.nonce); err != nil {
		return err
	}
	sorted := make([]plannedMessage, len(added))
	for n, k := range enc.Order() {
		sorted[n] = added[k]
	}
	return g.addBatch(mergedBatch, 0, sorted)
}

// keylessSlot returns the slot for the merged messages that have no key. The slots of a forwarded request are fixed, so a
// group with one keeps to a segment that it writes anyway.
func (g *group) keylessSlot() queue.Slot {
	random := queue.SlotOf(g.plan.nonce[:])
	for _, m := range g.members {
		if m.req.peer != nil {
			return slotIn(g.topic.Route(m.messages()[0].slot), random)
		}
	}
	return g.preferredSlot(random)
}

// adopt returns message i of a member's batch as a message of the group.
func (g *group) adopt(m *member, i int) plannedMessage {
	message := m.messages()[i]
	if message.expires != 0 {
		// A TTL counts from the commit time, which is now that of the group.
		message.expires = message.expires.Add(g.plan.created.Sub(m.plan.created))
	}
	message.pos = len(g.origins)
	g.origins = append(g.origins, origin{member: m, index: i})
	return message
}

// addBatch adds the batch that begins at byte start of the group's object.
func (g *group) addBatch(number, start int, messages []plannedMessage) error {
	header, err := batch.ParseHeader(g.plan.object[start:])
	if err != nil {
		return err
	}
	b := planner{attempt: g.attempt, plan: g.plan}.addEncoded(header, int64(start), messages)
	// refID mixes the number with the nonce, which a member's retry does not know. The plain number lets ungroupedRef
	// recognize the merged batch.
	binary.BigEndian.PutUint16(b.ref.ID[refNumberAt:], uint16(number))
	g.plan.immediate = append(g.plan.immediate, part{b, 0, len(messages)})
	return nil
}

// ungroupedRef returns the ref that a producer's request would have in a segment had it not joined a group. loc is the
// group's ref, and state is what the head remembers of the request.
func ungroupedRef(p *plan, loc segment.Located, state record.ProducerState) segment.Located {
	ref := &record.Ref{ID: p.refID(0), First: loc.Ref.First, Count: state.Count, Created: loc.Ref.Created}
	if binary.BigEndian.Uint16(loc.Ref.ID[refNumberAt:]) == mergedBatch {
		ref.First = 0 // a producer joins the merged batch only with one slot, so this segment has its whole request
	}
	return segment.Located{Offset: state.First, Ref: ref}
}

// allSmall reports whether each member alone would have kept its bodies in the metadata store.
func (g *group) allSmall() bool {
	return !slices.ContainsFunc(g.members, func(m *member) bool { return !m.small() })
}
