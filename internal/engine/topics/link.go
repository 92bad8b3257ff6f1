package topics

import (
	"cmp"
	"context"
	"fmt"
	"slices"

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
	// Suspended: the link leads nowhere because its topic's name is outside the link's meta.Scope.
	Suspended bool
}

// Link makes a link, or points one to another topic, in one transaction. A link as target stands for its topic. Other processes
// follow when their cached map expires.
//
// Errors: NotFound with CodeTopicNotFound for the target; Exists with CodeTopicExists if a topic has the name; Invalid, also if
// the target has queue.MaxLinks already; Denied as CheckScope; the store's.
func (s *Service) Link(ctx context.Context, name, target string) (link Link, created bool, _ error) {
	if err := cmp.Or(queue.ValidateTopicName("link", name), queue.ValidateTopicName("target", target)); err != nil {
		return Link{}, false, err
	}
	err := s.commit(ctx, "link topic", name, func() ([]meta.Op, error) {
		old, err := s.lookUp(ctx, name)
		if err != nil {
			return nil, err
		}
		if old != nil && !old.IsLink() {
			return nil, nameTaken(ctx, "link topic", old.Name)
		}
		m, err := s.Reload(ctx, target)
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
			link.Created = old.Created
		}
		return s.planLink(ctx, link, old, m)
	})
	return link, created, err
}

// planLink returns the transaction that points a link to m; none if the link is as the caller wants it. old may be nil.
func (s *Service) planLink(ctx context.Context, link Link, old *entry, m *Map) (_ []meta.Op, err error) {
	scope, sameTarget := ScopeOf(ctx), old != nil && old.Target == m.ID()
	if sameTarget && !scope.TakesOver(old.Scope, m.Name) {
		return nil, nil
	}
	if err := CheckScope(ctx, "another link", m); err != nil {
		return nil, err
	}
	rec := &record.Name{Name: link.Name, Target: m.ID(), Link: m.Name, Created: link.Created, Scope: scope}
	put := s.putNew(rec)
	if old != nil {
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

// withLink gives the links of a topic with one more.
func withLink(t *record.Topic, name string) ([]string, error) {
	if len(t.Links) >= queue.MaxLinks {
		return nil, queue.Invalid("link", queue.MaxLinks, "the topic has %d links already", len(t.Links))
	}
	i, _ := slices.BinarySearch(t.Links, name)
	return slices.Insert(slices.Clone(t.Links), i, name), nil
}

// detach removes a link, if there is one, from the record of its topic.
func (s *Service) detach(link *entry) []meta.Op {
	if link == nil || link.topic == nil {
		return nil
	}
	topic := *link.topic
	topic.Links = slices.DeleteFunc(slices.Clone(topic.Links), func(name string) bool { return name == link.Name.Name })
	return []meta.Op{s.putAt(&topic, link.topicVersion)}
}

// ReadLink says where a link leads. Errors: NotFound with CodeLinkNotFound; Invalid; the store's.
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
	m, err := s.Reload(ctx, name)
	if link.Suspended = IsSuspended(err); err == nil {
		link.Target, link.Topic = m.Name, m.ID()
	} else if !queue.Is(err, queue.KindNotFound) {
		return Link{}, err
	}
	return link, nil
}

// Unlink removes a link; its topic stays. Errors as ReadLink.
func (s *Service) Unlink(ctx context.Context, name string) error {
	tried := false
	return s.commit(ctx, "delete link", name, func() ([]meta.Op, error) {
		e, err := s.linkNamed(ctx, "delete link", name)
		if tried && queue.CodeOf(err) == queue.CodeLinkNotFound {
			return nil, nil // the store's client may have sent the request twice
		}
		if tried = true; err != nil {
			return nil, err
		}
		return append(s.detach(e), meta.Delete{Key: e.Key(), If: meta.At(e.version), Kind: meta.KindName}), nil
	})
}

func (s *Service) linkNamed(ctx context.Context, op, name string) (*entry, error) {
	if err := queue.ValidateTopicName("link", name); err != nil {
		return nil, err
	}
	e, err := s.lookUp(ctx, name)
	if err != nil || e != nil && e.IsLink() {
		return e, err
	}
	missing := &queue.Error{Op: op, Subject: name, Kind: queue.KindNotFound, Code: queue.CodeLinkNotFound, Message: "the link does not exist"}
	if e != nil {
		missing.Message = "it is a topic, not a link"
	}
	return nil, missing
}
