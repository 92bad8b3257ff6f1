package delay

import (
	"cmp"
	"context"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Count counts the messages that wait. It stops at limit (at least 1): more then says that there may
// be further ones. A topic that was never delayed costs no store call. Errors as List.
func (s *Service) Count(ctx context.Context, topic string, limit int) (n int, more bool, err error) {
	m, err := s.Topics.Open(ctx, topic)
	if err != nil {
		return 0, false, err
	}
	return s.count(ctx, m, limit)
}

func (s *Service) count(ctx context.Context, m *topics.Map, limit int) (n int, more bool, err error) {
	if !m.Topic.EverDelayed() {
		return 0, false, nil
	}
	t, err := s.tally(ctx, m, meta.Range{To: record.DelayedEnd}, limit)
	return min(t.messages, limit), t.more, err
}

// tally is a count of a range of the index, whose entries were visible from first to last. more says that it stopped at its limit.
type tally struct {
	messages    int
	first, last queue.Millis
	more        bool
}

func (s *Service) tally(ctx context.Context, m *topics.Map, q meta.Range, limit int) (t tally, _ error) {
	q.Limit = fullLook
	for purged := 0; ; {
		page, err := record.QueryDelayed(ctx, s.Meta, m.ID(), m.Topic.DelayShards, q)
		if err != nil {
			return tally{}, err
		}
		for _, item := range page.Items {
			q.From = meta.After(item.Record.Key().SK)
			if d, ok := item.Record.(*record.Delayed); ok && m.Topic.Purged(d) {
				purged++
			} else if ok {
				t.messages += len(d.Slots) - len(d.Removed)
				t.first, t.last = cmp.Or(t.first, d.Visible), d.Visible
			}
			if t.more = t.messages >= limit || purged > limit; t.more {
				return t, nil
			}
		}
		if !page.More {
			return t, nil
		}
	}
}

// samples is into how many stretches of time Estimate divides what it does not count.
const samples = 100

// Estimate is Count below limit. Further messages that are visible by until are judged by samples, which together have about limit
// messages again.
func (s *Service) Estimate(ctx context.Context, m *topics.Map, limit int, until queue.Millis) (int, error) {
	if !m.Topic.EverDelayed() {
		return 0, nil
	}
	counted, err := s.tally(ctx, m, meta.Range{To: record.DelayedEnd}, limit)
	if !counted.more || counted.messages == 0 {
		return counted.messages, err
	}
	last, err := s.LastVisible(ctx, m, counted.last, until+1)
	n, stretch := counted.messages, (last-counted.last)/samples+1
	width := min(stretch, (counted.last-counted.first)/samples+1)
	for i, at := queue.Millis(0), counted.last+1; at <= last && err == nil; i, at = i+1, at+stretch {
		from := at + (stretch-width)*(i*61%samples)/samples // at another place in each, as senders may have a rhythm
		var t tally
		t, err = s.tally(ctx, m, meta.Range{From: record.DelayedSK(from, ""), To: record.DelayedSK(from+width, "")}, 4*limit/samples)
		seen := width
		if t.more && t.messages > 0 {
			seen = t.last + 1 - from
		}
		n += t.messages * int(stretch) / int(seen)
	}
	return n, err
}
