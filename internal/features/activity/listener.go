package activity

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// A period lasts half as long as its subject has been active, from minPeriod to maxPeriod. So a single message causes few
	// visits, and steady traffic causes few writes of the entry.
	minPeriod = 30 * time.Second
	maxPeriod = 10 * time.Minute
	// retryInterval is how long a process that has gone ahead without an entry waits before it tries again.
	retryInterval = 5 * time.Second
	// setupTime is how long after its creation the settings of a topic change without an entry. A topic that is still empty has
	// no work, and its first message has an entry for longer than that.
	setupTime = 10 * time.Second
)

// change is a write's effect on one subject.
type change struct {
	subject queue.TopicID
	// affectsOthers means that the write can keep other topics from appending to the subject.
	affectsOthers bool
	// optional means that the write goes ahead if the index is throttled. Its work has a wake-up event as well, and a flood must
	// not depend on one partition.
	optional bool
}

// coverage holds the times until which changes need no store call.
type coverage struct{ until, affectsOthersUntil, optionalUntil queue.Millis }

// Listener returns the listener that records writes in the index. It must observe every write of the process. A write fails
// with KindThrottled or KindUnavailable if it cannot be recorded.
func (x *Index) Listener() meta.Listener { return meta.Listener{BeforeWrite: x.beforeWrite} }

// Touch records a change of a topic that the listener does not recognize.
func (x *Index) Touch(ctx context.Context, topic queue.TopicID) error {
	return x.recordAll(ctx, []change{{subject: topic}})
}

func (x *Index) beforeWrite(ctx context.Context, w meta.Write) error {
	var uncovered []change
	for op := range w.Ops() {
		c := changeOf(op)
		if c.subject != "" && !x.isCovered(c) && !slices.Contains(uncovered, c) && !x.isSetup(op, w) {
			uncovered = append(uncovered, c)
		}
	}
	if len(uncovered) == 0 {
		return nil
	}
	return x.recordAll(ctx, uncovered)
}

// changeOf returns the zero value for an op that gives the background tasks no work.
func changeOf(op meta.Op) change {
	switch op := op.(type) {
	case record.Append:
		if len(op.Refs) > 0 {
			return change{subject: op.Topic, optional: true}
		}
	case meta.Put:
		switch r := op.Record.(type) {
		case *record.Delayed:
			return change{subject: r.Topic}
		case *record.Topic:
			return change{subject: r.ID, affectsOthers: r.State != record.TopicOpen || r.Fenced() || r.Name != ""}
		case *record.Subscription:
			return change{subject: r.Topic}
		case *record.Name:
			if r.IsLink() {
				return change{subject: Links, affectsOthers: true}
			}
		case *record.Schedule:
			return change{subject: Schedules}
		case *record.RedriveRequest:
			return change{subject: Requests}
		case *record.RebalanceRequest:
			return change{subject: Requests, optional: true}
		}
	case meta.Delete:
		switch op.Kind {
		case meta.KindSubscription:
			topic, _ := record.TopicOfPK(op.Key.PK)
			return change{subject: topic, affectsOthers: true}
		case meta.KindName:
			return change{subject: Links, affectsOthers: true}
		}
	}
	return change{}
}

// isSetup reports whether op sets up a new topic, so that creating thousands of queues does not make them all active.
func (x *Index) isSetup(op meta.Op, w meta.Write) bool {
	put, ok := op.(meta.Put)
	if !ok || put.Record.Kind() != meta.KindTopic && put.Record.Kind() != meta.KindSubscription {
		return false
	}
	subject := changeOf(op).subject
	for other := range w.Ops() {
		put, _ := other.(meta.Put)
		if t, ok := put.Record.(*record.Topic); ok && t.ID == subject {
			isNew := x.Clock.Millis().Sub(t.Created).Abs() < setupTime
			return isNew && t.Depth == 0 && t.Pending == "" && !changeOf(other).affectsOthers // a fork begins with messages
		}
	}
	return false
}

func (x *Index) isCovered(c change) bool {
	known, _ := x.covered.Get(c.subject)
	until := known.until
	switch {
	case c.affectsOthers:
		until = known.affectsOthersUntil
	case c.optional:
		until = max(until, known.optionalUntil)
	}
	now := x.Clock.Millis()
	return now < until && until <= now.Add(maxPeriod+queue.ClockSlack) // the clock may have been set back
}

func (x *Index) recordAll(ctx context.Context, changes []change) error {
	if !x.Enabled() {
		return nil
	}
	err := parallel.Try(len(changes), func(i int) error { return x.record(ctx, changes[i]) })
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return meta.Canceled(ctx, "record activity")
	}
	kind, message := queue.KindUnavailable, "the metadata store failed; try again"
	if queue.Is(err, queue.KindThrottled) {
		kind, message = queue.KindThrottled, "the metadata store is throttled; try again"
	}
	// Only the text of the cause is kept. Its failed condition or hot partition would be mistaken for that of the caller's write.
	return &queue.Error{Op: "record activity", Kind: kind, Message: message, Err: errors.New(err.Error())}
}

// record makes an entry cover a change. It gives up without an error if the disk is full, because freeing space must not need
// space, and if the index is throttled and the change is optional.
func (x *Index) record(ctx context.Context, c change) error {
	unlock, err := x.recording.Lock(ctx, c.subject)
	if err != nil {
		return err
	}
	defer unlock()
	if x.isCovered(c) {
		return nil
	}
	key := record.ActivityKey(c.subject)
	entry, err := meta.UpdateWith(ctx, x.Meta, x.IDs, key, func(old *record.Activity) (*record.Activity, []meta.Op, error) {
		return x.covering(old, c), nil, nil
	})
	if queue.Is(err, queue.KindCorrupt) {
		entry = x.covering(nil, c)
		_, err = x.Meta.Apply(ctx, meta.Put{Record: entry, Version: meta.NewVersion(x.IDs)})
	}
	switch now := x.Clock.Millis(); {
	case err == nil:
		// The jitter keeps the processes of a flood from renewing the entry all at once.
		early := x.IDs.Jitter(entry.Until.Sub(now) / 4)
		x.covered.Add(c.subject, coverage{until: entry.Until.Add(-early), affectsOthersUntil: entry.AffectsOthersUntil})
	case queue.Is(err, queue.KindFull):
	case c.optional && queue.Is(err, queue.KindThrottled):
		x.covered.Add(c.subject, coverage{optionalUntil: now.Add(retryInterval)})
	default:
		return err
	}
	return nil
}

// covering returns old, which may be nil, if it covers a change for a while yet, and otherwise an entry with a new period.
func (x *Index) covering(old *record.Activity, c change) *record.Activity {
	now := x.Clock.Millis()
	next := record.Activity{Subject: c.subject, Due: now, Since: now}
	if old != nil && isPlausible(old, now) {
		next = *old
	}
	if now > next.Until.Add(linger) {
		next.Since = now
	}
	if next.Due > next.Until { // the leader has postponed the entry, perhaps by a wrong clock
		next.Due = now
	}
	period := min(max(now.Sub(next.Since)/2, minPeriod), maxPeriod)
	if next.Until < now.Add(period/2) {
		next.Until = now.Add(period)
	}
	if c.affectsOthers && next.AffectsOthersUntil < now.Add(minPeriod/2) {
		next.AffectsOthersUntil = now.Add(minPeriod)
		next.Until = max(next.Until, next.AffectsOthersUntil)
	}
	if old != nil && next == *old {
		return old
	}
	next.Name = cmp.Or(x.NameOf(c.subject), next.Name)
	next.Due = min(next.Due, now)
	return &next
}
