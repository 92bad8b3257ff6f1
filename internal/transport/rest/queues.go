package rest

import (
	"log/slog"
	"net/http"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// noFields is the body of a call without arguments. It is read all the same: who sends a filter with a purge must be refused.
type noFields struct{}

func pauseTopic(paused bool) func(*server, *call, *noFields) error {
	return func(s *server, c *call, _ *noFields) error {
		st, err := s.Queues.Pause(c.Context(), c.topic, paused)
		if err != nil {
			return err
		}
		return s.writeTopic(c, http.StatusOK, st)
	}
}

func pauseSubscription(paused bool) func(*server, *call, *noFields) error {
	return func(s *server, c *call, _ *noFields) error {
		sub, err := s.Queues.PauseSubscription(c.Context(), c.topic, c.subscription, paused)
		if err != nil {
			return err
		}
		return s.writeSubscription(c, http.StatusOK, sub)
	}
}

func (s *server) purgeTopic(c *call, _ *noFields) error {
	n, more, err := s.Delayed.Purge(c.Context(), c.topic)
	if err != nil {
		return err
	}
	c.outcome = slog.Any("messages", n)
	return s.writeJSON(c.w, http.StatusOK, wire.PurgeAnswer{Purged: n, More: more})
}

func (s *server) purgeSubscription(c *call, _ *noFields) error {
	n, err := s.Consume.Purge(c.Context(), c.topic, c.subscription)
	if err != nil {
		return err
	}
	c.outcome = slog.Any("messages", n)
	return s.writeJSON(c.w, http.StatusOK, wire.PurgeAnswer{Purged: n})
}
