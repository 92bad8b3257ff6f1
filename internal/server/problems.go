package server

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// problems returns the problems that belong to no subscription, as far as a caller with the given scope may see them.
func (s *Server) problems(ctx context.Context, scope record.Scope) (all []wire.Problem) {
	if g := s.current(); g.journal != nil {
		all = s.losses.Problems(ctx, g.records, scope)
	}
	return append(all, s.outboxProblems(scope)...)
}
