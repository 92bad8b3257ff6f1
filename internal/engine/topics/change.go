package topics

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// delayedSlack is for how much longer than the longest delay consumers look for delayed messages of a topic that no longer
// delays: producers may still have the old config cached, and promotion may be late. After that, the
// periodic promotion finds them.
const delayedSlack = time.Hour

// Update changes a topic's config. Errors: NotFound with CodeTopicNotFound; Invalid if the resulting config is; Conflict
// if the topic is being changed by others all the time.
func (s *Service) Update(ctx context.Context, name string, patch wire.TopicPatch) (Status, error) {
	return s.UpdateIf(ctx, name, patch, nil)
}

// UpdateIf is Update with an optional precondition on the current topic record. Its error is returned unchanged.
func (s *Service) UpdateIf(ctx context.Context, name string, patch wire.TopicPatch, precondition func(*record.Topic) error) (Status, error) {
	check := func(t *record.Topic) error {
		if at := patch.IfModifiedAt; at != 0 && t.Modified != at.Millis() {
			return &queue.Error{
				Kind: queue.KindConflict, Code: queue.CodeConflict, Field: wire.FieldIfModifiedAt,
				Message: fmt.Sprintf("the topic was last modified at %s, not at %s; read it again", t.Modified, at),
			}
		}
		return permitted(precondition, t)
	}
	m, err := s.Reload(ctx, name)
	if err != nil {
		return Status{}, err
	}
	if err := check(m.Topic); err != nil {
		return Status{}, err
	}
	if changesScaling(&patch) {
		// The request to rebalance comes first, and stays for some minutes: otherwise a crash in between would leave new
		// bounds that the leader does not act on. It replaces an existing one, which a leader that has read the old
		// config may be about to remove.
		if err := s.requestRebalance(ctx, s.newRequest(m), meta.Any()); err != nil {
			return Status{}, err
		}
	}
	_, err = swap(ctx, s, record.TopicKey(m.ID()), func(old *record.Topic) (*record.Topic, error) {
		if old.State == record.TopicDeleting {
			return nil, notFound("update topic", name, nil)
		}
		if err := check(old); err != nil {
			return nil, err
		}
		return s.patched(old, &patch)
	}, s.workFor(m, &patch)...)
	s.cache.drop(m.Name)
	if err != nil {
		if queue.Is(err, queue.KindNotFound) {
			return Status{}, notFound("update topic", name, err)
		}
		return Status{}, err
	}
	if changesScaling(&patch) {
		s.wakeLeader()
	}
	return s.statusAfter(ctx, name, m.ID())
}

// patched is the record of a topic after a patch.
func (s *Service) patched(old *record.Topic, patch *wire.TopicPatch) (*record.Topic, error) {
	config, err := PatchConfig(old.Config, *patch)
	if err != nil {
		return nil, err
	}
	now := s.clock.Millis()
	topic := old.Revised(now)
	topic.Config = config
	if s.raisesAge(old, patch) {
		topic.AgeRaised = topic.Modified
	}
	if before, after := old.Config.Times(), config.Times(); before.AllowsDelay() != after.AllowsDelay() || (before.DefaultDelay > 0) != (after.DefaultDelay > 0) ||
		(before.DedupWindow > 0) != (after.DedupWindow > 0) {
		topic.TimesChanged = now
	}
	if old.Config.DefaultDelay > 0 {
		// Even if the default delay stays above 0: max_delay may become shorter now, and the default delay 0 later.
		topic.DelayedUntil = max(old.DelayedUntil, now.Add(old.Config.MaxDelay+delayedSlack))
	}
	return topic, nil
}

// workFor tells the compactor of a patch, if it has to know.
func (s *Service) workFor(m *Map, patch *wire.TopicPatch) []meta.Op {
	var work []meta.Op
	if patch.Retention != nil && *patch.Retention != (wire.Retention{}) {
		work = append(work, s.retentionWork(m.ID(), s.clock.Millis()))
	}
	if patch.Files != nil || patch.Compaction != nil || patch.CompactUnread != nil || patch.TombstoneGrace != nil {
		work = append(work, s.compactionWork(m, s.clock.Millis()))
	}
	return work
}

// permitted asks the condition of a patch, if it has one.
func permitted[T any](condition func(T) error, record T) error {
	if condition == nil {
		return nil
	}
	return condition(record)
}

// ExpectDelayed makes claims look for delayed messages of a topic without default delay until that time, and a while
// after: such a topic costs them nothing as long as nothing is delayed. It must have succeeded before an entry is put.
// The topic's record is written once an hour at most, as long as delays are alike.
func (s *Service) ExpectDelayed(ctx context.Context, m *Map, until queue.Millis) error {
	known := func(t *record.Topic) bool {
		return t.Config.DefaultDelay > 0 || t.DelayedUntil >= until.Add(delayedSlack)
	}
	if known(m.Topic) {
		return nil
	}
	_, err := swap(ctx, s, record.TopicKey(m.ID()), func(old *record.Topic) (*record.Topic, error) {
		if old.SealedOrFenced() && !m.Topic.EverDelayed() { // the seal or fence may not have waited for the map's lease
			return nil, tooBusy("delay messages", m.Name, false)
		}
		if known(old) {
			return old, nil
		}
		topic := *old
		topic.DelayedUntil = until.Add(2 * delayedSlack)
		return &topic, nil
	})
	s.cache.drop(m.Name)
	return err
}

// AddDelayShards doubles the shards of a topic's delayed index, after the store has refused entries for being asked too
// much; not again if somebody did so since the map was read. more is false if there are as many as there may be.
func (s *Service) AddDelayShards(ctx context.Context, m *Map) (more bool, err error) {
	shards := 2 * max(m.Topic.DelayShards, 1)
	if shards > queue.DelayShards {
		return false, nil
	}
	seg := *m.Open[0]
	seg.DelayShards = shards
	_, err = swap(ctx, s, record.TopicKey(m.ID()), func(old *record.Topic) (*record.Topic, error) {
		if old.DelayShards >= shards {
			return old, nil
		}
		topic := *old
		topic.DelayShards = shards
		return &topic, nil
	}, meta.Put{Record: &seg, If: meta.At(m.SegmentVersion(seg.ID)), Version: meta.NewVersion(s.ids)})
	s.cache.drop(m.Name)
	return err == nil, err
}

// Delete removes a topic: it marks it as deleting, seals its heads, and then removes the name. If it is interrupted, the
// next call that deletes the topic, or creates one of that name, continues, or else the compactor, which
// learns of it by a meta.Removal. After Delete has returned nil, no commit to the topic can succeed, and the name is
// free. The compactor removes the messages after a grace period.
//
// Errors: NotFound with CodeTopicNotFound; Invalid for a link; the store's.
func (s *Service) Delete(ctx context.Context, name string) error {
	return s.deleteIf(ctx, name, nil)
}

func (s *Service) deleteIf(ctx context.Context, name string, condition func(*record.Topic) error) error {
	if err := queue.ValidateTopicName("topic", name); err != nil {
		return err
	}
	rec, version, err := meta.Fetch[*record.Name](ctx, s.meta, record.NameKey(name))
	if err != nil {
		if queue.Is(err, queue.KindNotFound) {
			return notFound("delete topic", name, err)
		}
		return err
	}
	if rec.IsLink() {
		return isLink(ctx, "delete topic", name, rec.Link)
	}
	note := &record.Removal{Due: s.clock.Millis().Add(removalDelay), Topic: rec.Topic, Name: name}
	_, err = swap(ctx, s, record.TopicKey(rec.Topic), func(old *record.Topic) (*record.Topic, error) {
		if old.Name != "" && old.Name != name {
			return nil, notFound("delete topic", name, nil) // renamed since
		}
		if old.State == record.TopicDeleting {
			return old, nil // so there is a removal, too
		}
		if err := permitted(condition, old); err != nil {
			return nil, err
		}
		topic := *old
		topic.State, topic.Modified = record.TopicDeleting, s.clock.Millis()
		return &topic, nil
	}, record.PutRemoval(note, s.ids))
	s.cache.drop(name)
	if err != nil {
		return err
	}
	// From here on nobody finds the topic any more, even if the rest fails.
	return queue.Unsure(s.finishDelete(ctx, rec, version), true)
}

// removalDelay is when the compactor continues a deletion that was interrupted.
const removalDelay = time.Minute

// finishDelete seals the heads of a topic in state deleting, then removes its name.
func (s *Service) finishDelete(ctx context.Context, name *record.Name, version meta.Version) error {
	m, err := s.readPartition(ctx, name.Name, name.Topic)
	if err != nil {
		return err
	}
	g, gctx := errgroup.WithContext(ctx)
	g.SetLimit(headReaders)
	for _, seg := range m.Segments {
		g.Go(func() error { return s.seal(gctx, seg) })
	}
	if err := g.Wait(); err != nil {
		return err
	}
	defer s.cache.drop(name.Name)
	err = s.sure(ctx, meta.Delete{Key: name.Key(), If: meta.At(version), Kind: name.Kind()})
	if r, ok := meta.AsConditionFailed(err); ok && r.Current != nil {
		if now, ok := r.Current.Record.(*record.Name); ok && now.Topic == name.Topic { // changed before the topic was marked
			err = s.sure(ctx, meta.Delete{Key: name.Key(), If: meta.At(r.Current.Version), Kind: name.Kind()})
		}
	}
	if isTaken(err) {
		return nil // the name is gone or belongs to a new topic: another caller has finished this deletion
	}
	return err
}

func (s *Service) seal(ctx context.Context, seg *record.Segment) error {
	return s.sure(ctx, record.Seal{Segment: seg.ID, Epoch: seg.Epoch})
}
