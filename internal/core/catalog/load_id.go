package catalog

import (
	"cmp"
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A topic's record has no name until the topic is renamed. This file serves the background tasks, which know topics by ID.

// NameOf returns a name that a topic has or once had, or "" if this process has not read the topic. It makes no store call.
func (s *Service) NameOf(id queue.TopicID) string {
	name, _ := s.names.Get(id)
	return name
}

func (s *Service) rememberName(id queue.TopicID, name string) {
	if name != string(id) { // some callers of OpenID pass the ID if they know no name
		s.names.Add(id, name)
	}
}

// OpenForJob is like OpenID, but name may be empty. If NameOf has none either, it searches the names of all topics.
func (s *Service) OpenForJob(ctx context.Context, name string, id queue.TopicID) (_ *Map, err error) {
	name = cmp.Or(name, s.NameOf(id))
	if name == "" {
		if name, err = s.findName(ctx, id); err != nil {
			return nil, err
		}
	}
	m, err := s.OpenID(ctx, name, id)
	if err == nil {
		s.requestArchiving(ctx, m)
	}
	return m, err
}

// findName returns a topic's name. It remembers the other names that it reads, so that one search serves many topics.
func (s *Service) findName(ctx context.Context, id queue.TopicID) (name string, _ error) {
	topic, _, err := meta.Fetch[*record.Topic](ctx, s.meta, record.TopicKey(id))
	switch {
	case queue.Is(err, queue.KindNotFound), err == nil && topic.State == record.TopicDeleting:
		return "", NotFoundError("open topic", string(id), err)
	case err != nil:
		return "", err
	case topic.Name != "":
		return topic.Name, nil
	}
	for listed, err := range meta.Records[*record.Name](ctx, s.meta, meta.Range{PK: record.NamespacePK, IncludeDamaged: true}) {
		if err != nil {
			return "", err
		}
		if !listed.IsLink() {
			s.rememberName(listed.Topic, listed.Name)
		}
		if listed.Topic == id {
			name = listed.Name
		}
	}
	return cmp.Or(name, string(id)), nil // it has no name yet, or that record is damaged
}
