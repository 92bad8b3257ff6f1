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
			return nil, NameTakenError(ctx, "link topic", old.Name)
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
	if err != nil {
		return link, created, err
	}
	if repointed {
		s.awaitInvalidation(ctx)
	}
	_, err = s.bindDanglingLinks(ctx, name)
	return link, created, queue.Unsure(err, true)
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
	detach, err := s.detach(ctx, old)
	return append([]meta.Op{put, s.putAt(&topic, m.Version)}, detach...), err
}

// withLink returns a topic's sorted links with name added.
func withLink(t *record.Topic, name string) ([]string, error) {
	if len(t.Links) >= queue.MaxLinks {
		return nil, queue.Invalid("link", queue.MaxLinks, "the topic has %d links already", len(t.Links))
	}
	i, _ := slices.BinarySearch(t.Links, name)
	return slices.Insert(slices.Clone(t.Links), i, name), nil
}

// detach returns the ops that remove a link from its topic's record, or from the record.DanglingLinks of a deleted topic. link may
// be nil.
func (s *Service) detach(ctx context.Context, link *nameEntry) ([]meta.Op, error) {
	if link == nil {
		return nil, nil
	}
	if link.topic == nil {
		return s.forgetDanglingLink(ctx, link.Name)
	}
	topic := *link.topic
	topic.Links = slices.DeleteFunc(slices.Clone(topic.Links), func(name string) bool { return name == link.Name.Name })
	former, err := s.recordFormerTopic(ctx, link.Name.Name, topic.ID, link.Link)
	return []meta.Op{s.putAt(&topic, link.topicVersion), former}, err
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
		if !MayDelete(ctx, Instance{Created: e.Created}) {
			return nil, &queue.Error{
				Op: "delete link", Subject: name, Kind: queue.KindNotFound, Code: queue.CodeLinkNotFound, Message: "the link was created again",
			}
		}
		detach, err := s.detach(ctx, e)
		return append(detach, meta.Delete{Key: e.Key(), If: meta.At(e.version), Kind: meta.KindName}), err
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
