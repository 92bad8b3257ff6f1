package topics

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// entry is a name with the topic whose id it holds.
type entry struct {
	*record.Name
	version meta.Version
	// topic is nil for a link whose topic is gone.
	topic        *record.Topic
	topicVersion meta.Version
}

// lookUp reads a name and its topic; nil if the name is free. It first finishes a deletion that was interrupted.
func (s *Service) lookUp(ctx context.Context, name string) (_ *entry, err error) {
	var e entry
	e.Name, e.version, err = meta.Fetch[*record.Name](ctx, s.meta, record.NameKey(name))
	if queue.Is(err, queue.KindNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	e.topic, e.topicVersion, err = meta.Fetch[*record.Topic](ctx, s.meta, record.TopicKey(cmp.Or(e.Topic, e.Target)))
	deleted := err == nil && e.topic.State == record.TopicDeleting
	switch {
	case e.IsLink() && (deleted || queue.Is(err, queue.KindNotFound)):
		e.topic = nil
	case err != nil:
		return nil, fmt.Errorf("topic of name %q: %w", name, err)
	case deleted:
		return nil, s.finishDelete(ctx, e.Name, e.version)
	}
	return &e, nil
}

// resolve reads the topic that a name leads to. A link whose topic is gone leads to what has that topic's name now.
func (s *Service) resolve(ctx context.Context, name string) (*Map, error) {
	rec, m, err := s.follow(ctx, name)
	for tries := 0; rec != nil && rec.IsLink() && queue.Is(err, queue.KindNotFound); tries++ {
		if tries == maxTries {
			return nil, tooBusy("open topic", name, false)
		}
		was := *rec
		heirName, heir, missing := s.follow(ctx, was.Link)
		if missing == nil && !heirName.Scope.Covers(heir.Name) {
			missing = suspended("link", was.Link)
		}
		// The link may have been pointed elsewhere before its topic was deleted, or before another took the name.
		if rec, m, err = s.follow(ctx, name); rec == nil || *rec != was || !queue.Is(err, queue.KindNotFound) {
			continue
		}
		if m, err = heir, missing; queue.Is(err, queue.KindNotFound) {
			return nil, dangling(name, was.Link)
		}
	}
	if err == nil && rec.IsLink() {
		if !rec.Scope.Covers(m.Name) {
			return nil, suspended("link", name)
		}
		m.Via = name
	}
	return m, err
}

// follow reads a name, and all of the partition of the topic whose id it holds.
func (s *Service) follow(ctx context.Context, name string) (*record.Name, *Map, error) {
	rec, _, err := meta.Fetch[*record.Name](ctx, s.meta, record.NameKey(name))
	if queue.Is(err, queue.KindNotFound) {
		return nil, nil, notFound("open topic", name, err)
	}
	if err != nil {
		return nil, nil, err
	}
	m, err := s.loadID(ctx, cmp.Or(rec.Link, name), cmp.Or(rec.Topic, rec.Target))
	return rec, m, err
}

// Refresh reads the topic of a map again, whatever has become of its name. Errors as Open.
func (s *Service) Refresh(ctx context.Context, m *Map) (*Map, error) {
	now, err := s.Reload(ctx, cmp.Or(m.Via, m.Name))
	if err == nil && now.ID() != m.ID() || queue.Is(err, queue.KindNotFound) {
		return s.loadID(ctx, m.Name, m.ID())
	}
	return now, err
}

// own reads a topic for a change that cannot be undone. It refuses a link, which may lead elsewhere when the call is repeated.
func (s *Service) own(ctx context.Context, op, name string) (*Map, error) {
	m, err := s.Reload(ctx, name)
	switch {
	case err != nil:
		return nil, err
	case m.Via != "":
		return nil, isLink(ctx, op, name, m.Name)
	case m.Name != name:
		return nil, notFound(op, name, nil) // renamed just now
	}
	return m, nil
}

func isLink(ctx context.Context, op, name, target string) error {
	e := queue.Invalid("topic", nil, "%q is a link to %q; give that name for the topic, or set or delete the link", name, ScopeOf(ctx).Redact(target))
	e.Op, e.Subject = op, name
	return e
}

func nameTaken(ctx context.Context, op string, by *record.Name) error {
	what := "a topic"
	if by.IsLink() {
		what = fmt.Sprintf("a link to %q", ScopeOf(ctx).Redact(by.Link))
	}
	return &queue.Error{
		Op: op, Subject: by.Name, Kind: queue.KindExists, Code: queue.CodeTopicExists,
		Message: fmt.Sprintf("the name %q is taken by %s", by.Name, what),
	}
}
