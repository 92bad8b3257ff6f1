package topics

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Link is another name for a topic.
type Link struct {
	Name string
	// Target and Topic are the topic's name and id. Topic is empty if the link leads nowhere.
	Target  string
	Topic   queue.TopicID
	Created queue.Millis
	// Suspended is true if the link leads nowhere because its topic's name is outside the link's record.Scope.
	Suspended bool
}

// Link creates a link, or points an existing one to another topic, in one transaction. If target is itself a link, its
// topic is used. Other processes see the change when their cached Map expires or is invalidated.
//
// Errors: NotFound with CodeTopicNotFound for the target; Exists with CodeTopicExists if a topic has the name; Invalid,
// also if the target already has queue.MaxLinks; Denied as for CheckScope; store errors.
func (s *Service) Link(ctx context.Context, name, target string) (link Link, created bool, _ error) {
	if err := cmp.Or(queue.ValidateTopicName("link", name), queue.ValidateTopicName("target", target)); err != nil {
		return Link{}, false, err
	}
	repointed := false
	err := s.commit(ctx, name, func() ([]meta.Op, error) {
		old, err := s.lookupName(ctx, name)
		if err != nil {
			return nil, err
		}
		if old != nil && !old.IsLink() {
			return nil, nameTaken(ctx, "link topic", old.Name)
		}
		m, err := s.catalog.Reload(ctx, target)
		if queue.Is(err, queue.KindNotFound) {
			return nil, &queue.Error{
				Op: "link topic", Subject: target, Kind: queue.KindNotFound, Code: queue.CodeTopicNotFound, Field: "target",
				Message: fmt.Sprintf("there is no topic %q", target),
			}
		}
		if err != nil {
			return nil, err
		}
		link, created = Link{Name: name, Target: m.Name, Topic: m.ID(), Created: s.clock.Millis()}, old == nil
		if old != nil {
			link.Created, repointed = old.Created, repointed || old.Target != m.ID()
		}
		return s.planLink(ctx, link, old, m)
	})
	if err == nil && repointed {
		s.awaitInvalidation(ctx)
	}
	return link, created, err
}

// planLink returns the transaction that points a link to m, or no ops if nothing needs to change. old is nil for a new
// link.
func (s *Service) planLink(ctx context.Context, link Link, old *nameEntry, m *catalog.Map) (_ []meta.Op, err error) {
	scope, sameTarget := catalog.ScopeOf(ctx), old != nil && old.Target == m.ID()
	if sameTarget && !scope.TakesOver(old.Scope, m.Name) {
		return nil, nil
	}
	if err := CheckScope(ctx, "another link", m); err != nil {
		return nil, err
	}
	rec := &record.Name{Name: link.Name, Target: m.ID(), Link: m.Name, Created: link.Created, Scope: scope}
	put := s.putNew(rec)
	if old != nil {
		rec.Advisory = old.Advisory
		put = s.putAt(rec, old.version)
	}
	topic := *m.Topic
	if sameTarget { // only the scope changes; the topic is put so that a concurrent rename conflicts
		return []meta.Op{put, s.putAt(&topic, m.Version)}, nil
	}
	if topic.Links, err = withLink(&topic, link.Name); err != nil {
		return nil, err
	}
	return append([]meta.Op{put, s.putAt(&topic, m.Version)}, s.detach(old)...), nil
}

// withLink returns a topic's sorted links with name added.
func withLink(t *record.Topic, name string) ([]string, error) {
	if len(t.Links) >= queue.MaxLinks {
		return nil, queue.Invalid("link", queue.MaxLinks, "the topic has %d links already", len(t.Links))
	}
	i, _ := slices.BinarySearch(t.Links, name)
	return slices.Insert(slices.Clone(t.Links), i, name), nil
}

// detach returns the op that removes a link from its topic's record, or none if there is no such link or topic.
func (s *Service) detach(link *nameEntry) []meta.Op {
	if link == nil || link.topic == nil {
		return nil
	}
	topic := *link.topic
	topic.Links = slices.DeleteFunc(slices.Clone(topic.Links), func(name string) bool { return name == link.Name.Name })
	return []meta.Op{s.putAt(&topic, link.topicVersion)}
}

// ReadLink returns where a link leads.
//
// Errors: NotFound with CodeLinkNotFound; Invalid; store errors.
func (s *Service) ReadLink(ctx context.Context, name string) (Link, error) {
	e, err := s.linkNamed(ctx, "read link", name)
	if err != nil {
		return Link{}, err
	}
	link := Link{Name: name, Target: e.Link, Created: e.Created}
	if e.topic != nil && e.Scope.Covers(e.Link) {
		link.Topic = e.Target
		return link, nil
	}
	m, err := s.catalog.Reload(ctx, name)
	link.Suspended = catalog.IsSuspended(err)
	if err == nil {
		link.Target, link.Topic = m.Name, m.ID()
	} else if !queue.Is(err, queue.KindNotFound) {
		return Link{}, err
	}
	return link, nil
}

// Unlink deletes a link, but not its topic. Errors are as for ReadLink.
func (s *Service) Unlink(ctx context.Context, name string) error {
	err := s.commit(ctx, name, func() ([]meta.Op, error) {
		e, err := s.linkNamed(ctx, "delete link", name)
		if err != nil {
			return nil, err
		}
		return append(s.detach(e), meta.Delete{Key: e.Key(), If: meta.At(e.version), Kind: meta.KindName}), nil
	})
	if err == nil {
		s.awaitInvalidation(ctx)
	}
	return err
}

func (s *Service) linkNamed(ctx context.Context, op, name string) (*nameEntry, error) {
	if err := queue.ValidateTopicName("link", name); err != nil {
		return nil, err
	}
	e, err := s.lookupName(ctx, name)
	if err != nil || e != nil && e.IsLink() {
		return e, err
	}
	missing := &queue.Error{Op: op, Subject: name, Kind: queue.KindNotFound, Code: queue.CodeLinkNotFound, Message: "the link does not exist"}
	if e != nil {
		missing.Message = "it is a topic, not a link"
	}
	return nil, missing
}

// Rename renames a topic in one transaction. If leaveLink is true, the old name becomes a link to it. Other processes
// keep accepting the old name until their cached Map expires or is invalidated. It is idempotent until the old name is
// reused.
//
// Errors: NotFound with CodeTopicNotFound; Exists with CodeTopicExists if a topic or link has the new name; Invalid,
// also for a link; store errors.
func (s *Service) Rename(ctx context.Context, name, to string, leaveLink bool) (Status, error) {
	if err := cmp.Or(queue.ValidateTopicName("topic", name), queue.ValidateTopicName("to", to)); err != nil {
		return Status{}, err
	}
	var id queue.TopicID
	err := s.commit(ctx, name, func() (ops []meta.Op, err error) {
		id, ops, err = s.planRename(ctx, name, to, leaveLink)
		return ops, err
	})
	s.catalog.Invalidate(to)
	if err != nil {
		return Status{}, err
	}
	defer s.awaitInvalidation(ctx)
	st, err := s.statusAfter(ctx, to, id)
	if err != nil {
		return Status{}, err
	}
	// The new name may suspend or resume the triggers that have a scope.
	s.changed(st.Map, slices.DeleteFunc(st.Triggered(), func(sub *record.Subscription) bool { return sub.Trigger.Scope == "" })...)
	return st, nil
}

func (s *Service) planRename(ctx context.Context, name, to string, leaveLink bool) (queue.TopicID, []meta.Op, error) {
	const op = "rename topic"
	old, err := s.lookupName(ctx, name)
	if err != nil {
		return "", nil, err
	}
	next, err := s.lookupName(ctx, to)
	switch {
	case err != nil:
		return "", nil, err
	case next != nil && next.Former == name && (old == nil && !leaveLink || old != nil && leaveLink && old.Target == next.Topic):
		return next.Topic, nil, nil
	case old == nil:
		return "", nil, catalog.NotFoundError(op, name, nil)
	case old.IsLink():
		return "", nil, linkError(ctx, op, name, old.Link)
	case next != nil && next.Topic == old.Topic && name != to:
		return "", nil, errTornRead // renamed between the two reads
	case next != nil:
		return "", nil, nameTaken(ctx, op, next.Name)
	}
	now := s.clock.Millis()
	topic, moved := old.topic.Revised(now), *old.Name
	topic.Name = to
	moved.Name, moved.First, moved.Former = to, cmp.Or(moved.First, name), name
	oldNameOp := meta.Op(meta.Delete{Key: old.Key(), If: meta.At(old.version), Kind: meta.KindName})
	if leaveLink {
		if topic.Links, err = withLink(topic, name); err != nil {
			return "", nil, err
		}
		link := &record.Name{Name: name, Target: topic.ID, Link: to, Created: now, Scope: catalog.ScopeOf(ctx), Advisory: old.Advisory}
		oldNameOp = s.putAt(link, old.version)
	}
	links, err := s.relink(ctx, old.topic.Links, to)
	return topic.ID, append([]meta.Op{
		s.putAt(topic, old.topicVersion), s.putNew(&moved), oldNameOp,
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
