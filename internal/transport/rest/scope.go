package rest

import (
	"context"
	"net/http"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Scope returns the token's prefixes in the form that records store. That of a nil token is unlimited.
func (t *Token) Scope() record.Scope {
	if t == nil {
		return ""
	}
	return record.NewScope(t.Prefixes)
}

// scoped passes the token's scope to the use cases.
func (t *Token) scoped(r *http.Request) *http.Request {
	if scope := t.Scope(); scope != "" {
		return r.WithContext(topics.WithScope(r.Context(), scope))
	}
	return r
}

// ActAs limits the exchange to the prefixes of the caller's token, and returns the context for the use cases.
func (x *Exchange) ActAs(t *Token) context.Context {
	x.Request = t.scoped(x.Request)
	return x.Request.Context()
}

func (c *call) scope() record.Scope { return topics.ScopeOf(c.Context()) }

// permitThroughLink refuses a change that needs RightAdmin if the caller reaches the topic only through a link: its effect would
// outlive the link. Subscriptions and reader groups do not record their creator, so those whose names begin with one of the
// caller's prefixes count as its own.
func (s *server) permitThroughLink(route *route, c *call) error {
	scope := c.scope()
	createsTopic := route.Method == http.MethodPut && route.Pattern == pathTopic // it never changes an existing one
	if scope == "" || c.topic == "" || route.Method == http.MethodGet || route.Rights != nil || createsTopic {
		return nil
	}
	what := "this change"
	if part := c.subscription + c.group; part != "" && route.Pattern != pathTrigger {
		if scope.Covers(part) {
			return nil
		}
		what = "a change to a subscription or reader group whose name does not begin with one of those prefixes"
	}
	return s.Relations.CheckScopeOf(c.Context(), what, c.topic)
}

// topicName is the name for the request's topic in a response: its own, or that of the link if the own name is hidden from the caller.
func (c *call) topicName(own string) string {
	if c.scope().Covers(own) {
		return own
	}
	return c.topic
}

// hideNames removes the names outside the caller's scope from the status of a topic.
func (c *call) hideNames(t *wire.Topic) {
	scope := c.scope()
	if scope == "" {
		return
	}
	hidden := func(name string) bool { return !scope.Covers(name) }
	t.Name, t.Links, t.Forks = c.topicName(t.Name), slices.DeleteFunc(slices.Clone(t.Links), hidden), slices.DeleteFunc(t.Forks, hidden)
	if t.Link != nil {
		t.Link.Target = scope.Redact(t.Link.Target)
	}
	if t.Fork != nil {
		t.Fork.Parent = scope.Redact(t.Fork.Parent)
	}
	for i, hold := range t.HeldBy {
		if hold.Reason != wire.HoldSubscription {
			t.HeldBy[i].Name = scope.Redact(hold.Name)
		}
	}
}

// mayFilter refuses a filter that could reveal the hidden source topic of dead letters.
func (t *Token) mayFilter(f queue.HeaderFilter) error {
	if t.Scope().CoversFilter(f) {
		return nil
	}
	return t.refuse("may filter on " + queue.HeaderDeadSourceTopic + " only by names within its prefixes")
}
