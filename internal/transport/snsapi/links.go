package snsapi

import (
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// updateLinks stores the address of an admin's repeated Subscribe, so that the subscription's links follow a server that
// has moved. A declaration has no address. The links carry the confirmation token and name the signing certificate, so
// only a caller who may change the subscription updates them. For other callers, executeOrRepeat succeeds without writing.
func (c *request) updateLinks(m *catalog.Map, sub *record.Subscription, baseURL string) (*record.Subscription, error) {
	if baseURL == "" || baseURL == sub.Trigger.SNS.BaseURL {
		return sub, nil
	}
	return c.editSubscription(m, sub.Name, func(s *record.SNSSubscription) error {
		s.BaseURL = baseURL
		return c.authorizeDestinations(s)
	})
}
