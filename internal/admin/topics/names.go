package topics

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// nameEntry is a name record together with the record of the topic that it points to.
type nameEntry struct {
	*record.Name
	version meta.Version
	// topic is nil for a link whose topic is gone.
	topic        *record.Topic
	topicVersion meta.Version
}

// lookupName reads a name and its topic record. It returns nil if the name is free. If the topic's deletion was
// interrupted, it finishes that first.
func (s *Service) lookupName(ctx context.Context, name string) (_ *nameEntry, err error) {
	var e nameEntry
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

// reloadDirect reloads a topic for an irreversible change. It rejects a link, which might lead to a different topic
// when the request is retried.
func (s *Service) reloadDirect(ctx context.Context, op, name string) (*catalog.Map, error) {
	m, err := s.catalog.Reload(ctx, name)
	switch {
	case err != nil:
		return nil, err
	case m.Via != "":
		return nil, LinkError(ctx, op, name, m.Name)
	case m.Name != name:
		return nil, catalog.NotFoundError(op, name, nil) // renamed just now
	}
	return m, nil
}

// LinkError refuses a link in place of its topic.
func LinkError(ctx context.Context, op, name, target string) error {
	e := queue.Invalid("topic", nil, "%q is a link to %q; use the topic's own name, or repoint or delete the link", name, catalog.CallerOf(ctx).Visible.Redact(target))
	e.Op, e.Subject = op, name
	return e
}

// NameTakenError refuses a name that a topic or link has.
func NameTakenError(ctx context.Context, op string, by *record.Name) error {
	what := "a topic"
	if by.IsLink() {
		what = fmt.Sprintf("a link to %q", catalog.CallerOf(ctx).Visible.Redact(by.Link))
	}
	return &queue.Error{
		Op: op, Subject: by.Name, Kind: queue.KindExists, Code: queue.CodeTopicExists,
		Message: fmt.Sprintf("the name %q is taken by %s", by.Name, what),
	}
}
