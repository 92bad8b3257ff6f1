package topics

import (
	"context"
	"maps"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Details is the part of a topic's status that may take further reads.
type Details struct {
	// Parent is the topic that a fork was made of, and Cut where that ends for the fork.
	Parent Relative
	Cut    map[queue.SegmentID]queue.Offset
	// Forks are those that keep a part of the topic's storage, oldest first.
	Forks []Relative
	// Start is where the messages begin; nil if none were dropped.
	Start map[queue.SegmentID]queue.Offset
	// Oldest and Newest are when the first and the last stored message became visible; 0 if there is none, or none was found.
	Oldest, Newest queue.Millis
	// Awaited are the subscriptions with unfinished messages that retention or compaction waits for, by name.
	Awaited []string
}

// Relative is the parent or a fork of a topic.
type Relative struct {
	ID queue.TopicID
	// Name is its last one if it is Deleted.
	Name    string
	Deleted bool
}

// Details completes a status. The reads are bounded whatever the topic's history is (sample.go), and there are none for a topic
// without relatives whose refs are in its heads. Errors: the store's.
func (s *Service) Details(ctx context.Context, st Status) (d Details, err error) {
	if d.Forks, err = s.relatives(ctx, st.Topic.Forks); err != nil {
		return d, err
	}
	seen, err := s.sampleOf(ctx, st)
	if err != nil {
		return d, err
	}
	if f := st.Origin(); f != nil {
		parents, err := s.relatives(ctx, []queue.TopicID{f.Parent})
		if err != nil {
			return d, err
		}
		d.Parent, d.Cut = Relative{ID: f.Parent, Deleted: true}, seen.end(f)
		if len(parents) > 0 {
			d.Parent = parents[0]
		}
	}
	d.Start = seen.start()
	if d.Oldest, d.Newest, err = s.times(ctx, seen); err != nil {
		return d, err
	}
	d.Awaited, err = s.awaited(ctx, seen)
	return d, err
}

// relatives leaves out the topics that have been removed.
func (s *Service) relatives(ctx context.Context, ids []queue.TopicID) (out []Relative, _ error) {
	items, err := meta.GetEach(ctx, s.meta, ids, record.TopicKey)
	for _, item := range items {
		if t, ok := item.Record.(*record.Topic); ok {
			out = append(out, Relative{ID: t.ID, Name: t.Name, Deleted: t.State == record.TopicDeleting})
		}
	}
	return out, err
}

// awaited takes one store call for each subscription, if the topic waits for them.
func (s *Service) awaited(ctx context.Context, seen *sample) ([]string, error) {
	c, subs := seen.m.Topic.Config, seen.m.Subscriptions
	consumed := c.Retention.Consumed > 0 && len(subs) <= queue.MaxRetentionSubscriptions
	if compacted := c.Compaction == record.LatestPerKey && !c.CompactUnread; !consumed && !compacted {
		return nil, nil
	}
	names, filled := slices.Sorted(maps.Keys(subs)), seen.filled()
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(headReaders)
	for i, name := range names {
		g.Go(func() error {
			behind, err := s.unfinished(ctx, subs[name], filled)
			if !behind {
				names[i] = ""
			}
			return err
		})
	}
	err := g.Wait()
	return slices.DeleteFunc(names, func(name string) bool { return name == "" }), err
}

// unfinished looks at the first segments that a subscription has not passed.
func (s *Service) unfinished(ctx context.Context, sub *record.Subscription, segs []sampled) (bool, error) {
	segs = slices.DeleteFunc(slices.Clone(segs), func(seg sampled) bool { return sub.StartOffset(seg.Segment, seg.head) >= seg.head.Next })
	items, err := meta.GetEach(ctx, s.meta, few(segs), func(seg sampled) meta.Key { return record.CursorKey(sub.ID, seg.ID) })
	if err != nil {
		return false, err
	}
	for i, item := range items {
		if cur, ok := item.Record.(*record.Cursor); !ok || cur.Committed < segs[i].head.Next || cur.Leaves.End != 0 {
			return true, nil
		}
	}
	return false, nil
}
