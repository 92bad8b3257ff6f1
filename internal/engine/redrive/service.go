// Package redrive is the use case of sending dead letters back: to the subscription that gave them up, or to a topic of choice.
//
// Vocabulary: a redrive goes once through what a subscription had not finished at its start, segment by segment, predecessors first;
// a step is one transaction of it; the origin of a dead letter is the topic and subscription that gave it up.
//
// Invariants: a step appends its messages, ends them in their subscription and puts the redrive's record, all or nothing. So no
// message is lost or doubled, counts are exact, and nothing moves after a cancellation, whoever stops or stalls. There is no lease:
// of two processes that take the same step one succeeds (docs/internals/decisions/0043). A message that the filters at its destination would
// all exclude is not moved.
//
// Non-goals: changing messages; waiting for those that are in flight or delayed.
package redrive

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// DefaultSubscription is created for a redrive of a topic without subscriptions, to remember what was moved.
const DefaultSubscription = "redrive"

// maxTries bounds how often in a row one change is tried.
const maxTries = 10

// Deps are what a Service stands on. All are required, except Wake.
type Deps struct {
	Meta    meta.Store
	Topics  *topics.Service
	Consume *consume.Service
	IDs     *queue.IDs
	Clock   queue.Clock
	Logger  *slog.Logger
	// Wake wakes the leader after a start.
	Wake func()
}

// Service starts redrives and carries them on. Safe for concurrent use.
type Service struct {
	Deps
	notified chan struct{}
}

// New makes a Service.
func New(d Deps) *Service { return &Service{d, make(chan struct{}, 1)} }

// Start begins a redrive; Run does the work. If one with the same config is running it returns that, and created is false.
//
// Errors: NotFound with CodeTopicNotFound or CodeSubscriptionNotFound; Invalid; Denied as topics.CheckScope; Conflict with
// CodeRedriveRunning; the store's.
func (s *Service) Start(ctx context.Context, topic string, cfg record.RedriveConfig) (r *record.Redrive, created bool, err error) {
	if r, err = s.plan(ctx, topic, cfg); err != nil {
		return nil, false, err
	}
	ops := []meta.Op{
		meta.Put{Record: r, If: meta.Absent(), Version: meta.NewVersion(s.IDs)},
		meta.Put{Record: r.Request(), If: meta.Absent(), Version: meta.NewVersion(s.IDs)},
	}
	unknown := false
	for range maxTries {
		_, err = s.Meta.Transact(ctx, ops)
		switch refused, isRefused := meta.AsConditionFailed(err); {
		case queue.Is(err, queue.KindOutcomeUnknown):
			unknown = true
		case err == nil, isRefused && refused.Index == 0: // an earlier try has put it
			if s.Notify(); s.Wake != nil {
				s.Wake()
			}
			return r, true, nil
		case isRefused:
			other, _ := refused.Current.Record.(*record.RedriveRequest)
			r, err = s.same(ctx, other, r)
			return r, false, err
		default:
			return nil, false, queue.Unsure(err, unknown)
		}
	}
	return nil, false, err
}

// same is the running redrive, if that does what is wanted.
func (s *Service) same(ctx context.Context, running *record.RedriveRequest, want *record.Redrive) (*record.Redrive, error) {
	have, _, err := s.fetch(ctx, running.Topic, running.ID)
	if err != nil {
		return nil, err
	}
	a, errA := json.Marshal(have.RedriveConfig)
	b, errB := json.Marshal(want.RedriveConfig)
	if err := cmp.Or(errA, errB); err != nil || bytes.Equal(a, b) && have.SubscriptionID == want.SubscriptionID && have.Scope == want.Scope {
		return have, err
	}
	return nil, &queue.Error{
		Op: "start redrive", Subject: want.Name, Kind: queue.KindConflict, Code: queue.CodeRedriveRunning,
		Message: fmt.Sprintf("redrive %s is running from the subscription %q with other settings; wait for it, or cancel it", have.ID, have.Subscription),
	}
}

// plan makes the record of a new redrive.
func (s *Service) plan(ctx context.Context, topic string, cfg record.RedriveConfig) (*record.Redrive, error) {
	if err := cmp.Or(queue.Whole("rate", cfg.Rate, 0, queue.MaxRedriveRate), checkFilter(&cfg.Filter)); err != nil {
		return nil, err
	}
	m, err := s.Topics.Reload(ctx, topic)
	if err != nil {
		return nil, err
	}
	if err := topics.CheckScope(ctx, "a redrive", m); err != nil {
		return nil, err
	}
	now := s.Clock.Millis()
	r := &record.Redrive{
		Topic: m.ID(), ID: fmt.Sprintf("%011x%s", int64(now), s.IDs.ID()[:5]), Name: m.Name, RedriveConfig: cfg, Scope: topics.ScopeOf(ctx),
		Epoch: m.Topic.Epoch, Ends: make(map[queue.SegmentID]queue.Offset), State: record.RedriveRunning, Created: now, Modified: now,
	}
	if err := s.bindTarget(ctx, r); err != nil {
		return nil, err
	}
	sub, err := s.source(ctx, m, cfg.Subscription)
	if err != nil {
		return nil, err
	}
	st, err := s.Consume.StatusOf(ctx, m, sub, consume.StatusReads)
	if err != nil {
		return nil, err
	}
	r.Subscription, r.SubscriptionID, r.Total = sub.Name, sub.ID, st.Ready+st.InFlight+st.Delayed
	for _, one := range st.Segments {
		if seg := m.Segment(one.Segment); seg != nil && seg.Sealed == 0 {
			r.Ends[seg.ID] = one.End
		}
	}
	return r, nil
}

// bindTarget gives a redrive the id of the topic that To names, so that it follows a rename.
func (s *Service) bindTarget(ctx context.Context, r *record.Redrive) error {
	if r.To == "" {
		return nil
	}
	to, err := s.Topics.Reload(ctx, r.To)
	if err == nil {
		err = topics.CheckScope(ctx, "a redrive", to)
	}
	switch {
	case queue.Is(err, queue.KindNotFound):
		return queue.Invalid("to", nil, "there is no topic %q; create it first", r.To)
	case err != nil:
		return err
	case to.ID() == r.Topic:
		return queue.Invalid("to", nil, "must not be the topic that messages are taken from")
	case to.Topic.SealedOrFenced():
		return queue.Invalid("to", nil, "%s", barred(to))
	}
	r.ToID = to.ID()
	return nil
}

// source is the subscription to take messages from.
func (s *Service) source(ctx context.Context, m *topics.Map, name string) (*record.Subscription, error) {
	names := slices.Sorted(maps.Keys(m.Subscriptions))
	switch {
	case m.Subscriptions[name] != nil:
		return m.Subscriptions[name], nil
	case name != "":
		return nil, &queue.Error{
			Op: "start redrive", Subject: name, Kind: queue.KindNotFound, Code: queue.CodeSubscriptionNotFound,
			Message: "the topic has no such subscription; name one of the topic that has the dead letters",
		}
	case len(names) == 1:
		return m.Subscriptions[names[0]], nil
	case len(names) > 1:
		return nil, queue.Invalid("subscription", nil, "is required, as the topic has %d to take messages from: %s", len(names), strings.Join(names[:min(len(names), 10)], ", "))
	}
	sub, _, err := s.Topics.CreateSubscription(ctx, m.Name, DefaultSubscription, topics.SubscriptionDefaults(), topics.Start{Kind: topics.StartEarliest})
	return sub, err
}

// Get reads a redrive. Errors: NotFound with CodeTopicNotFound or CodeRedriveNotFound; the store's.
func (s *Service) Get(ctx context.Context, topic, id string) (*record.Redrive, error) {
	m, err := s.Topics.Open(ctx, topic)
	if err != nil {
		return nil, err
	}
	r, _, err := s.fetch(ctx, m.ID(), id)
	return r, err
}

func (s *Service) fetch(ctx context.Context, topic queue.TopicID, id string) (*record.Redrive, meta.Version, error) {
	if queue.ValidID(id) {
		if r, version, err := meta.Fetch[*record.Redrive](ctx, s.Meta, record.RedriveKey(topic, id)); !queue.Is(err, queue.KindNotFound) {
			return r, version, err
		}
	}
	return nil, 0, &queue.Error{Op: "find redrive", Kind: queue.KindNotFound, Code: queue.CodeRedriveNotFound, Message: "the topic has no such redrive"}
}

// List gives up to limit redrives of a topic, the newest first, and the cursor of the next page or "".
func (s *Service) List(ctx context.Context, topic, cursor string, limit int) (page []*record.Redrive, next string, _ error) {
	if cursor != "" && !queue.ValidID(cursor) {
		return nil, "", queue.Invalid("cursor", nil, "is not a cursor that a listing returned")
	}
	m, err := s.Topics.Open(ctx, topic)
	if err != nil {
		return nil, "", err
	}
	q := meta.Range{PK: record.RedrivePK(m.ID()), To: cursor, Reverse: true, Limit: min(limit+1, meta.MaxQueryLimit)}
	for item, err := range meta.All(ctx, s.Meta, q) {
		if err != nil {
			return nil, "", err
		}
		if len(page) == limit {
			return page, page[limit-1].ID, nil
		}
		if r, ok := item.Record.(*record.Redrive); ok {
			page = append(page, r)
		}
	}
	return page, "", nil
}

// Cancel ends a redrive; what it has moved stays moved. One that has ended is returned as it is. Errors as Get.
func (s *Service) Cancel(ctx context.Context, topic, id string) (*record.Redrive, error) {
	m, err := s.Topics.Open(ctx, topic)
	if err != nil {
		return nil, err
	}
	unknown := false
	for try := 0; ; try++ {
		r, version, err := s.fetch(ctx, m.ID(), id)
		if err != nil || r.State != record.RedriveRunning {
			return r, queue.Unsure(err, unknown)
		}
		ended := *r
		ended.State = record.RedriveCanceled
		if err = s.end(ctx, &ended, version); err == nil {
			return &ended, nil
		}
		// It races with the steps, which follow each other closely.
		if unknown = unknown || queue.Is(err, queue.KindOutcomeUnknown); !queue.Retryable(err) || try == maxTries*maxTries {
			return nil, queue.Unsure(err, unknown)
		}
	}
}

// end puts a redrive in its final state.
func (s *Service) end(ctx context.Context, r *record.Redrive, version meta.Version) error {
	r.Modified, r.Ends = s.Clock.Millis(), nil
	_, err := s.Meta.Transact(ctx, []meta.Op{
		meta.Put{Record: r, If: meta.At(version), Version: meta.NewVersion(s.IDs)},
		meta.Delete{Key: r.Request().Key(), Kind: meta.KindRedriveRequest},
	})
	if err == nil {
		s.Logger.InfoContext(ctx, "redrive ended", "topic", r.Name, "id", r.ID, "state", r.State, "moved", r.Moved, "skipped", r.Skipped)
	}
	return err
}
