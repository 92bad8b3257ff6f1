package schedule

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/core/quota"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The headers that name the schedule and the occurrence of a message.
const (
	HeaderName = "spillway-schedule"
	HeaderTime = "spillway-scheduled-at"
)

const (
	// pageSize is the number of occurrence records that fit into about one read unit.
	pageSize = 16
	// maxDue bounds the schedules of one run, and maxParallelTopics bounds the topics that it works on at once.
	maxDue            = 10_000
	maxParallelTopics = 8
	// maxRetries bounds the retries for one occurrence.
	maxRetries = 8
	// tickSlack is how late an occurrence can be without an outage. Ticks come once a minute, but at any second of it.
	tickSlack = 2 * time.Minute
	// fullRetryInterval is how often an occurrence is retried while the topic or the disk is full.
	fullRetryInterval = 5 * time.Second
)

// waitingForRoom is the Error of a schedule from the time that a limit refuses an occurrence until the schedule has caught up.
// Those occurrences do not count as missed. The text is stored and compared, so it must not change.
const waitingForRoom = "occurrences are waiting, because the topic has reached its max_backlog_bytes or the disk is full"

// HeldByRestore is the Error of a restored topic's schedule, which skips its occurrences while all subscriptions are paused. The
// text is stored and compared, so it must not change.
const HeldByRestore = "the topic was restored, so occurrences are skipped until one of its subscriptions is resumed"

// Report is the result of a run.
type Report struct {
	// Appended counts messages. It misses those whose transaction lost its response.
	Appended int
	// Next is when to run again, or 0 if there is no schedule. After an error it is the time of the oldest occurrence that was left,
	// or meaningless if the query has failed.
	Next queue.Millis
}

// Run appends the latest occurrence of each schedule that is due. If none is due, it costs one query. A topic that
// fails does not affect the others. The errors are joined, and the next run retries.
func (s *Service) Run(ctx context.Context) (Report, error) { return s.run(ctx, 0) }

// Tick is Run for a caller that runs once a minute. The occurrences since its last call do not count as missed, so all
// of them are appended. It queries with an eventually consistent read at half the price, which may leave a new schedule
// to the next tick.
func (s *Service) Tick(ctx context.Context) (Report, error) { return s.run(ctx, tickSlack) }

func (s *Service) run(ctx context.Context, slack time.Duration) (rep Report, err error) {
	var runs []*topicRun
	byTopic, now, n := make(map[queue.TopicID]*topicRun), s.Clock.Millis(), 0
	index := meta.Range{PK: record.OccurrencesPK, Limit: pageSize, Stale: slack > 0, IncludeDamaged: true}
	for o, queryErr := range meta.Records[*record.Occurrence](ctx, s.Meta, index) {
		if err = queryErr; err != nil {
			break
		}
		n++
		if o.At > now || n > maxDue {
			rep.Next = o.At
			break
		}
		t := byTopic[o.Topic]
		if t == nil {
			t = &topicRun{Service: s, now: now, slack: slack}
			byTopic[o.Topic] = t
			runs = append(runs, t)
		}
		t.due = append(t.due, o)
	}
	parallel.ForAtMost(maxParallelTopics, len(runs), func(i int) { runs[i].err = runs[i].run(ctx) })
	for _, t := range runs {
		rep.Appended += t.Appended
		rep.Next = queue.Earlier(rep.Next, t.Next)
		err = errors.Join(err, t.err)
	}
	return rep, err
}

// topicRun is a run's work on one topic. It handles the schedules one by one, because their transactions would conflict
// at the heads.
type topicRun struct {
	*Service
	Report
	now   queue.Millis
	slack time.Duration
	due   []*record.Occurrence
	// topic is nil if the topic was deleted.
	topic *catalog.Map
	err   error
}

func (t *topicRun) run(ctx context.Context) error {
	err := t.load(ctx)
	if err != nil {
		t.Next = t.due[0].At
		return err
	}
	for _, o := range t.due {
		if failed := t.catchUp(ctx, o); failed != nil {
			t.Next = queue.Earlier(t.Next, o.At)
			err = errors.Join(err, failed)
			if ctx.Err() != nil {
				break
			}
		}
	}
	return err
}

func (t *topicRun) load(ctx context.Context) error {
	id := t.due[0].Topic
	m, err := t.Catalog.OpenID(ctx, cmp.Or(t.due[0].TopicName, string(id)), id)
	if err != nil && queue.CodeOf(err) != queue.CodeTopicNotFound {
		return err
	}
	t.topic = m
	return nil
}

// catchUp advances a schedule until it is no longer due. After a failure it reads the schedule again, which shows
// whether the write took effect. If the topic was deleted, catchUp deletes the schedule.
func (t *topicRun) catchUp(ctx context.Context, o *record.Occurrence) error {
	key := record.ScheduleKey(o.Topic, o.Name)
	retry := backoff.Retry{Limit: 1 + maxRetries, Delay: backoff.Contention, Jitter: t.IDs.Jitter}
	for t.topic != nil {
		old, version, err := meta.Fetch[*record.Schedule](ctx, t.Meta, key)
		if queue.Is(err, queue.KindNotFound) {
			return nil
		}
		if err == nil && t.isDue(old) {
			old, err = t.advance(ctx, old, version)
		}
		switch _, changed := meta.AsConditionFailed(err); {
		case err == nil && t.isDue(old):
			retry.Reset()
			continue
		case err == nil:
			t.Next = queue.Earlier(t.Next, old.Next)
			return nil
		case quota.IsFull(err):
			t.Next = queue.Earlier(t.Next, t.now.Add(fullRetryInterval))
			return nil
		case retry.IsLast():
			return contended(key, err)
		case changed:
			retry.SkipWait()
		case queue.Is(err, queue.KindSealed), queue.Is(err, queue.KindFenced):
			retry.SkipWait() // advance has the topic's new map, so the next attempt records the rejection
		case queue.CodeOf(err) == queue.CodeTopicNotFound:
			t.topic = nil
			continue
		case !queue.Retryable(err):
			return err
		}
		if !retry.Next(ctx) {
			return err
		}
	}
	_, err := t.Meta.Transact(ctx, []meta.Op{meta.Delete{Key: key, Kind: meta.KindSchedule}, meta.Delete{Key: o.Key(), Kind: o.Kind()}})
	return err
}

func (t *topicRun) isDue(s *record.Schedule) bool { return s.Next != 0 && s.Next <= t.now }

// advance appends the message of one occurrence and moves the schedule to the next. If the topic rejects the message,
// the error is recorded in the schedule and the occurrence is skipped. If there is no room for it, the occurrence stays due.
func (t *topicRun) advance(ctx context.Context, old *record.Schedule, version meta.Version) (*record.Schedule, error) {
	times, err := parse(old.Timing)
	if err != nil {
		return nil, err
	}
	at, next := old.Next, *old
	waiting := old.Error == waitingForRoom
	if t.now.Sub(at) > t.slack && !waiting {
		at = times.latest(at, t.now)
	}
	next.Next = times.next(at)
	repeated := at == old.Last // the schedule was rewound to before its last occurrence
	if repeated || old.Error == HeldByRestore && allPaused(t.topic) {
		_, err := t.Meta.Transact(ctx, t.replace(old, version, &next))
		return &next, err
	}
	prepared, rejection := t.prepareInScope(t.topic, old, at)
	if rejection != nil {
		next.Error = rejection.Error()
		if queue.Is(rejection, queue.KindSealed) {
			next.Next = 0 // a seal is permanent
		}
		_, err := t.Meta.Transact(ctx, t.replace(old, version, &next))
		if err == nil && next.Next != 0 && (next.Error != old.Error || !t.topic.Topic.IsMonitored(record.MonitoredSchedules)) {
			_ = t.Topics.NoteMonitored(ctx, t.topic, record.MonitoredSchedules) // if the mark is missing, the next rejection tries again
		}
		return &next, err
	}
	next.Last = at
	if !waiting || !t.isDue(&next) {
		next.Error = ""
	}
	_, err = prepared.Commit(ctx, t.replace(old, version, &next)...)
	t.topic = prepared.Topic()
	if quota.IsFull(err) && !waiting {
		held := *old
		held.Next = at
		held.Error = waitingForRoom
		_, writeErr := t.Meta.Transact(ctx, t.replace(old, version, &held))
		return nil, cmp.Or(writeErr, err)
	}
	if err != nil {
		return nil, err
	}
	t.Appended++
	return &next, nil
}

// allPaused reports whether a topic has subscriptions, and each of them is paused.
func allPaused(topic *catalog.Map) bool {
	for _, sub := range topic.Subscriptions {
		if !sub.Paused {
			return false
		}
	}
	return len(topic.Subscriptions) > 0
}

// prepareInScope is prepare for a stored schedule, which a rename of the topic may have suspended.
func (s *Service) prepareInScope(topic *catalog.Map, schedule *record.Schedule, at queue.Millis) (*produce.Prepared, error) {
	prepared, err := s.prepare(topic, schedule, at)
	if err == nil && outOfScope(topic, schedule) {
		return nil, errSuspended
	}
	return prepared, err
}

// prepare encodes the message of an occurrence. It must fit into a payload record, so that an occurrence is one write.
func (s *Service) prepare(topic *catalog.Map, schedule *record.Schedule, at queue.Millis) (*produce.Prepared, error) {
	prepared, err := s.Produce.Prepare(topic, messageOf(schedule, at))
	if err != nil {
		return nil, err
	}
	if size := prepared.Size(); size > queue.InlinePayloadBytes {
		return nil, queue.TooLarge("message", queue.InlinePayloadBytes, int64(size))
	}
	return prepared, nil
}

// replace returns the ops that replace old, which was read at version, by next. The first op is the conditional put.
func (t *topicRun) replace(old *record.Schedule, version meta.Version, next *record.Schedule) []meta.Op {
	put := meta.Put{Record: next, If: meta.At(version), Version: meta.NewVersion(t.IDs)}
	return append([]meta.Op{put}, t.moveOccurrence(old, next)...)
}

// messageOf returns the message for a schedule's occurrence at the given time.
func messageOf(s *record.Schedule, at queue.Millis) produce.Message {
	headers := make(map[string]string, len(s.Message.Headers)+2)
	maps.Copy(headers, s.Message.Headers)
	headers[HeaderName], headers[HeaderTime] = s.Name, at.String()
	return produce.Message{Key: s.Message.Key, Body: s.Message.Body, Headers: headers, TTL: s.Message.TTL}
}
