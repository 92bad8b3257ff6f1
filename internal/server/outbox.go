package server

import (
	"net/http"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/spillway-mq/spillway/internal/core/catalog"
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
	// Holds reports whether sys must not promote a topic's delayed messages yet, because the outboxes may cancel them. It is
	// also called before Start.
	Holds(sys *system.System, m *catalog.Map) bool
	// Close closes the connections to the databases, after the last drain has stopped.
	Close()
	// Len returns the number of outboxes, which may be 0.
	Len() int
	// Problems returns the problems that a caller with the given scope may see.
	Problems(record.Scope) []wire.Problem
}

// ExpectOutboxes wraps a Config.Prepare, which may be nil, so that the server holds promotions for the outboxes from its start.
// DrainOutboxes must follow.
func ExpectOutboxes(outboxes Outboxes, prepare func(http.Handler) error) func(http.Handler) error {
	return func(api http.Handler) error {
		if config, ok := api.(ConfigAPI); ok {
			config.server.outboxes.Store(&outboxes)
		}
		if prepare == nil {
			return nil
		}
		return prepare(api)
	}
}

// DrainOutboxes makes s drain the outboxes until it is closed, and report their problems and metrics. It may be called
// once, before Close. It is not a method, because the methods of Server are part of the API of pkg/local.
func DrainOutboxes(s *Server, outboxes Outboxes) {
	set := s.current()
	stop := outboxes.Start(set.sys)
	s.background.Go(func() {
		defer outboxes.Close()
		for {
			<-set.lifetime.Done()
			stop()
			if s.lifetime.Err() != nil {
				return
			}
			set = s.current()
			stop = outboxes.Start(set.sys)
		}
	})
	s.metrics.registry.MustRegister(outboxes)
	s.outboxes.Store(&outboxes)
}

func (s *Server) hasOutboxes() bool {
	outboxes := s.outboxes.Load()
	return outboxes != nil && (*outboxes).Len() > 0
}

func (s *Server) outboxesHold(sys *system.System, m *catalog.Map) bool {
	outboxes := s.outboxes.Load()
	return outboxes != nil && (*outboxes).Holds(sys, m)
}

func (s *Server) outboxProblems(scope record.Scope) []wire.Problem {
	if outboxes := s.outboxes.Load(); outboxes != nil {
		return (*outboxes).Problems(scope)
	}
	return nil
}
