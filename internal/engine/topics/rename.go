package topics

import (
	"cmp"
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Rename gives a topic another name, in one transaction. With leaveLink the old name becomes a link to it. Other processes
// go on with the old name until their cached map expires. It is idempotent until the old name is used again.
//
// Errors: NotFound with CodeTopicNotFound; Exists with CodeTopicExists if a topic or link has the new name; Invalid, also for
// a link; the store's.
func (s *Service) Rename(ctx context.Context, name, to string, leaveLink bool) (Status, error) {
	if err := cmp.Or(queue.ValidateTopicName("topic", name), queue.ValidateTopicName("to", to)); err != nil {
		return Status{}, err
	}
	var id queue.TopicID
	err := s.commit(ctx, "rename topic", name, func() (ops []meta.Op, err error) {
		id, ops, err = s.planRename(ctx, name, to, leaveLink)
		return ops, err
	})
	s.cache.drop(to)
	if err != nil {
		return Status{}, err
	}
	st, err := s.statusAfter(ctx, to, id)
	if err != nil {
		return Status{}, err
	}
	for _, sub := range st.Triggered() {
		if sub.Trigger.Scope != "" { // the new name may suspend or resume it
			s.changed(st.Map, sub)
		}
	}
	return st, nil
}

func (s *Service) planRename(ctx context.Context, name, to string, leaveLink bool) (queue.TopicID, []meta.Op, error) {
	const op = "rename topic"
	old, err := s.lookUp(ctx, name)
	if err != nil {
		return "", nil, err
	}
	next, err := s.lookUp(ctx, to)
	switch {
	case err != nil:
		return "", nil, err
	case next != nil && next.Former == name && (old == nil && !leaveLink || old != nil && leaveLink && old.Target == next.Topic):
		return next.Topic, nil, nil
	case old == nil:
		return "", nil, notFound(op, name, nil)
	case old.IsLink():
		return "", nil, isLink(ctx, op, name, old.Link)
	case next != nil && next.Topic == old.Topic && name != to:
		return "", nil, errTorn // renamed between the two reads
	case next != nil:
		return "", nil, nameTaken(ctx, op, next.Name)
	}
	now := s.clock.Millis()
	topic, moved := old.topic.Revised(now), *old.Name
	topic.Name = to
	moved.Name, moved.First, moved.Former = to, cmp.Or(moved.First, name), name
	left := meta.Op(meta.Delete{Key: old.Key(), If: meta.At(old.version), Kind: meta.KindName})
	if leaveLink {
		if topic.Links, err = withLink(topic, name); err != nil {
			return "", nil, err
		}
		left = s.putAt(&record.Name{Name: name, Target: topic.ID, Link: to, Created: now, Scope: ScopeOf(ctx)}, old.version)
	}
	links, err := s.relink(ctx, old.topic.Links, to)
	return topic.ID, append([]meta.Op{
		s.putAt(topic, old.topicVersion), s.putNew(&moved), left,
		meta.Put{Record: &record.Progress{Name: record.Renames}, Version: meta.NewVersion(s.ids)},
	}, links...), err
}

// relink tells links the new name of their topic.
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
