package rest

import (
	"net/http"

	"github.com/spillway-mq/spillway/internal/transport/forwarded"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ConsumerName returns the name that a request gives its sender, or else the sender's token name and address. The token may
// be nil. It returns an Invalid error for a malformed name.
func ConsumerName(r *http.Request, t *Token) (string, error) {
	if name := r.Header.Get(wire.HeaderConsumer); name != "" {
		return name, queue.ValidateConsumerName(wire.HeaderConsumer, name)
	}
	name := forwarded.ClientAddress(r)
	if t != nil && t.Name != "" {
		name = t.Name + "@" + name
	}
	return queue.SanitizeConsumerName(name), nil
}

// noteConsumer records a sign of life after an ack, a release or an extension, which has left the subscription in the cache.
// The jobs of an asynchronous trigger are no consumers: each may be a process of its own, and the trigger holds their claims.
func (s *server) noteConsumer(c *requestContext, name string) {
	if _, sub, err := s.sys.Catalog.OpenSubscription(c.Context(), c.topic, c.subscription); err == nil && !sub.Trigger.IsAsync() {
		s.sys.Presence.NoteRequest(sub.ID, name)
	}
}
