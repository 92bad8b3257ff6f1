package restore

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// snapshot says which messages a table has, and which of them its subscriptions have not finished. A fork has only its own
// segments in it.
type snapshot map[queue.TopicID]*topicSnapshot

type topicSnapshot struct {
	Name    string       `json:"name"`
	Created queue.Millis `json:"created"`
	// Ends has the offset after the last message of each segment.
	Ends map[queue.SegmentID]queue.Offset `json:"ends"`
	// Delayed counts the messages that are in no segment yet, and Expired those that have expired since the restored time.
	Delayed uint64 `json:"delayed,omitempty"`
	Expired uint64 `json:"expired,omitempty"`
	// Unfinished has an entry for each subscription, by name.
	Unfinished map[string]offsetSet `json:"unfinished,omitempty"`
}

// offsetSet is a set of messages.
type offsetSet map[queue.SegmentID][]record.OffsetRange

// ends returns the ends of all segments.
func (s snapshot) ends() map[queue.SegmentID]queue.Offset {
	ends := map[queue.SegmentID]queue.Offset{}
	for _, topic := range s {
		for id, end := range topic.Ends {
			ends[id] = end
		}
	}
	return ends
}

// contents collects the records that a snapshot is made of. A scan returns their partitions in any order.
type contents struct {
	// since is the restored time, or 0.
	since, now queue.Millis

	names         map[queue.TopicID]string
	topics        []*record.Topic
	segments      map[queue.TopicID]map[queue.SegmentID]*record.Segment
	subscriptions map[queue.TopicID][]*record.Subscription
	delayed       map[queue.TopicID]uint64
	logs          map[queue.SegmentID]*logState
	servers       []*record.Server
}

// logState is the state of one segment's log and of its readers.
type logState struct {
	head *record.Head
	// unreadable has the expired messages, and newlyExpired those of them that were readable at the restored time.
	unreadable, newlyExpired []record.OffsetRange
	// cursors has the root record and the leaves of each subscription.
	cursors  map[queue.SubscriptionID][]*record.Cursor
	position *record.GroupPosition
	members  *record.GroupMembers
}

// scanContents reads a table. since is the restored time, or zero.
func (r *Restorer) scanContents(ctx context.Context, stores *cloud.Stores, table string, since time.Time) (*contents, error) {
	c := &contents{
		now: r.Clock.Millis(), names: map[queue.TopicID]string{}, segments: map[queue.TopicID]map[queue.SegmentID]*record.Segment{},
		subscriptions: map[queue.TopicID][]*record.Subscription{}, delayed: map[queue.TopicID]uint64{}, logs: map[queue.SegmentID]*logState{},
	}
	if !since.IsZero() {
		c.since = queue.MillisOf(since)
	}
	return c, r.scanRecords(ctx, stores.Meta, table, c.add)
}

func (c *contents) add(rec meta.Record) {
	switch rec := rec.(type) {
	case *record.Name:
		c.names[rec.Topic] = rec.Name
	case *record.Topic:
		c.topics = append(c.topics, rec)
	case *record.Segment:
		c.addSegment(rec)
	case *record.ArchivedSegment:
		c.addSegment(&rec.Segment)
	case *record.Subscription:
		c.subscriptions[rec.Topic] = append(c.subscriptions[rec.Topic], rec)
	case *record.Head:
		c.log(rec.Segment).head = rec
	case *record.Cursor:
		cursors := c.log(rec.Segment).cursors
		cursors[rec.Subscription] = append(cursors[rec.Subscription], rec)
	case *record.GroupPosition:
		c.log(rec.Segment).position = rec
	case *record.GroupMembers:
		c.log(rec.Segment).members = rec
	case *record.Server:
		c.servers = append(c.servers, rec)
	case *record.Delayed:
		for ref := range record.RefsIn(rec) {
			c.delayed[rec.Topic] += uint64(ref.Count)
		}
		return
	}
	var payloads record.PayloadExpiry
	for ref := range record.RefsIn(rec) {
		if !payloads.Unreadable(ref.Ref, c.now) {
			continue
		}
		log, offsets := c.log(ref.Segment), record.OffsetRange{Lo: ref.Offset, Hi: ref.End()}
		log.unreadable = rangeset.Append(log.unreadable, offsets)
		if c.since != 0 && !payloads.Unreadable(ref.Ref, c.since) {
			log.newlyExpired = rangeset.Append(log.newlyExpired, offsets)
		}
	}
}

func (c *contents) addSegment(s *record.Segment) {
	if c.segments[s.Topic] == nil {
		c.segments[s.Topic] = map[queue.SegmentID]*record.Segment{}
	}
	c.segments[s.Topic][s.ID] = s
}

func (c *contents) log(id queue.SegmentID) *logState {
	if c.logs[id] == nil {
		c.logs[id] = &logState{cursors: map[queue.SubscriptionID][]*record.Cursor{}}
	}
	return c.logs[id]
}

func (c *contents) snapshot() snapshot {
	s := snapshot{}
	for _, topic := range c.topics {
		if name := c.names[topic.ID]; name != "" && topic.State != record.TopicDeleting {
			s[topic.ID] = c.snapshotOf(topic, name)
		}
	}
	return s
}

func (c *contents) snapshotOf(topic *record.Topic, name string) *topicSnapshot {
	t := &topicSnapshot{
		Name: name, Created: topic.Created, Delayed: c.delayed[topic.ID], Ends: map[queue.SegmentID]queue.Offset{}, Unfinished: map[string]offsetSet{},
	}
	for _, sub := range c.subscriptions[topic.ID] {
		t.Unfinished[sub.Name] = offsetSet{}
	}
	for id, segment := range c.segments[topic.ID] {
		log := c.log(id)
		if log.head == nil {
			continue
		}
		head := record.Lineage{}.Bounded(log.head, topic.Start)
		retained := []record.OffsetRange{{Lo: head.Start, Hi: head.Next}}
		readable := rangeset.Subtract(rangeset.Union(retained), rangeset.Union(log.unreadable))
		t.Ends[id] = head.Next
		t.Expired += uint64(rangeset.Len(rangeset.Intersect(retained, rangeset.Union(log.newlyExpired))))
		for _, sub := range c.subscriptions[topic.ID] {
			if ranges := rangeset.Intersect(log.unfinished(sub, segment, head), readable); len(ranges) > 0 {
				t.Unfinished[sub.Name][id] = ranges
			}
		}
	}
	return t
}

// unfinished returns the offsets that a subscription has not finished.
func (l *logState) unfinished(sub *record.Subscription, segment *record.Segment, head *record.Head) (ranges []record.OffsetRange) {
	if slices.Contains(sub.Drained, segment.ID) || sub.StartsAfter(segment) {
		return nil
	}
	next := sub.StartOffset(segment, head)
	for _, cursor := range l.cursors[sub.ID] {
		if cursor.InGroup() {
			position := cmp.Or(l.position, &record.GroupPosition{}).OffsetOf(cmp.Or(l.members, &record.GroupMembers{}), sub.ID)
			cursor = cursor.SettledAt(max(cursor.Committed, position))
		}
		if cursor.Leaf == "" {
			next = cursor.Next
		}
		for _, claim := range cursor.Claims {
			for _, part := range claim.Parts {
				ranges = append(ranges, part.OffsetRange)
			}
		}
		for _, retry := range cursor.Retries {
			ranges = append(ranges, retry.OffsetRange)
		}
	}
	if next < head.Next {
		ranges = append(ranges, record.OffsetRange{Lo: next, Hi: head.Next})
	}
	return rangeset.Subtract(rangeset.Union(ranges), []record.OffsetRange{{Hi: sub.Cut[segment.ID]}})
}
