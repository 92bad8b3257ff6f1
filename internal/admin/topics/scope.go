package topics

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// SendingScopeOf returns the scope to store with a reference that sends messages to other topics.
func SendingScopeOf(ctx context.Context) record.Scope {
	c := catalog.CallerOf(ctx)
	return c.Scope.WithDestinations(c.Destinations)
}

// CheckScope returns a Denied error if the caller has the request's right on a topic only through a link. A caller must pass
// it before it creates anything that would keep working after the link is deleted; what names that thing, as in "a fork".
func CheckScope(ctx context.Context, what string, m *catalog.Map) error {
	return checkOwnName(ctx, catalog.ScopeOf(ctx), what, m)
}

// CheckDestination is CheckScope for a topic to which messages will be sent.
func CheckDestination(ctx context.Context, what string, m *catalog.Map) error {
	return checkOwnName(ctx, catalog.CallerOf(ctx).Destinations, what, m)
}

func checkOwnName(ctx context.Context, scope record.Scope, what string, m *catalog.Map) error {
	if scope.Covers(m.Name) {
		return nil
	}
	return &queue.Error{
		Op: "check scope", Subject: m.Name, Kind: queue.KindDenied, Code: queue.CodeForbidden,
		Message: fmt.Sprintf("%q leads to a topic outside the token's prefixes, and %s would outlive that link; "+
			"use a token that covers the topic's own name",
			catalog.CallerOf(ctx).Visible.Redact(cmp.Or(m.Via, m.Name)), what),
	}
}

// CheckScopeOf is CheckScope for a name. A name that leads to no topic passes, so that the operation itself can report
// that.
func (s *Service) CheckScopeOf(ctx context.Context, what, name string) error {
	m, err := s.catalog.Reload(ctx, name)
	switch {
	case queue.Is(err, queue.KindNotFound):
		return nil
	case err != nil:
		return err
	}
	return CheckScope(ctx, what, m)
}

// ListMatching is List for one of the record.Scope.Patterns.
func (s *Service) ListMatching(ctx context.Context, pattern, cursor string, limit int) ([]*record.Name, string, error) {
	text, exact := record.ParsePattern(pattern)
	if !exact {
		return s.List(ctx, text, cursor, limit)
	}
	first, _, err := s.List(ctx, text, cursor, 1) // a name sorts before all others that begin with it
	if len(first) == 0 || first[0].Name != text {
		return nil, "", err
	}
	return first, "", err
}

// topicsIn lists the topics of a scope, without links. It may stop once it has found limit topics.
func (s *Service) topicsIn(ctx context.Context, scope record.Scope, limit int) (names []*record.Name, _ error) {
	for _, pattern := range scope.Patterns() {
		for cursor, more := "", true; more && len(names) < limit; more = cursor != "" {
			page, next, err := s.ListMatching(ctx, pattern, cursor, queue.MaxPageSize)
			if err != nil {
				return nil, err
			}
			names, cursor = append(names, slices.DeleteFunc(page, (*record.Name).IsLink)...), next
		}
	}
	return names, nil
}
