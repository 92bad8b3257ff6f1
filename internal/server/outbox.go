package server

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// Outboxes drains the outboxes of applications. Package outboxes implements it, so that programs that embed a server do
// not link a PostgreSQL driver.
type Outboxes interface {
	prometheus.Collector
	// Start begins to drain into sys. stop returns when the stores are no longer in use. After that, Start may be
	// called with another system.
	Start(sys *system.System) (stop func())
	// Close closes the connections to the databases, after the last drain has stopped.
	Close()
	// Problems returns the problems that a caller with the given scope may see.
	Problems(record.Scope) []wire.Problem
}

// DrainOutboxes makes s drain the outboxes until it is closed, and report their problems and metrics. It may be called
// once, before Close. It is not a method, because the methods of Server are part of the API of pkg/local.
func DrainOutboxes(s *Server, outboxes Outboxes) {
	g := s.current()
	stop := outboxes.Start(g.sys)
	s.background.Go(func() {
		defer outboxes.Close()
		for {
			<-g.lifetime.Done()
			stop()
			if s.lifetime.Err() != nil {
				return
			}
			g = s.current()
			stop = outboxes.Start(g.sys)
		}
	})
	s.metrics.registry.MustRegister(outboxes)
	s.outboxes.Store(&outboxes)
}

func (s *Server) outboxProblems(scope record.Scope) []wire.Problem {
	if outboxes := s.outboxes.Load(); outboxes != nil {
		return (*outboxes).Problems(scope)
	}
	return nil
}
