package schedule

import (
	"context"
	"errors"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A schedule that ran, or was put, while a clock was ahead has its next occurrence far in the future, and would be
// silent until then. This file moves such schedules back.
//
// A process cannot tell a clock that was ahead from its own being behind. In that case it rewinds a schedule to
// occurrences that were appended before, and repeats them, except for the schedule's last one.

// Rewind moves back the schedules whose next occurrence is later than their timing allows, and returns their number.
// It reads every schedule that is not about to be due, so call it rarely. If ctx ends, the next call continues from there. The
// errors are joined.
func (s *Service) Rewind(ctx context.Context) (n int, err error) {
	first := (&record.Occurrence{At: s.Clock.Millis().Add(queue.ClockSlack)}).Key()
	q := meta.Range{PK: first.PK, From: first.SK, Limit: meta.MaxGetKeys}
	if from := s.rewindFrom.Swap(nil); from != nil {
		q.From = max(q.From, *from)
	}
	for {
		page, queryErr := s.Meta.Query(ctx, q)
		count, pageErr := s.rewindPage(ctx, page.Items)
		n += count
		err = errors.Join(err, queryErr, pageErr)
		if ctx.Err() != nil {
			s.rewindFrom.Store(&q.From)
			return n, err
		}
		if queryErr != nil || !page.More || len(page.Items) == 0 {
			return n, err
		}
		q.From = meta.After(page.Items[len(page.Items)-1].Record.Key().SK)
	}
}

// rewindPage is Rewind for the schedules of some occurrences.
func (s *Service) rewindPage(ctx context.Context, occurrences []meta.Item) (n int, _ error) {
	var keys []meta.Key
	for _, item := range occurrences {
		// A schedule that advances during the query can appear twice.
		if o, ok := item.Record.(*record.Occurrence); ok && !slices.Contains(keys, record.ScheduleKey(o.Topic, o.Name)) {
			keys = append(keys, record.ScheduleKey(o.Topic, o.Name))
		}
	}
	if len(keys) == 0 {
		return 0, nil
	}
	items, err := s.Meta.GetAll(ctx, keys)
	for _, item := range items {
		found, ok := item.Record.(*record.Schedule)
		if !ok || rewound(found, s.Clock.Millis()) == found {
			continue
		}
		// Read the clock again, because the schedule may have advanced since.
		changed := false
		_, changeErr := s.change(ctx, found.Key(), func(old *record.Schedule) *record.Schedule {
			next := rewound(old, s.Clock.Millis())
			changed = changed || next != old
			return next
		})
		err = errors.Join(err, changeErr)
		if changed && changeErr == nil {
			n++
		}
	}
	return n, err
}

// rewound returns a copy of s with its first occurrence after now as the next one, if a clock that is at most
// queue.ClockSlack ahead cannot have set s.Next. Otherwise it returns s, which may be nil.
func rewound(s *record.Schedule, now queue.Millis) *record.Schedule {
	if s == nil {
		return nil
	}
	times, err := parse(s.Timing)
	if err != nil {
		return s // reported when the schedule is due
	}
	if latest := times.next(now.Add(queue.ClockSlack)); latest == 0 || s.Next <= latest {
		return s
	}
	next := *s
	next.Next = times.next(now)
	if times.cron == nil { // keep the phase, so that the last occurrence is recognized
		next.Next = now + 1 + (s.Next-now-1)%queue.Millis(times.interval.Milliseconds())
	}
	if next.Next == s.Last {
		return s
	}
	return &next
}
