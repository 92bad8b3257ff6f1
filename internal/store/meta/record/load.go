package record

import (
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The records by which segments are split and merged (docs/internals/decisions/0009). The leader has no other state.

// RebalanceRequest asks the leader to watch a topic's load. Producers put it when load is high or the store throttles them;
// the leader deletes it once the load is low and the topic at its minimum of segments. An idle system has none.
type RebalanceRequest struct {
	Topic queue.TopicID `json:"topic"`
	Name  string        `json:"name"`
	// LastContention is when a producer or consumer was last throttled or met contention on a segment; 0 for never.
	LastContention queue.Millis `json:"pressed,omitempty"`
	// Written is when the record was put.
	Written queue.Millis `json:"put"`
}

// RebalancePK is the partition of all requests.
const RebalancePK = "watch"

// Key implements Record.
func (r *RebalanceRequest) Key() meta.Key { return meta.Key{RebalancePK, string(r.Topic)} }

// Kind implements Record.
func (r *RebalanceRequest) Kind() meta.Kind { return meta.KindRebalanceRequest }

// LoadSample is what the leader last measured of some of a topic's open segments.
type LoadSample struct {
	Topic queue.TopicID `json:"topic"`
	// Number distinguishes the samples of a topic, from 0.
	Number   int           `json:"number"`
	At       queue.Millis  `json:"at"`
	Segments []SegmentLoad `json:"segments"`
}

// LoadSampleSegments is how many segments one sample holds.
const LoadSampleSegments = 500

// SegmentLoad is the measure of one segment.
type SegmentLoad struct {
	ID queue.SegmentID `json:"id"`
	// Messages, Bytes and Commits are the head's counters at the time of the sample.
	Messages uint64 `json:"m"`
	Bytes    uint64 `json:"b"`
	Commits  uint64 `json:"c"`
	// Last is the rate since the measure before.
	Last Rate `json:"l"`
	// Rates are moving averages over queue.RateWindows.
	Rates [queue.RateWindowCount]Rate `json:"r"`
	// Base are the head's histogram buckets at BaseAt; the distribution of the load is that of the messages since.
	Base   [queue.LoadBuckets]uint64 `json:"h"`
	BaseAt queue.Millis              `json:"a"`
	// Hot says that most of the load is on one slot, which cannot be split.
	Hot bool `json:"hot,omitempty"`
}

// Rate is load a second.
type Rate struct {
	Messages float32 `json:"m"`
	Bytes    float32 `json:"b"`
	Commits  float32 `json:"c"`
}

// RecentRate is the rate of the tail's refs since the first one; not ok for a tail that is too short.
func (h *Head) RecentRate(now queue.Millis) (pace Rate, ok bool) {
	const (
		least   = 8                      // refs
		minSpan = 500 * time.Millisecond // that they are taken to have come in, at the least
	)
	if len(h.Tail) < least {
		return Rate{}, false
	}
	seconds := float32(max(minSpan, now.Sub(h.Tail[0].VisibleAt())).Seconds())
	for i := range h.Tail[1:] {
		r := &h.Tail[i+1]
		pace.Messages += float32(r.Count) / seconds
		pace.Bytes += float32(r.Bytes) / seconds
		pace.Commits += 1 / seconds
	}
	return pace, true
}

// LoadSamplePK is the partition of a topic's samples.
func LoadSamplePK(topic queue.TopicID) string { return "g/" + string(topic) }

// LoadSampleKey is the key of a sample.
func LoadSampleKey(topic queue.TopicID, number int) meta.Key {
	return meta.Key{LoadSamplePK(topic), fmt.Sprintf("%05d", number)}
}

// Key implements Record.
func (l *LoadSample) Key() meta.Key { return LoadSampleKey(l.Topic, l.Number) }

// Kind implements Record.
func (l *LoadSample) Kind() meta.Kind { return meta.KindLoadSample }

// Action is the kind of an event.
type Action string

// The actions.
const (
	ActionSplit Action = "split"
	ActionMerge Action = "merge"
	// ActionHot: most of a segment's load is on one slot.
	ActionHot Action = "hot"
)

// Event is a change of a topic's segments, or an observation about them, with its reason. It is put in the transaction that
// makes the change.
type Event struct {
	At     queue.Millis  `json:"at"`
	ID     string        `json:"id"`
	Topic  queue.TopicID `json:"topic"`
	Name   string        `json:"name"`
	Action Action        `json:"action"`
	// LeaderEpoch is the leader's lease epoch; 0 for an operator.
	LeaderEpoch queue.Epoch `json:"by,omitempty"`
	// Segments are the ones that were replaced, Made those that replace them, with their ranges.
	Segments   []queue.SegmentID `json:"segments"`
	Successors []queue.SegmentID `json:"made,omitempty"`
	Ranges     []queue.SlotRange `json:"ranges,omitempty"`
	Reason     string            `json:"reason"`
}

const (
	// EventPK is the partition of all events.
	EventPK = "events"
	// EventsKept is how many events are kept at least.
	EventsKept = 1000
	// EventTTL is for how long an event is kept at most.
	EventTTL = 90 * 24 * time.Hour
)

// EventKey is the key of an event.
func EventKey(at queue.Millis, id string) meta.Key {
	return meta.Key{EventPK, fmt.Sprintf("%015d/%s", at, id)}
}

// Key implements Record.
func (e *Event) Key() meta.Key { return EventKey(e.At, e.ID) }

// Kind implements Record.
func (e *Event) Kind() meta.Kind { return meta.KindEvent }

// ExpiresAt implements Expiring.
func (e *Event) ExpiresAt() queue.Millis { return e.At.Add(EventTTL) }
