package client

import (
	"context"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

const (
	// maxOwnedTopics bounds the number of topics whose owner a client remembers.
	maxOwnedTopics = 1024
	// identifyInterval is the least time between two searches for an owner, and between a failure and the next search.
	identifyInterval = 30 * time.Second
)

// affinity finds the endpoint that leads to the owner of a topic, from the IDs in responses. The zero value is ready to use.
type affinity struct {
	mu sync.Mutex // guards the fields below
	// servers has the server that last responded at each endpoint. A load balancer therefore stops counting as the owner
	// with its first response from another server.
	servers map[*endpoint]string
	owners  map[string]string // by topic
	// identifyAt is the earliest time at which the endpoints may be asked for their IDs again.
	identifyAt time.Time
}

// topicOf returns the topic in the path of a request, or "".
func topicOf(path string) string {
	rest, ok := strings.CutPrefix(path, "/v1/topics/")
	if !ok {
		return ""
	}
	topic, _, _ := strings.Cut(rest, "/")
	return topic
}

// route returns the endpoint for an attempt: that of the poll that it ends, that of its topic's owner, or else current.
func (c *Client) route(ctx context.Context, r *request, current *endpoint) *endpoint {
	if e, ok := c.endpoints.polls.Load(r.endsPoll); ok {
		return e.(*endpoint)
	}
	to, identify := c.endpoints.affinity.find(topicOf(r.path), current, time.Now())
	if identify {
		for _, e := range c.endpoints.all {
			go c.identify(context.WithoutCancel(ctx), e)
		}
	}
	return to
}

// identify learns the ID of a server that has restarted or recovered. No request waits for it, because the server may hang.
func (c *Client) identify(ctx context.Context, e *endpoint) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if result := c.probeEndpoint(ctx, e); result.err == nil {
		c.endpoints.affinity.learn(e, "", result.resp.Header)
	}
}

// find returns the endpoint of a topic's owner, or else current. identify asks the caller to search for an unknown owner.
func (a *affinity) find(topic string, current *endpoint, now time.Time) (_ *endpoint, identify bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	owner := a.owners[topic]
	if owner == "" || a.servers[current] == owner {
		return current, false
	}
	for e := current.next; e != current; e = e.next {
		if a.servers[e] == owner {
			return e, false
		}
	}
	if now.Before(a.identifyAt) {
		return current, false
	}
	a.identifyAt = now.Add(identifyInterval)
	return current, true
}

// learn records the IDs in a successful response. topic is empty if the request was not for a topic.
func (a *affinity) learn(e *endpoint, topic string, h http.Header) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.servers == nil {
		a.servers = make(map[*endpoint]string)
		a.owners = make(map[string]string)
	}
	a.servers[e] = h.Get(wire.HeaderServer)
	delete(a.owners, topic)
	owner := h.Get(wire.HeaderOwner)
	if topic == "" || owner == "" {
		return
	}
	if len(a.owners) >= maxOwnedTopics {
		clear(a.owners) // the next response for each topic names its owner again
	}
	a.owners[topic] = owner
}

// forget stops treating a failed endpoint as an owner until it has responded again.
func (a *affinity) forget(e *endpoint, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.servers, e)
	a.identifyAt = now.Add(identifyInterval)
}
