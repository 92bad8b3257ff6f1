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

// Caller has the restrictions of a request's token. The zero value has none.
type Caller struct {
	// Scope has the names on which the token has the right that this request needs.
	Scope record.Scope
	// Destinations has the names to which the request may have messages sent.
	Destinations record.Scope
	// Visible has the names on which the token has any right. It decides only which names are redacted.
	Visible record.Scope
	// MaxTopics, unless 0, is the number of topics in Scope at which the caller can create no more.
	MaxTopics int
}

// WithCaller returns the context for a request whose token is limited. The transport has already checked the names in the
// request. The engine checks the topics that those names lead to, and stores the scope with anything that stays in effect
// after the request.
func WithCaller(ctx context.Context, c Caller) context.Context {
	return context.WithValue(ctx, callerKey{}, c)
}

// WithScope is WithCaller for work that has only a stored or forwarded scope.
func WithScope(ctx context.Context, scope record.Scope) context.Context {
	return WithCaller(ctx, Caller{Scope: scope.Sources(), Destinations: scope.Destinations(), Visible: scope.Sources()})
}

// CallerOf returns the caller; it has no restrictions unless WithCaller has set some.
func CallerOf(ctx context.Context) Caller {
	c, _ := ctx.Value(callerKey{}).(Caller)
	return c
}

// ScopeOf returns the caller's Scope.
func ScopeOf(ctx context.Context) record.Scope { return CallerOf(ctx).Scope }

// SendingScopeOf returns the scope to store with a reference that sends messages to other topics.
func SendingScopeOf(ctx context.Context) record.Scope {
	c := CallerOf(ctx)
	return c.Scope.WithDestinations(c.Destinations)
}

// CheckScope returns a Denied error if the caller has the request's right on a topic only through a link. A caller must pass
// it before it creates anything that would keep working after the link is deleted; what names that thing, as in "a fork".
func CheckScope(ctx context.Context, what string, m *Map) error {
	return checkOwnName(ctx, ScopeOf(ctx), what, m)
}

// CheckDestination is CheckScope for a topic to which messages will be sent.
func CheckDestination(ctx context.Context, what string, m *Map) error {
	return checkOwnName(ctx, CallerOf(ctx).Destinations, what, m)
}

func checkOwnName(ctx context.Context, scope record.Scope, what string, m *Map) error {
	if scope.Covers(m.Name) {
		return nil
	}
	return &queue.Error{
		Op: "check scope", Subject: m.Name, Kind: queue.KindDenied, Code: queue.CodeForbidden,
		Message: fmt.Sprintf("%q leads to a topic outside the token's prefixes, and %s would outlive that link; "+
			"use a token that covers the topic's own name",
			CallerOf(ctx).Visible.Redact(cmp.Or(m.Via, m.Name)), what),
	}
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

// ListMatching is List for one of the record.Scope.Patterns.
func (s *Service) ListMatching(ctx context.Context, pattern, cursor string, limit int) ([]*record.Name, string, error) {
	text, exact := record.ParsePattern(pattern)
	if !exact {
		return s.List(ctx, text, cursor, limit)
	}
	first, _, err := s.List(ctx, text, cursor, 1) // a name sorts before all others that begin with it
	if len(first) == 0 || first[0].Name != text {
		return nil, "", err
	}
	return first, "", err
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
		return dangling(link, CallerOf(ctx).Visible.Redact(string(target)))
	}
	return err
}
