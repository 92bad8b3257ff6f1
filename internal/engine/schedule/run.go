package schedule

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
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
	// pageSize occurrences are about one read unit.
	pageSize = 16
	// maxDue bounds the schedules of one run, parallel the topics that it works on at once.
	maxDue   = 10_000
	parallel = 8
	// tickSlack is how late an occurrence can be without an outage: ticks come once a minute, at any second of it.
	tickSlack = 2 * time.Minute
)

// Report is what a run has done.
type Report struct {
	// Appended counts messages; it misses those whose transaction lost its answer.
	Appended int
	// Next is when to run again, 0 if there is no schedule. It says nothing after an error.
	Next queue.Millis
}

// Run appends the latest occurrence of each schedule that is due. If none is, it costs one query. A topic that fails does not
// affect others; the errors are joined, and the next run goes on.
func (s *Service) Run(ctx context.Context) (Report, error) { return s.run(ctx, 0) }

// Tick is Run for a caller that comes once a minute: what fell due since its last call was not missed, and is all appended. The
// query is at half the price, and may leave what was put just now to the next tick.
func (s *Service) Tick(ctx context.Context) (Report, error) { return s.run(ctx, tickSlack) }

func (s *Service) run(ctx context.Context, slack time.Duration) (rep Report, err error) {
	var visits []*visit
	byTopic, now, n := make(map[queue.TopicID]*visit), s.Clock.Millis(), 0
	for o, failed := range meta.Records[*record.Occurrence](ctx, s.Meta, meta.Range{PK: record.OccurrencesPK, Limit: pageSize, Stale: slack > 0}) {
		if err = failed; err != nil {
			break
		}
		if n++; o.At > now || n > maxDue {
			rep.Next = o.At
			break
		}
		v := byTopic[o.Topic]
		if v == nil {
			v = &visit{Service: s, now: now, slack: slack}
			byTopic[o.Topic], visits = v, append(visits, v)
		}
		v.due = append(v.due, o)
	}
	var all errgroup.Group
	all.SetLimit(parallel)
	for _, v := range visits {
		all.Go(func() error { v.err = v.run(ctx); return nil })
	}
	_ = all.Wait() // the visits have the errors
	for _, v := range visits {
		rep.Appended, rep.Next, err = rep.Appended+v.Appended, Earlier(rep.Next, v.Next), errors.Join(err, v.err)
	}
	return rep, err
}

// visit is a run's work on one topic. Its schedules take turns, as their transactions would collide at the heads.
type visit struct {
	*Service
	Report
	now   queue.Millis
	slack time.Duration
	due   []*record.Occurrence
	// topic is nil if it was deleted.
	topic *topics.Map
	// ahead is the time of a head's last append, if that was far ahead of our clock.
	ahead queue.Millis
	err   error
}

func (v *visit) run(ctx context.Context) error {
	err := v.load(ctx)
	if err != nil {
		return err
	}
	for _, o := range v.due {
		if err = errors.Join(err, v.catchUp(ctx, o)); err != nil && ctx.Err() != nil {
			break
		}
	}
	return err
}

func (v *visit) load(ctx context.Context) error {
	id := v.due[0].Topic
	m, err := v.Topics.OpenID(ctx, cmp.Or(v.due[0].TopicName, string(id)), id)
	if err != nil && queue.CodeOf(err) != queue.CodeTopicNotFound {
		return err
	}
	v.topic = m
	return nil
}

// catchUp advances a schedule until it is not due. After a failure it reads the schedule, which tells what has happened.
func (v *visit) catchUp(ctx context.Context, o *record.Occurrence) error {
	key := record.ScheduleKey(o.Topic, o.Name)
	for tries := 0; v.topic != nil; {
		old, version, err := meta.Fetch[*record.Schedule](ctx, v.Meta, key)
		if queue.Is(err, queue.KindNotFound) {
			return nil
		}
		if err == nil && v.isDue(old) {
			old, err = v.advance(ctx, old, version)
		}
		switch r, refused := meta.AsConditionFailed(err); {
		case err == nil && v.isDue(old):
			tries = 0
			continue
		case err == nil:
			v.Next = Earlier(v.Next, old.Next)
			return nil
		case tries == maxTries:
			return tooBusy(key, err)
		case refused:
			err = v.makeWay(ctx, r)
		case queue.Retryable(err) && queue.Backoff{First: 5 * time.Millisecond, Last: 200 * time.Millisecond}.Wait(ctx, tries, v.IDs.Jitter) == nil:
			err = nil
		}
		if tries++; err != nil {
			return err
		}
	}
	_, err := v.Meta.Transact(ctx, []meta.Op{meta.Delete{Key: key, Kind: meta.KindSchedule}, meta.Delete{Key: o.Key(), Kind: o.Kind()}})
	return err
}

func (v *visit) isDue(s *record.Schedule) bool { return s.Next != 0 && s.Next <= v.now }

// advance deals with one occurrence. If the topic refuses the message, that is noted and the occurrence skipped.
func (v *visit) advance(ctx context.Context, old *record.Schedule, version meta.Version) (*record.Schedule, error) {
	times, err := parse(old.Timing)
	if err != nil {
		return nil, err
	}
	at, next := old.Next, *old
	if v.now.Sub(at) > v.slack {
		at = times.latest(at, v.now)
	}
	next.Next = times.next(at)
	op, refusal := v.Produce.Prepare(v.topic, messageOf(old, at))
	if refusal == nil && outOfScope(v.topic, old) {
		refusal = errSuspended
	}
	if refusal != nil {
		if next.Error = refusal.Error(); queue.Is(refusal, queue.KindSealed) {
			next.Next = 0 // a seal is for good
		}
		_, err := v.Meta.Transact(ctx, v.replace(old, version, &next))
		return &next, err
	}
	next.Last, next.Error, op.Deadline = at, "", max(op.Deadline, v.ahead.Add(queue.CommitTimeout))
	results, err := v.Meta.Transact(ctx, append(v.replace(old, version, &next), op))
	if err != nil {
		return nil, err
	}
	v.Appended++
	v.Produce.AfterCommit(ctx, v.topic, results[len(results)-1])
	return &next, nil
}

// makeWay deals with the reason why a head has refused.
func (v *visit) makeWay(ctx context.Context, r *meta.ConditionFailed) error {
	if r.Index == 0 { // the schedule has changed
		return nil
	}
	if r.Current != nil {
		switch head, _ := r.Current.Record.(*record.Head); r.Reason {
		case meta.ReasonTailFull:
			return v.Produce.Log.Roll(ctx, head)
		case meta.ReasonLate:
			v.ahead = head.LastAppend
			return nil
		default:
		}
	}
	return v.load(ctx)
}

func messageOf(s *record.Schedule, at queue.Millis) produce.Message {
	headers := make(map[string]string, len(s.Message.Headers)+2)
	maps.Copy(headers, s.Message.Headers)
	headers[HeaderName], headers[HeaderTime] = s.Name, at.String()
	return produce.Message{Key: s.Message.Key, Body: s.Message.Body, Headers: headers, TTL: s.Message.TTL}
}
