package topics

import (
	"cmp"
	"context"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Create creates a topic. It is idempotent: created is false if a topic of that name with the same config exists. A config
// without retention takes the default of the deployment, and fits an existing topic whatever that one's is: the default may have
// changed since.
//
// Name, topic and segments are written in one transaction. If there are too many segments for that, they are written
// first, in several transactions, and become reachable by the last one, which writes name and topic: a crash leaves
// unreachable records, but never an incomplete topic. A meta.Removal that is written before them, and deleted by the
// last transaction, makes the compactor clean up after a crash.
//
// Errors: Exists with CodeTopicExists if the existing topic has a different config; Invalid for config and
// name (field "topic"); the store's. After OutcomeUnknown, the same call can be repeated.
func (s *Service) Create(ctx context.Context, name string, cfg Config) (Status, bool, error) {
	if err := queue.ValidateTopicName("topic", name); err != nil {
		return Status{}, false, err
	}
	anyRetention := cfg.Retention == (Retention{})
	if cfg.Retention.Age == KeepAll {
		cfg.Retention = Retention{}
	} else {
		cfg = s.withDefault(cfg)
	}
	config, err := complete(cfg)
	if err != nil {
		return Status{}, false, err
	}
	for range maxTries {
		found, err := s.existing(ctx, name)
		if err != nil {
			return Status{}, false, err
		}
		if found != nil {
			if anyRetention {
				config.Retention = found.Config.Retention
			}
			if how := differences(found.Config, config); len(how) > 0 {
				return Status{}, false, &queue.Error{
					Op: "create topic", Subject: name, Kind: queue.KindExists, Code: queue.CodeTopicExists,
					Message: "the topic already exists with a different configuration (" + strings.Join(how, "; ") + "); use PATCH to change it",
				}
			}
			status, err := s.Status(ctx, name)
			if queue.Is(err, queue.KindNotFound) {
				continue // deleted since
			}
			return status, false, err
		}
		status, again, err := s.create(ctx, name, config)
		if !again {
			return status, err == nil, err
		}
	}
	return Status{}, false, tooBusy("create topic", name, false)
}

// existing finds the topic that a name leads to; nil if the name is free.
func (s *Service) existing(ctx context.Context, name string) (*record.Topic, error) {
	e, err := s.lookUp(ctx, name)
	switch {
	case e == nil:
		return nil, err
	case e.topic != nil && e.Scope.Covers(e.Link):
		return e.topic, nil
	}
	m, err := s.Reload(ctx, name)
	if queue.Is(err, queue.KindNotFound) {
		return nil, nameTaken(ctx, "create topic", e.Name)
	}
	if err != nil {
		return nil, err
	}
	return m.Topic, nil
}

// create makes one attempt; again means that the name has been taken in the meantime.
func (s *Service) create(ctx context.Context, name string, config record.TopicConfig) (_ Status, again bool, _ error) {
	now := s.clock.Millis()
	m := &Map{Name: name, Topic: &record.Topic{
		ID: s.ids.Topic(), State: record.TopicOpen, Epoch: 1, Config: config, Created: now, Modified: now,
	}}
	ops := s.firstSegments(m, config.MinSegments, nil)
	last := []meta.Op{
		s.putNew(&record.Name{Name: name, Topic: m.Topic.ID, Created: now}),
		s.putNew(m.Topic),
	}
	last = append(last, s.firstWork(m, now.Add(cmp.Or(config.Retention.Age, firstVisit)))...)
	if len(ops)+len(last) > meta.MaxTransactOps {
		note := record.PutRemoval(&record.Removal{Due: now.Add(queue.GracePeriod), Topic: m.Topic.ID, Pending: true}, s.ids)
		note.If = meta.Absent()
		if err := s.putAll(ctx, []meta.Op{note}); err != nil {
			return Status{}, false, err
		}
		last = append(last, meta.Delete{Key: note.Target(), If: meta.At(note.Version), Kind: meta.KindRemoval})
	}
	for len(ops)+len(last) > meta.MaxTransactOps {
		n := min(len(ops), meta.MaxTransactOps)
		if err := s.putAll(ctx, ops[:n]); err != nil {
			return Status{}, false, err
		}
		ops = ops[n:]
	}
	err := s.putAll(ctx, append(last, ops...))
	s.cache.drop(name)
	if isTaken(err) && meta.IsConditionFailed(err, meta.ReasonExists) {
		return Status{}, true, nil
	}
	if err != nil {
		return Status{}, false, err
	}
	m, err = m.index()
	return Status{Map: m, Policy: s.Policy(m)}, false, err
}

// firstSegments adds n segments to the map of a new topic, and gives the ops that put them. In a fork they succeed those of before.
func (s *Service) firstSegments(m *Map, n int, before []*record.Segment) (ops []meta.Op) {
	for _, r := range queue.Tile(n) {
		seg := &record.Segment{Topic: m.ID(), ID: s.ids.Segment(), Range: r, Epoch: m.Topic.Epoch, Created: m.Topic.Created}
		for _, p := range before {
			if p.Range.Overlaps(r) {
				seg.Predecessors = append(seg.Predecessors, p.ID)
			}
		}
		m.Segments = append(m.Segments, seg)
		ops = append(ops, s.putNew(seg), s.putNew(&record.Head{Segment: seg.ID, Epoch: seg.Epoch, Range: r}))
	}
	return ops
}

// firstWork tells the compactor of a new topic, if its config asks for anything; visit is when its retention is due.
func (s *Service) firstWork(m *Map, visit queue.Millis) (ops []meta.Op) {
	config := &m.Topic.Config
	if config.Retention != (Retention{}) || m.Topic.AgeRaised != 0 {
		ops = append(ops, s.retentionWork(m.ID(), visit))
	}
	if config.Compaction == record.LatestPerKey || config.Files != "" {
		ops = append(ops, s.compactionWork(m, m.Topic.Created.Add(queue.CompactAge+queue.ClockSlack)))
	}
	return ops
}
