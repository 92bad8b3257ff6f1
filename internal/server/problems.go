package server

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// ProblemSource returns current problems, as far as a caller with the given scope may see them.
type ProblemSource func(context.Context, record.Scope) []wire.Problem

// ReportProblems adds the problems of the configuration, which only the program that has read it can know, to those of the
// server. It is not a method, which pkg/local would export.
func ReportProblems(s *Server, source ProblemSource) { s.configProblems.Store(&source) }

// problems returns the problems that belong to no row of the overview, as far as a caller with the given scope may see them.
// The API adds those of the deletion gate and of a copy.
func (s *Server) problems(ctx context.Context, scope record.Scope) []wire.Problem {
	set := s.current()
	all := append(s.cert.problems(), diskProblems(s.options.Disk, set.sys.Overview, scope)...)
	if s.options.StoreProblems != nil {
		all = append(all, s.options.StoreProblems(scope)...)
	}
	all = append(all, s.cert.reloadProblems(scope)...)
	if source := s.configProblems.Load(); source != nil {
		all = append(all, (*source)(ctx, scope)...)
	}
	if set.journal != nil {
		all = append(all, s.losses.Problems(ctx, set.records, scope)...)
	}
	all = append(all, set.sys.Maintenance.Problems(ctx)...)
	if len(set.sys.Diagnose.HoldProblems(ctx, scope)) > 0 { // the outboxes are the original's, which the advice would make a copy take over
		return all
	}
	return append(all, s.outboxProblems(scope)...)
}

// scrapedProblems returns the problems that belong to no row of the overview, for the metrics.
func (s *Server) scrapedProblems(ctx context.Context) []wire.Problem {
	set := s.current()
	gate := set.gateMonitor.BriefProblems(ctx) // first, because a slow outbox can use up the scrape's time
	hold := set.sys.Diagnose.HoldProblems(ctx, "")
	return slices.Concat(s.problems(ctx, ""), hold, gate)
}
