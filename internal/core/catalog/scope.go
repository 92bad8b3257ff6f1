package catalog

import (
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

// CheckUse returns a Denied error if the caller reaches a topic only through a link, and the name of a subscription or reader group
// is outside its scope too. Those do not record their creator, so any other name may belong to the topic's owner.
func CheckUse(ctx context.Context, m *Map, name string) error {
	if m.Via == "" {
		return nil
	}
	if scope := ScopeOf(ctx); scope.Covers(m.Name) || scope.Covers(name) {
		return nil
	}
	return &queue.Error{
		Op: "check scope", Subject: m.Via, Kind: queue.KindDenied, Code: queue.CodeForbidden,
		Message: fmt.Sprintf("%q leads to a topic outside the token's prefixes, where the subscription or reader group %q may belong to "+
			"someone else; use a name that begins with one of those prefixes, or a token that covers the topic's own name", m.Via, name),
	}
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
