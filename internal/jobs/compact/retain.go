package compact

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// Between two visits to a topic lies a visitShare-th of the time that it keeps messages, so that not each message costs a
	// visit, but at least leastWait. While there is something to drop once it is consumed, or too much, it is at most longWait.
	// A topic without messages is visited after longWait, then ever more rarely, up to mostWait: the next message asks for a visit.
	visitShare = 50
	leastWait  = 5 * time.Minute
	longWait   = time.Hour
	mostWait   = 24 * time.Hour
	// An object holds messages of a spanShare-th of that limit's time: it is kept until the last of them goes.
	spanShare = 25
	// busyWait is when a segment that another process compacts is tried again.
	busyWait = leaseTTL
)

// visit is one visit to a topic's retention (docs/internals/decisions/0029).
type visit struct {
	*Service
	topic   *record.Topic
	version meta.Version
	lineage record.Lineage
	heirs   heirs
	subs    []*record.Subscription
	subsAt  map[string]meta.Version
	// kept is what was dropped so far, found the condition that it has not changed since it was read.
	kept  record.Retained
	found meta.Condition
	// was is when the topic's work record was due.
	was queue.Millis
	now queue.Millis
	// stay are the segments whose successors cannot be removed, as readers would not find what follows. retired are the ids of
	// subscriptions that were deleted or moved and still have cursors, once they are known.
	stay    map[queue.SegmentID]bool
	retired []queue.SubscriptionID
	// excess is how many bytes are to be dropped because there are too many.
	excess uint64
	// first is when the first of the messages that stay has to go by itself; 0 for never.
	first queue.Millis
	// later is when something that is dropped already can be deleted; 0 if nothing waits.
	later queue.Millis
	// holds: there are messages. changed: something was dropped. busy: another process compacts a segment that has something to drop.
	holds, changed, busy bool
	done                 Report
}

func (s *Service) newVisit() *visit {
	return &visit{Service: s, now: s.Clock.Millis(), subsAt: make(map[string]meta.Version), stay: make(map[queue.SegmentID]bool)}
}

// retain visits a topic: it drops what the topic's limits no longer keep, and decides when to look again. note is the record that
// asked for it, nil for none. Any number of processes may visit a topic at once.
func (s *Service) retain(ctx context.Context, id queue.TopicID, note *record.RetentionWork) (Report, error) {
	v := s.newVisit()
	segments, err := v.read(ctx, id)
	if err != nil {
		return Report{}, err
	}
	if note != nil && v.was != 0 && v.was < note.Due { // the topic's own record was due before, and stays
		_, err := s.Meta.Apply(ctx, meta.Delete{Key: note.Key(), Kind: note.Kind()})
		return Report{}, err
	}
	if v.limited() || v.bounded() {
		if through, err := v.segments(ctx, segments); err != nil || !through {
			return v.done, err // the note stays
		}
	}
	return v.done, v.finish(ctx, note)
}

// spanOf is how much time an object of a topic may hold messages of, 0 for any.
func spanOf(r record.Retention) time.Duration { return cmp.Or(r.Age, r.Consumed) / spanShare }

// configOf reads a topic's config; it is empty if the topic is gone, or id is empty.
func (s *Service) configOf(ctx context.Context, id queue.TopicID) (record.TopicConfig, error) {
	if id == "" {
		return record.TopicConfig{}, nil
	}
	topic, _, err := meta.Fetch[*record.Topic](ctx, s.Meta, record.TopicKey(id))
	if queue.Is(err, queue.KindNotFound) {
		return record.TopicConfig{}, nil
	}
	if err != nil {
		return record.TopicConfig{}, err
	}
	return topic.Config, nil
}

// rolled visits a topic that has grown, unless its retention only waits for messages to become old enough. It also finds a topic
// whose work record is lost.
func (s *Service) rolled(ctx context.Context, id queue.TopicID) (Report, error) {
	found, err := s.Meta.GetAll(ctx, []meta.Key{record.TopicKey(id), record.RetainedKey(id)})
	if err != nil {
		return Report{}, err
	}
	topic, ok := found[0].Record.(*record.Topic)
	if !ok || topic.Config.Retention == (record.Retention{}) {
		return Report{}, nil
	}
	kept, ok := found[1].Record.(*record.Retained)
	if limits := topic.Config.Retention; ok && limits.Bytes == 0 && limits.Consumed == 0 && kept.Due.Add(mostWait) > s.Clock.Millis() {
		return Report{}, nil
	}
	return s.retain(ctx, id, nil)
}

// limited reports whether the topic has anything to drop ever. After its age was removed, that may still be lost messages.
func (v *visit) limited() bool {
	return v.topic != nil && v.topic.State != record.TopicDeleting && (v.topic.Config.Retention != (record.Retention{}) || v.topic.AgeRaised != 0)
}

// bounded reports whether the topic's segments may have messages that it no longer reads: it was truncated, or was deleted and has forks.
func (v *visit) bounded() bool {
	if v.topic != nil && v.topic.State == record.TopicDeleting {
		return len(v.topic.Forks) > 0
	}
	return v.topic != nil && !v.topic.Start.IsZero()
}

// read reads the topic, its subscriptions and what was dropped of it, and lists its segments.
func (v *visit) read(ctx context.Context, id queue.TopicID) (segments []*log, err error) {
	// In reverse, so that the topic comes first: while it keeps its version these are all subscriptions.
	for item, err := range meta.Items(ctx, v.Meta, meta.Range{PK: record.TopicPK(id), Reverse: true}) {
		if err != nil {
			return nil, err
		}
		switch r := item.Record.(type) {
		case *record.Topic:
			v.topic, v.version = r, item.Version
		case *record.Fork:
			v.lineage = v.lineage.With(r)
		case *record.Subscription:
			v.subs, v.subsAt[r.Name] = append(v.subs, r), item.Version
		case *record.Segment:
			segments = append(segments, &log{Segment: r, version: item.Version})
		}
	}
	v.kept, v.found = record.Retained{Topic: id}, meta.Absent()
	kept, version, err := meta.Fetch[*record.Retained](ctx, v.Meta, record.RetainedKey(id))
	if err == nil {
		v.kept, v.found = *kept, meta.At(version)
	} else if !queue.Is(err, queue.KindNotFound) {
		return nil, err
	}
	v.was = v.kept.Due
	return segments, nil
}

// finish notes when the topic is due again. The same transaction deletes the note that asked for the visit.
func (v *visit) finish(ctx context.Context, note *record.RetentionWork) error {
	next, old := v.next(), map[queue.Millis]bool{v.was: true}
	if note != nil && note.Due == v.was && next == v.now.Add(leastWait) && v.now < v.was.Add(longWait) {
		return nil // the next run comes back to it: to move the record costs ten times as much as to look again
	}
	if note != nil {
		old[note.Due] = true
	}
	var ops []meta.Op
	for _, due := range slices.Sorted(maps.Keys(old)) {
		if work := (&record.RetentionWork{Due: due, Topic: v.kept.Topic}); due != 0 && due != next {
			ops = append(ops, meta.Delete{Key: work.Key(), Kind: work.Kind()})
		}
	}
	if next != 0 {
		ops = append(ops, meta.Put{Record: &record.RetentionWork{Due: next, Topic: v.kept.Topic}, Version: meta.NewVersion(v.IDs)})
	}
	if v.topic != nil && v.topic.State != record.TopicDeleting && next != v.was {
		v.kept.Due = next
		ops = append(ops, v.putKept(), meta.Check{Key: v.topic.Key(), If: meta.At(v.version), Kind: meta.KindTopic})
	}
	if len(ops) == 0 {
		return nil
	}
	_, err := v.Meta.Transact(ctx, ops)
	return ignoreRefusal(err) // the topic was changed, or another process has visited it: the note stays for another visit
}

func (v *visit) putKept() meta.Op {
	kept := v.kept
	return meta.Put{Record: &kept, If: v.found, Version: meta.NewVersion(v.IDs)}
}

// next is when to visit the topic again; 0 for never.
func (v *visit) next() queue.Millis {
	if v.busy {
		return v.now.Add(busyWait)
	}
	if v.limited() {
		v.comeBack(v.due())
	}
	return v.later
}

// comeBack asks for a visit at that time, or before.
func (v *visit) comeBack(at queue.Millis) { v.later = min(cmp.Or(v.later, at), at) }

// young reports whether refs were appended too short a time ago to be dropped: their writer may still look for them. Nothing else
// may bring a truncated topic back soon, so it is visited again.
func (v *visit) young(appended queue.Millis) bool {
	young := appended >= v.now.Add(-v.Age)
	if young && v.bounded() {
		v.comeBack(v.now.Add(v.Age + time.Second))
	}
	return young
}

// due is when the topic's limits have to be looked at again.
func (v *visit) due() queue.Millis {
	limits := v.topic.Config.Retention
	byTime := limits.Bytes == 0 && limits.Consumed == 0 // the oldest message says when something will have to go
	switch {
	case byTime && v.first != 0:
		return max(v.first.Add(queue.ClockSlack), v.now.Add(min(max(limits.Age/visitShare, leastWait), mostWait)))
	case !byTime && (v.holds || v.changed): // more messages may have followed what was dropped
		v.kept.Wait = 0
		return v.now.Add(min(max(limits.Consumed/visitShare, leastWait), longWait))
	}
	v.kept.Wait = min(max(2*v.kept.Wait, longWait), mostWait)
	if byTime {
		return v.now.Add(max(v.kept.Wait, limits.Age))
	}
	return v.now.Add(v.kept.Wait)
}
