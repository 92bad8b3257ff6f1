package lossreport

import (
	"context"
	"math"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// comparison compares the journal of a former primary with the stores.
type comparison struct {
	Stores
	former primary.ID
	// later are the primaries that this server has used since.
	later []primary.ID
	now   queue.Millis

	lost []record.LostRange
}

// checkSegments adds the messages that their segments no longer have.
func (c *comparison) checkSegments(ctx context.Context, segments []segmentSends) error {
	heads, err := getEach(ctx, c.Meta, segments, func(s segmentSends) meta.Key { return record.HeadKey(s.Segment) })
	if err != nil {
		return err
	}
	for i := range segments {
		s := &segments[i]
		switch head := heads[i].Record.(type) {
		case *record.Head:
			if end := c.survivingEnd(head); end < s.End {
				c.lost = append(c.lost, s.from(end))
			}
		case nil: // the failover took back the topic or a split, unless the topic was deleted
			if c.tooRecentForDeletion(s.Until) {
				c.lost = append(c.lost, s.LostRange)
			}
		}
	}
	return nil
}

// survivingEnd returns an offset from which on the segment has no message of the former primary.
func (c *comparison) survivingEnd(head *record.Head) queue.Offset {
	for i, entry := range head.Primaries {
		if slices.Contains(c.later, entry.Primary) || i > 0 && head.Primaries[i-1].Primary == c.former {
			return entry.First
		}
	}
	return head.Next
}

// checkDelayed adds the delayed messages that are lost. A missing entry is no proof, because promotions and cancellations
// delete entries too. It is lost if its bodies are, or if it was sent after a lost message.
func (c *comparison) checkDelayed(ctx context.Context, delayed []delayedSend) error {
	entries, err := getEach(ctx, c.Meta, delayed, func(d delayedSend) meta.Key { return d.key })
	if err != nil {
		return err
	}
	lostAfter := queue.Millis(math.MaxInt64)
	for i := range c.lost {
		lostAfter = min(lostAfter, c.lost[i].Until.Add(queue.CommitTimeout))
	}
	for i := range delayed {
		d := &delayed[i]
		if entries[i].Record != nil {
			continue
		}
		lost := d.Since > lostAfter
		if !lost && c.tooRecentForDeletion(d.Since) {
			lost, err = c.bodiesAreMissing(ctx, d)
			if err != nil {
				return err
			}
		}
		if lost {
			c.lost = append(c.lost, d.LostRange)
		}
	}
	return nil
}

func (c *comparison) bodiesAreMissing(ctx context.Context, d *delayedSend) (bool, error) {
	var err error
	if d.inline {
		_, err = c.Meta.Get(ctx, record.PayloadKey(d.object))
	} else {
		_, err = c.Blob.Head(ctx, d.object)
	}
	if queue.Is(err, queue.KindNotFound) || queue.Is(err, queue.KindCorrupt) {
		return queue.Is(err, queue.KindNotFound), nil
	}
	return false, err
}

// tooRecentForDeletion reports whether the compactor cannot yet have deleted what was in use at the given time.
func (c *comparison) tooRecentForDeletion(at queue.Millis) bool {
	return c.now.Sub(at) < queue.GracePeriod-queue.ClockSlack
}

// getEach is meta.GetEach, except that it returns a damaged record as a *meta.Damaged, so that it hides no other loss.
func getEach[T any](ctx context.Context, s meta.Store, elements []T, key func(T) meta.Key) ([]meta.Item, error) {
	items, err := meta.GetEach(ctx, s, elements, key)
	damaged, ok := meta.AsDamaged(err)
	if !ok {
		return items, err
	}
	i := slices.IndexFunc(elements, func(e T) bool { return key(e) == damaged.At })
	if i < 0 {
		return nil, err
	}
	items, err = getEach(ctx, s, slices.Concat(elements[:i], elements[i+1:]), key)
	if err != nil {
		return nil, err
	}
	return slices.Insert(items, i, meta.Item{Record: damaged}), nil
}
