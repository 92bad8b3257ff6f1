package rest

import (
	"context"
	"net/http"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// Relations follows the references between topics. *topics.Service is one.
type Relations interface {
	DeadLetterBlock(ctx context.Context, topic string, sub *record.Subscription) (topics.DeadLetterBlock, error)
	DeadLetterSources(ctx context.Context, topic string, candidates []*record.Name) ([]topics.DeadLetterSource, error)
	Aliases(ctx context.Context, topic string) ([]string, error)
	CheckScopeOf(ctx context.Context, what, name string) error
}

// listDeadLetterSources searches one page of the topics that the caller may see, so that neither the entries nor the cursor
// reveal a name outside the token's prefixes.
func (s *server) listDeadLetterSources(c *call) error {
	candidates, next, err := s.visibleTopics(c)
	if err != nil {
		return err
	}
	sources, err := s.Relations.DeadLetterSources(c.Context(), c.topic, candidates)
	if err != nil {
		return err
	}
	out := wire.DeadLetterSourceList{Sources: make([]wire.DeadLetterSource, len(sources)), NextCursor: opaque(next)}
	for i, source := range sources {
		out.Sources[i] = wire.DeadLetterSource(source)
	}
	return s.writeJSON(c.w, http.StatusOK, out)
}

// deadLetterBlock returns the field dead_letter_blocked of a subscription's status.
func (s *server) deadLetterBlock(c *call, sub *record.Subscription) (string, error) {
	if !sub.DeadLetters() {
		return "", nil
	}
	block, err := s.Relations.DeadLetterBlock(c.Context(), c.topic, sub)
	return string(block), afterwards(c, err)
}
