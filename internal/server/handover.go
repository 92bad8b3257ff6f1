package server

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/lib/tasks"
)

const (
	// handoverInterval is how often a stopping server passes new work to the leader, and how long it waits for its last signal to
	// arrive.
	handoverInterval = 500 * time.Millisecond
	// handoverTimeout bounds the store calls of one handover.
	handoverTimeout = 2 * time.Second
)

// startHandover keeps passing the work that a stopping server will not do to the leader, so that none of it waits for slow calls
// or requests to end. finish passes on the rest. Call it after the last write, and before the relay stops.
func (s *Server) startHandover(ctx context.Context) (finish func()) {
	if s.current().worker.Handover == nil {
		return func() {}
	}
	var sentAt time.Time
	send := func() error {
		ctx, cancel := context.WithTimeout(ctx, handoverTimeout)
		defer cancel()
		sent, err := s.current().worker.Handover.Send(ctx, s.dispatching.Err() != nil)
		if sent {
			sentAt = time.Now()
		}
		return err
	}
	stop := tasks.Start(ctx, func(sending context.Context) {
		for backoff.Sleep(sending, handoverInterval) == nil {
			_ = send() // the next attempt includes what this one has left
		}
	})
	return func() {
		stop()
		if err := send(); err != nil {
			s.options.Logger.Warn("hand over this server's triggers and delayed messages; the leader's next visits will find them", "error", err)
		}
		if relay := s.current().stores.Relay; relay != nil && time.Since(sentAt) < handoverInterval {
			select {
			case <-relay.Delivered():
			case <-time.After(handoverInterval):
			case <-ctx.Done():
			}
		}
	}
}
