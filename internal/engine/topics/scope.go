package topics

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

type callerKey struct{}

// caller has the restrictions of a request's token. The zero value has none.
type caller struct {
	scope     record.Scope
	maxTopics int
}

func callerOf(ctx context.Context) caller {
	c, _ := ctx.Value(callerKey{}).(caller)
	return c
}

// WithScope returns the context for a request whose token is limited to name prefixes. The transport has already
// checked the names in the request. The engine checks the topics that those names lead to, and stores the scope with
// anything that stays in effect after the request.
func WithScope(ctx context.Context, scope record.Scope) context.Context {
	return WithLimits(ctx, scope, 0)
}

// WithLimits is WithScope for a token that may have at most maxTopics topics in its scope; 0 means any number.
func WithLimits(ctx context.Context, scope record.Scope, maxTopics int) context.Context {
	return context.WithValue(ctx, callerKey{}, caller{scope, maxTopics})
}

// ScopeOf returns the caller's scope; it is unlimited unless WithScope has set one.
func ScopeOf(ctx context.Context) record.Scope {
	return callerOf(ctx).scope
}

// CheckScope returns a Denied error if the caller reaches one of the topics only through a link. A caller must pass it
// before it creates anything that would keep working after the link is deleted; what names that thing, as in "a fork".
func CheckScope(ctx context.Context, what string, topics ...*Map) error {
	for _, m := range topics {
		if scope := ScopeOf(ctx); !scope.Covers(m.Name) {
			return &queue.Error{
				Op: "check scope", Subject: m.Name, Kind: queue.KindDenied, Code: queue.CodeForbidden,
				Message: fmt.Sprintf("%q leads to a topic outside the token's prefixes, and %s would outlive that link; "+
					"use a token that covers the topic's own name",
					scope.Redact(cmp.Or(m.Via, m.Name)), what),
			}
		}
	}
	return nil
}

// CheckScopeOf is CheckScope for a name. A name that leads to no topic passes, so that the operation itself can report
// that.
func (s *Service) CheckScopeOf(ctx context.Context, what, name string) error {
	m, err := s.Reload(ctx, name)
	switch {
	case queue.Is(err, queue.KindNotFound):
		return nil
	case err != nil:
		return err
	}
	return CheckScope(ctx, what, m)
}

// SuspensionMessage explains why something that a scoped token has set no longer works. what is its kind, such as
// "trigger". The message names no topic.
func SuspensionMessage(what string) string {
	return fmt.Sprintf("the %s is suspended: it was set by a token with prefixes, and a topic now has a name outside them; "+
		"set it again with a token that covers that name", what)
}

// errSuspended is the cause of the NotFound errors of suspended links and dead-letter settings.
var errSuspended = errors.New("outside the stored scope")

// IsSuspended reports whether a link or dead-letter setting leads nowhere because it is suspended, and not because its
// topic was deleted.
func IsSuspended(err error) bool { return errors.Is(err, errSuspended) }

func suspended(what, subject string) error {
	return &queue.Error{
		Op: "open topic", Subject: subject, Kind: queue.KindNotFound, Code: queue.CodeTopicNotFound,
		Message: SuspensionMessage(what), Err: errSuspended,
	}
}

// deletedTarget is the cause of the error of a link whose topic was deleted. It holds that topic's last name.
type deletedTarget string

// Error implements error.
func (deletedTarget) Error() string { return "dangling link" }

func dangling(link, target string) error {
	return &queue.Error{
		Op: "open topic", Subject: link, Kind: queue.KindNotFound, Code: queue.CodeTopicNotFound, Err: deletedTarget(target),
		Message: fmt.Sprintf("it is a link to the topic %q, which was deleted; point the link to another topic", target),
	}
}

// hideTarget hides a link's target in a load error if it is outside the caller's scope. The load cannot do that itself,
// because callers with different scopes share it.
func hideTarget(ctx context.Context, link string, err error) error {
	if target, ok := errors.AsType[deletedTarget](err); ok {
		return dangling(link, ScopeOf(ctx).Redact(string(target)))
	}
	return err
}
