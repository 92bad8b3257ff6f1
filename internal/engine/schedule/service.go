// Package schedule appends messages to topics at recurring times.
//
// Vocabulary: a timing is a cron expression in a time zone, or an interval; an occurrence is one of its times.
//
// Invariants: one transaction appends the message of an occurrence and moves its schedule to the next, on condition that the
// schedule is as it was read. So any number of processes may run at once, without a lease, and none appends an occurrence twice.
//
// Traps: a program that puts or runs schedules must import time/tzdata. This package does not, as all functions link it.
package schedule

import (
	"bytes"
	"context"
	"maps"
	"sync"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxTries bounds how often a write is tried anew.
const maxTries = 8

// Deps are what a Service stands on. All are required.
type Deps struct {
	Meta    meta.Store
	Topics  *topics.Service
	Produce *produce.Service
	IDs     *queue.IDs
	Clock   queue.Clock
}

// Service manages and runs the schedules of all topics. Safe for concurrent use.
type Service struct {
	Deps

	mu    sync.Mutex // guards added
	added queue.Millis
}

// New makes a Service.
func New(d Deps) *Service { return &Service{Deps: d} }

// Put creates or replaces a schedule. With the same timing it keeps its next occurrence.
//
// Errors: NotFound with CodeTopicNotFound; Invalid; Denied as topics.CheckScope; TooLarge, Sealed or Fenced if the topic would refuse the message.
func (s *Service) Put(ctx context.Context, topic, name string, when record.Timing, message record.ScheduledMessage) (_ *record.Schedule, created bool, _ error) {
	when = normal(when)
	times, err := parse(when)
	if err != nil {
		return nil, false, err
	}
	m, err := s.open(ctx, topic, name)
	if err != nil {
		return nil, false, err
	}
	if err := topics.CheckScope(ctx, "a schedule", m); err != nil {
		return nil, false, err
	}
	now, scope := s.Clock.Millis(), topics.ScopeOf(ctx)
	fresh := record.Schedule{Topic: m.ID(), TopicName: m.Name, Name: name, Timing: when, Message: message, Created: now, Next: times.next(now), Scope: scope}
	if fresh.Next == 0 {
		return nil, false, queue.Invalid("cron", nil, "never occurs in %s", when.Zone)
	}
	if _, err := s.Produce.Prepare(m, messageOf(&fresh, fresh.Next)); err != nil {
		// Repeating a Put changes nothing, so a seal or fence since the first one must not fail a deploy script or a server's start.
		if old, _, unread := meta.Fetch[*record.Schedule](ctx, s.Meta, fresh.Key()); unread == nil && old.Timing == when && same(&old.Message, &message) {
			return old, false, nil
		}
		return nil, false, err
	}
	if _, err := s.Meta.Apply(ctx, meta.Put{Record: new(record.Occurrence), Version: meta.NewVersion(s.IDs)}); err != nil {
		return nil, false, err
	}
	put, err := s.change(ctx, fresh.Key(), func(old *record.Schedule) *record.Schedule {
		if old == nil {
			created = true
			return &fresh
		}
		if old.Timing == when && same(&old.Message, &message) && !scope.TakesOver(old.Scope, m.Name) {
			return old
		}
		next := *old
		next.Timing, next.Message, next.Error, next.Scope = when, message, "", scope
		if old.Timing != when {
			next.Next = times.next(max(now, old.Last)) // another clock may be ahead
		}
		return &next
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	s.added = Earlier(s.added, fresh.Next) // also after an error: the outcome may be unknown
	return put, created, err
}

// TakeAdded is the first occurrence of the schedules that this process has put since the last call; 0 if there are none.
func (s *Service) TakeAdded() (at queue.Millis) {
	s.mu.Lock()
	defer s.mu.Unlock()
	at, s.added = s.added, 0
	return at
}

func same(a, b *record.ScheduledMessage) bool {
	return bytes.Equal(a.Key, b.Key) && bytes.Equal(a.Body, b.Body) && maps.Equal(a.Headers, b.Headers) && a.TTL == b.TTL
}

// Get reads a schedule. Errors: NotFound with CodeTopicNotFound or CodeScheduleNotFound.
func (s *Service) Get(ctx context.Context, topic, name string) (*record.Schedule, error) {
	m, err := s.open(ctx, topic, name)
	if err != nil {
		return nil, err
	}
	found, _, err := meta.Fetch[*record.Schedule](ctx, s.Meta, record.ScheduleKey(m.ID(), name))
	switch {
	case queue.Is(err, queue.KindNotFound):
		return nil, notFound(name)
	case err != nil:
		return nil, err
	}
	return withSuspension(m, found), nil
}

// List gives a page of a topic's schedules by name, and the cursor of the next one.
func (s *Service) List(ctx context.Context, topic, cursor string, limit int) (page []*record.Schedule, next string, _ error) {
	if err := queue.Whole("limit", limit, 1, queue.MaxPageSize); err != nil {
		return nil, "", err
	}
	if cursor != "" && queue.ValidateSubscriptionName("cursor", cursor) != nil {
		return nil, "", queue.Invalid("cursor", nil, "is not one that this call has given")
	}
	m, err := s.Topics.Reload(ctx, topic)
	if err != nil {
		return nil, "", err
	}
	limit = min(limit, queue.DefaultPageSize) // with their messages, more may not fit a function's response
	q := record.SchedulesAfter(m.ID(), cursor)
	q.Limit = limit + 1
	for found, err := range meta.Records[*record.Schedule](ctx, s.Meta, q) {
		if err != nil {
			return nil, "", err
		}
		if len(page) == limit {
			return page, page[limit-1].Name, nil
		}
		page = append(page, withSuspension(m, found))
	}
	return page, "", nil
}

// Delete removes a schedule; nothing of it is appended afterwards. Errors: as Get.
func (s *Service) Delete(ctx context.Context, topic, name string) error {
	m, err := s.open(ctx, topic, name)
	if err != nil {
		return err
	}
	found := false
	_, err = s.change(ctx, record.ScheduleKey(m.ID(), name), func(old *record.Schedule) *record.Schedule {
		found = found || old != nil
		return nil
	})
	if err == nil && !found {
		return notFound(name)
	}
	return err
}

func (s *Service) open(ctx context.Context, topic, name string) (*topics.Map, error) {
	if err := queue.ValidateSubscriptionName("schedule", name); err != nil {
		return nil, err
	}
	return s.Topics.Reload(ctx, topic)
}

func notFound(name string) error {
	return &queue.Error{
		Op: "open schedule", Subject: name, Kind: queue.KindNotFound, Code: queue.CodeScheduleNotFound, Message: "the topic has no such schedule",
	}
}

// change replaces a schedule by compare-and-swap; nil is none. to returns its argument if there is nothing to write.
func (s *Service) change(ctx context.Context, key meta.Key, to func(*record.Schedule) *record.Schedule) (*record.Schedule, error) {
	unknown := false
	for range maxTries {
		old, version, err := meta.Fetch[*record.Schedule](ctx, s.Meta, key)
		if err != nil && !queue.Is(err, queue.KindNotFound) {
			return nil, queue.Unsure(err, unknown)
		}
		next := to(old)
		if next == old {
			return old, nil
		}
		_, err = s.Meta.Transact(ctx, s.replace(old, version, next))
		switch _, refused := meta.AsConditionFailed(err); {
		case err == nil:
			return next, nil
		case refused, queue.Is(err, queue.KindOutcomeUnknown):
			unknown = true // a refusal may be of a second copy, which the store's client sent
		default:
			return nil, queue.Unsure(err, unknown)
		}
	}
	return nil, queue.Unsure(tooBusy(key, nil), unknown)
}

// replace is the transaction that replaces a schedule and its occurrence; nil is none. The first op has the condition.
func (s *Service) replace(old *record.Schedule, version meta.Version, next *record.Schedule) (ops []meta.Op) {
	var was, is queue.Millis
	condition := meta.Absent()
	if old != nil {
		was, condition = old.Next, meta.At(version)
	}
	if next == nil {
		ops = append(ops, meta.Delete{Key: old.Key(), If: condition, Kind: meta.KindSchedule})
	} else {
		is, ops = next.Next, append(ops, meta.Put{Record: next, If: condition, Version: meta.NewVersion(s.IDs)})
	}
	if was != is && was != 0 {
		ops = append(ops, meta.Delete{Key: old.Due().Key(), Kind: meta.KindOccurrence})
	}
	if was != is && is != 0 {
		ops = append(ops, meta.Put{Record: next.Due(), If: meta.Absent(), Version: meta.NewVersion(s.IDs)})
	}
	return ops
}

func tooBusy(key meta.Key, cause error) error {
	return &queue.Error{Op: "change schedule", Subject: key.String(), Kind: queue.KindThrottled, Message: "too much contention; try again", Err: cause}
}

// Earlier is the earlier of two times, of which 0 is none.
func Earlier(a, b queue.Millis) queue.Millis {
	if a == 0 || b != 0 && b < a {
		return b
	}
	return a
}
