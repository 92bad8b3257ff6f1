package rest

import (
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// redactedValue replaces a value that the client's rights do not cover. Omitting the value instead would make a filter
// look as if it matched every message.
const redactedValue = record.HiddenName

// redactHeaderFilter returns a filter without its conditions, which quote header values, unless the client may read
// messages.
func (c *requestContext) redactHeaderFilter(f queue.HeaderFilter) queue.HeaderFilter {
	if len(f) == 0 || c.mayReadMessages() {
		return f
	}
	out := make(queue.HeaderFilter, len(f))
	for name := range f {
		out[name] = queue.Conditions{{Equals: new(redactedValue)}}
	}
	return out
}

// redactRedrive returns a copy of a redrive without the names and the message content that the client may not see.
func (c *requestContext) redactRedrive(stored *record.Redrive) *record.Redrive {
	r := c.visible().RedactRedrive(stored)
	if c.mayReadMessages() {
		return r
	}
	f := &r.Filter
	if len(f.Key) > 0 {
		f.Key = []byte(redactedValue)
	}
	for _, text := range []*string{&f.Reason, &f.Pattern, &f.Search} {
		if *text != "" {
			*text = redactedValue
		}
	}
	f.Headers = c.redactHeaderFilter(f.Headers)
	return r
}

// redactWebhookURL returns only the origin of a URL unless the client is an admin of the topic, because many services put a secret
// in the path or the query.
func (c *requestContext) redactWebhookURL(topic, address string) string {
	origin := originOf(address)
	if c.token().has(topic) || strings.EqualFold(strings.TrimSuffix(address, "/"), origin) {
		return address
	}
	return origin + "/" + redactedValue
}
