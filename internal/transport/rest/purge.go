package rest

import (
	"net/http"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/sqsqueue"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func (s *server) purgeSubscription(c *requestContext, _ *noFields) error {
	if c.subscription == record.SQSSubscription {
		return s.purgeQueue(c)
	}
	n, err := s.sys.Backlog.Purge(c.Context(), c.topic, c.subscription)
	AddPurgedCount(c.w, n, false) // a purge that fails may have taken effect
	if err != nil {
		return err
	}
	AddWarning(c.w, s.sys.SubscriptionSpaceWarning())
	return s.writeJSON(c.w, http.StatusOK, wire.PurgeAnswer{Purged: n})
}

// purgeQueue is SQS's PurgeQueue, without its limit of one a minute.
func (s *server) purgeQueue(c *requestContext) error {
	purge, err := s.queuePurge(c)
	if err != nil {
		return err
	}
	n, more, err := purge.Count(c.Context())
	if err != nil {
		return err
	}
	warning := s.sys.SubscriptionSpaceWarning()
	if purge.Deletes {
		warning = s.sys.TopicSpaceWarning(c.Context(), c.topic)
	}
	AddPurgedCount(c.w, n, more)
	if err := purge.Run(c.Context()); err != nil {
		return err
	}
	AddWarning(c.w, warning)
	return s.writeJSON(c.w, http.StatusOK, wire.PurgeAnswer{Purged: n, More: more})
}

// queuePurge prepares the purge of the request's SQS queue. Through a link, it deletes nothing from the topic.
func (s *server) queuePurge(c *requestContext) (sqsqueue.Purge, error) {
	m, sub, err := s.sys.Backlog.Views.ReloadSubscription(c.Context(), c.topic, c.subscription)
	if err != nil {
		return sqsqueue.Purge{}, err
	}
	q := sqsqueue.Queue{Map: m, Subscription: sub}
	return sqsqueue.Purge{Queue: q, Backlog: s.sys.Backlog, Delayed: s.sys.Delay, Deletes: q.OwnsTopic() && m.Via == ""}, nil
}

// addQueuePurge adds to a dry run what the purge of an SQS queue does beyond that of a subscription.
func (s *server) addQueuePurge(c *requestContext, out *wire.SubscriptionEffect) error {
	purge, err := s.queuePurge(c)
	if err != nil {
		return err
	}
	out.Deletes = purge.Deletes
	out.TopicDelayed, out.TopicDelayedMore, err = purge.CountDelayed(c.Context())
	return err
}
