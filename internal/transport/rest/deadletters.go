package rest

import (
	"net/http"

	"github.com/spillway-mq/spillway/internal/features/redrive"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (s *server) listDeadLetters(c *requestContext) error {
	listing, err := deadLetterListing(c)
	if err != nil {
		return err
	}
	page, err := s.sys.Redrive.DeadLetters(c.readContext(), listing, c.limit, c.bodyBytes)
	if err != nil {
		return err
	}
	fields := examinedField(page.Examined)
	if page.Subscription != "" {
		fields += string(appendText([]byte(`,"subscription":`), page.Subscription))
	}
	return sendError("send dead letters", s.sendPage(c, page.Deliveries, pageEnvelope(fields, page.Next)))
}

func (s *server) listDeadLetterReasons(c *requestContext) error {
	listing, err := deadLetterListing(c)
	if err != nil {
		return err
	}
	if listing.ByPattern, err = c.query.flag("by_pattern"); err != nil {
		return err
	}
	groups, page, err := s.sys.Redrive.Reasons(c.Context(), listing)
	if err != nil {
		return err
	}
	out := wire.DeadLetterReasons{
		Subscription: page.Subscription, Reasons: make([]wire.DeadLetterReason, len(groups)),
		Examined: page.Examined, NextCursor: encodeCursor(page.Next),
	}
	for i, g := range groups {
		out.Reasons[i] = wire.DeadLetterReason{
			Reason: g.Reason, Messages: g.Messages, FirstAt: wire.Time(g.First), LastAt: wire.Time(g.Last),
		}
	}
	return s.writeJSON(c.w, http.StatusOK, out)
}

// deadLetterListing validates and authorizes the parameters that both routes share. An empty parameter counts as absent,
// as in the request of a redrive.
func deadLetterListing(c *requestContext) (l redrive.Listing, err error) {
	q := c.query
	l = redrive.Listing{
		Topic: c.topic, Subscription: q.text("subscription"), Cursor: c.cursor, Pattern: q.text("pattern"), Search: q.text("search"),
		Reason: q.text("reason"), SourceTopic: q.text("source_topic"), SourceSubscription: q.text("source_subscription"),
	}
	if err := queue.ValidateSubscriptionName("subscription", l.Subscription); err != nil && l.Subscription != "" {
		return l, err
	}
	if err := queue.ValidateTopicName("source_topic", l.SourceTopic); err != nil && l.SourceTopic != "" {
		return l, err
	}
	if err := queue.ValidateSubscriptionName("source_subscription", l.SourceSubscription); err != nil && l.SourceSubscription != "" {
		return l, err
	}
	if l.Budget, err = q.budget(); err != nil {
		return l, err
	}
	return l, c.token().authorizeFilter(l.Filter())
}
