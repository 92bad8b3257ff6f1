package rest

import (
	"github.com/spillway-mq/spillway/internal/lib/sqsid"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// addSQSMessageID returns a function that gives a message its MessageId, if the request shows the messages of an SQS queue to people.
// The read has left the topic in the cache.
func (s *server) addSQSMessageID(c *requestContext) func(*wire.Message) {
	isQueue := false
	if c.bodyBytes != nil {
		m, err := s.sys.Catalog.Open(c.Context(), c.topic)
		isQueue = err == nil && m.Subscriptions[record.SQSSubscription] != nil
	}
	return func(m *wire.Message) {
		mark := m.Headers[sqsid.HeaderDelayed]
		// Without the mark, a delayed message gets its MessageId only when it is due.
		if id, err := queue.ParseMessageID(m.ID); isQueue && m.Error == nil && (err == nil || mark != "") {
			m.SQSMessageID = string(sqsid.Append(nil, id, m.CreatedAt.Millis(), mark, m.Headers[queue.HeaderDeadSourceID]))
		}
	}
}
