package topics

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Rename renames a topic in one transaction. If leaveLink is true, the old name becomes a link to it. Other processes
// keep accepting the old name until their cached Map expires or is invalidated. It is idempotent until the old name is
// reused.
//
// It first binds the references that still follow the topic's name, which costs one query for each topic (see prepareRename).
//
// Errors: NotFound with CodeTopicNotFound; Exists with CodeTopicExists if a topic or link has the new name; Invalid,
// also for a link, or if more than queue.MaxLinks lead to the topic; store errors.
func (s *Service) Rename(ctx context.Context, name, to string, leaveLink bool) (Status, error) {
	if err := cmp.Or(queue.ValidateTopicName("topic", name), queue.ValidateTopicName("to", to)); err != nil {
		return Status{}, err
	}
	id, err := s.commitRename(ctx, name, to, leaveLink)
	s.catalog.Invalidate(to)
	if err != nil {
		return Status{}, err
	}
	defer s.awaitInvalidation(ctx)
	if _, err := s.bindDanglingLinks(ctx, to); err != nil {
		return Status{}, queue.Unsure(err, true)
	}
	st, err := s.statusAfter(ctx, to, id)
	if err != nil {
		return Status{}, err
	}
	// The new name may suspend or resume the triggers that have a scope.
	s.changed(st.Map, slices.DeleteFunc(st.Triggered(), func(sub *record.Subscription) bool { return sub.Trigger.Scope == "" })...)
	return st, nil
}

// errNotPrepared ends the planning of a rename that is valid, but needs prepareRename first.
var errNotPrepared = errors.New("the references to the topic are not bound yet")

// commitRename validates, prepares and commits a rename, and returns the topic's ID.
//
// A reference starts to follow a name only when a topic with that name is deleted. So a preparation holds while the name record keeps its
// version, on which the transaction is conditional, and a concurrent change of the topic's record does not repeat it.
func (s *Service) commitRename(ctx context.Context, name, to string, leaveLink bool) (queue.TopicID, error) {
	var current, prepared *nameEntry
	for range maxAttempts {
		err := s.commit(ctx, name, func() (ops []meta.Op, err error) {
			current, ops, err = s.planRename(ctx, name, to, leaveLink)
			if err == nil && len(ops) > 0 && (prepared == nil || prepared.Topic != current.Topic || prepared.version != current.version) {
				return nil, errNotPrepared
			}
			return ops, err
		})
		if err == nil {
			return current.Topic, nil
		}
		if !errors.Is(err, errNotPrepared) {
			return "", err
		}
		if err := s.prepareRename(ctx, current.Name); err != nil {
			return "", err
		}
		prepared = current
	}
	return "", catalog.ContentionError("rename topic", name)
}

// planRename returns the topic's current name, and the transaction that changes it. There are no ops if it has been renamed already.
func (s *Service) planRename(ctx context.Context, name, to string, leaveLink bool) (*nameEntry, []meta.Op, error) {
	const op = "rename topic"
	old, err := s.lookupName(ctx, name)
	if err != nil {
		return nil, nil, err
	}
	next, err := s.lookupName(ctx, to)
	switch {
	case err != nil:
		return nil, nil, err
	case next != nil && next.Former == name && (old == nil && !leaveLink || old != nil && leaveLink && old.Target == next.Topic):
		return next, nil, nil
	case old == nil:
		return nil, nil, catalog.NotFoundError(op, name, nil)
	case old.IsLink():
		return nil, nil, LinkError(ctx, op, name, old.Link)
	case next != nil && next.Topic == old.Topic && name != to:
		return nil, nil, errTornRead // renamed between the two reads
	case next != nil:
		return nil, nil, NameTakenError(ctx, op, next.Name)
	}
	now := s.clock.Millis()
	topic, moved := old.topic.Revised(now), *old.Name
	topic.Name = to
	moved.Name, moved.First, moved.Former = to, cmp.Or(moved.First, name), name
	oldNameOp := meta.Op(meta.Delete{Key: old.Key(), If: meta.At(old.version), Kind: meta.KindName})
	if leaveLink {
		if topic.Links, err = withLink(topic, name); err != nil {
			return nil, nil, err
		}
		link := &record.Name{Name: name, Target: topic.ID, Link: to, Created: now, Scope: catalog.ScopeOf(ctx), Advisory: old.Advisory}
		oldNameOp = s.putAt(link, old.version)
	}
	former, err := s.recordFormerTopic(ctx, name, topic.ID, name)
	if err != nil {
		return nil, nil, err
	}
	links, err := s.relink(ctx, old.topic.Links, to)
	return old, append([]meta.Op{
		s.putAt(topic, old.topicVersion), s.putNew(&moved), oldNameOp, former,
		meta.Put{Record: record.RenameMarker(), Version: meta.NewVersion(s.ids)},
	}, links...), err
}

// relink returns the ops that store a topic's new name in its links.
func (s *Service) relink(ctx context.Context, links []string, to string) (ops []meta.Op, _ error) {
	items, err := meta.GetEach(ctx, s.meta, links, record.NameKey)
	for _, item := range items {
		if old, ok := item.Record.(*record.Name); ok {
			link := *old
			link.Link = to
			ops = append(ops, s.putAt(&link, item.Version))
		}
	}
	return ops, err
}
