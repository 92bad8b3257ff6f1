package rest

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Right is a permission that a token can have.
type Right = httpapi.Right

// The rights, which package httpapi describes.
const (
	RightSend    = httpapi.RightSend
	RightProduce = httpapi.RightProduce
	RightConsume = httpapi.RightConsume
	RightRead    = httpapi.RightRead
	RightMonitor = httpapi.RightMonitor
	RightOperate = httpapi.RightOperate
	RightMetrics = httpapi.RightMetrics
	RightAdmin   = httpapi.RightAdmin
)

func senderRights() []Right { return []Right{RightProduce, RightSend} }

func readerRights() []Right { return []Right{RightConsume, RightRead} }

// TopicRights returns the rights besides RightAdmin that concern topics. Each lets its holder see that a topic exists.
func TopicRights() []Right {
	return []Right{RightProduce, RightSend, RightConsume, RightRead, RightMonitor, RightOperate}
}

// IsManagement reports whether a request that these rights permit is reserved for admins and operators.
func IsManagement(oneOf []Right) bool {
	return len(oneOf) == 0 || len(oneOf) == 1 && oneOf[0] == RightOperate
}

// Token is a bearer token and its permissions.
type Token struct {
	// Name identifies the token in the log and in errors.
	Name, Secret string
	// Rights and Prefixes are a short form of the token's first grant. They do not affect the other Grants.
	Rights   []Right
	Prefixes []string
	// Grants add rights. A request is permitted if one grant has both its right and its topic.
	Grants []Grant
	Targets
	// MaxTopics, unless 0, is the number of topics that the token manages at which it can create no more. Such a token also
	// cannot raise a topic's backlog limit above the server's default.
	MaxTopics int

	isKey bool
}

// MarkAsKey makes errors call the token a key, which is how the clients of SQS and SNS know it.
func MarkAsKey(t *Token) { t.isKey = true }

// Grant gives rights on the topics that have one of the Names or begin with one of the Prefixes. Without either, it applies to
// all topics.
//
// It is matched against the name in the request, so a grant that covers a link's name applies to the linked topic. Such a
// grant does not let its holder manage that topic, or derive anything from it that outlives the link (see record.Scope).
type Grant struct {
	Rights          []Right
	Prefixes, Names []string
}

// ParseGrant returns the grant of a right on patterns as files write them: a name, a prefix followed by "*", or "*" for all
// topics. It returns an Invalid error whose field is the right.
func ParseGrant(right Right, patterns []string) (Grant, error) {
	g := Grant{Rights: []Right{right}}
	if slices.Equal(patterns, []string{"*"}) {
		return g, nil
	}
	if right == RightMetrics {
		return g, queue.Invalid(string(right), nil, `must be "*", because metrics show all topics`)
	}
	for _, pattern := range patterns {
		switch prefix, isPrefix := strings.CutSuffix(pattern, "*"); {
		case isPrefix && IsTopicPrefix(prefix):
			g.Prefixes = append(g.Prefixes, prefix)
		case queue.ValidateTopicName("", pattern) == nil:
			g.Names = append(g.Names, pattern)
		default:
			return g, queue.Invalid(string(right), nil, `must list names such as "orders" and prefixes such as "shop.*", or only "*"`)
		}
	}
	if g.isUnlimited() {
		return g, queue.Invalid(string(right), nil, `is empty; list names or prefixes, or "*" for all topics`)
	}
	return g, nil
}

// Validate returns an Invalid error if the token's grants or targets are malformed.
func (t *Token) Validate() error {
	first := Grant{Rights: t.Rights, Prefixes: t.Prefixes}
	if len(t.Rights) > 0 || len(t.Prefixes) > 0 || len(t.Grants) == 0 {
		if err := first.validate(); err != nil {
			return err
		}
	}
	for _, g := range t.Grants {
		if err := g.validate(); err != nil {
			return err
		}
		if first.isUnlimited() && first.gives(g.Rights) && !g.isUnlimited() { // its author expects the grant to limit the right
			return queue.Invalid("rights", nil, "already allows %s on all topics, and a grant cannot limit that; remove one of the two", g.Rights[0])
		}
	}
	if t.MaxTopics < 0 {
		return queue.Invalid(topics.FieldMaxTopics, nil, "must not be negative")
	}
	return t.validateTargets()
}

func (g *Grant) validate() error {
	unknown := func(r Right) bool { return !slices.Contains(httpapi.Rights(), r) }
	if len(g.Rights) == 0 || slices.ContainsFunc(g.Rights, unknown) {
		return queue.Invalid("rights", nil, "must be one or more of send, produce, consume, read, monitor, operate, metrics and admin")
	}
	for _, p := range g.Prefixes {
		if !IsTopicPrefix(p) {
			return queue.Invalid("prefixes", nil, "%q is not a valid prefix of a topic name, such as \"shop.\"", p)
		}
	}
	for _, name := range g.Names {
		if err := queue.ValidateTopicName("names", name); err != nil {
			return err
		}
	}
	if !g.isUnlimited() && slices.Contains(g.Rights, RightMetrics) {
		return queue.Invalid("prefixes", nil, "cannot limit the right metrics, which shows all topics")
	}
	return nil
}

// IsTopicPrefix reports whether p is not empty, and a topic name can begin with it.
func IsTopicPrefix(p string) bool {
	return p != "" && (queue.ValidateTopicName("", p) == nil || queue.ValidateTopicName("", p+"x") == nil)
}

func (g *Grant) isUnlimited() bool { return len(g.Prefixes) == 0 && len(g.Names) == 0 }

// gives reports whether the grant has RightAdmin or one of the given rights.
func (g *Grant) gives(oneOf []Right) bool {
	return slices.ContainsFunc(g.Rights, func(r Right) bool { return r == RightAdmin || slices.Contains(oneOf, r) })
}

func (g *Grant) covers(name string) bool {
	return g.isUnlimited() || slices.Contains(g.Names, name) ||
		slices.ContainsFunc(g.Prefixes, func(p string) bool { return strings.HasPrefix(name, p) })
}

// grants iterates over all grants of the token.
func (t *Token) grants(yield func(Grant) bool) {
	if len(t.Rights) > 0 && !yield(Grant{Rights: t.Rights, Prefixes: t.Prefixes}) {
		return
	}
	for _, g := range t.Grants {
		if !yield(g) {
			return
		}
	}
}

// allTopics is the name in a request that concerns all topics. Only an unlimited grant covers it.
const allTopics = ""

// IsLimited reports whether the token has less than RightAdmin for all topics.
func (t *Token) IsLimited() bool { return !t.has(allTopics) }

// has reports whether the token has RightAdmin or one of the given rights for a name. A nil token has all rights.
func (t *Token) has(name string, oneOf ...Right) bool {
	if t == nil {
		return true
	}
	for g := range t.grants {
		if g.gives(oneOf) && g.covers(name) {
			return true
		}
	}
	return false
}

// mayReadMessages reports whether the token may see the content of a topic's messages: bodies, keys, headers, and the failure
// reasons and trigger errors that can quote them.
func (t *Token) mayReadMessages(topic string) bool { return t.has(topic, readerRights()...) }

// Scope returns the names on which the token has any right, and which it may therefore see. The scope of a nil token is
// unlimited.
func (t *Token) Scope() record.Scope { return t.scopeOf(TopicRights()...) }

// ManagedScope returns the names on which any of the tokens that have a scope has RightAdmin. It depends on no token's name or
// secret, so a rotation does not change it.
func ManagedScope(tokens []*Token) record.Scope {
	patterns := []string{string(record.NoTopics)}
	for _, t := range tokens {
		if scope := t.scopeOf(); scope != "" { // the operator's tokens cover everything, and keep no other token's trigger running
			patterns = append(patterns, string(scope))
		}
	}
	return record.NewScope(record.NewScope(patterns).Patterns())
}

// scopeOf returns the names for which has reports true. Equal sets of names have equal scopes.
func (t *Token) scopeOf(oneOf ...Right) record.Scope {
	if t.has(allTopics, oneOf...) {
		return ""
	}
	patterns := make([]string, 0, 8)
	for g := range t.grants {
		if g.gives(oneOf) {
			patterns = append(patterns, g.Prefixes...)
			for _, name := range g.Names {
				patterns = append(patterns, record.ExactPattern(name))
			}
		}
	}
	switch len(patterns) {
	case 0:
		return record.NoTopics
	case 1:
		return record.Scope(patterns[0])
	}
	return record.NewScope(record.NewScope(patterns).Patterns())
}

// limit returns the request with the token's restrictions in its context, where the services find them. oneOf are the rights
// that permit the request, and destinations those that let it have messages sent to a topic.
func (t *Token) limit(r *http.Request, oneOf, destinations []Right) *http.Request {
	if t == nil {
		return r
	}
	c := catalog.Caller{Scope: t.scopeOf(oneOf...), Destinations: t.scopeOf(destinations...), Visible: t.Scope(), MaxTopics: t.MaxTopics}
	if c == catalog.CallerOf(r.Context()) {
		return r
	}
	return r.WithContext(catalog.WithCaller(r.Context(), c))
}

// limitToOperating is limit for a redrive that returns dead letters to their origin.
func (t *Token) limitToOperating(r *http.Request) *http.Request {
	return t.limit(r, []Right{RightOperate}, append(senderRights(), RightOperate))
}

// requireRight returns a Denied error unless the token has RightAdmin or one of the given rights for some name.
func (t *Token) requireRight(oneOf []Right) error {
	for g := range t.grants {
		if g.gives(oneOf) {
			return nil
		}
	}
	return t.forbidden(lacks(oneOf))
}

// authorizeName returns a Denied error unless the token has RightAdmin or one of the given rights for a name.
func (t *Token) authorizeName(name string, oneOf ...Right) error {
	switch {
	case t.has(name, oneOf...):
		return nil
	case len(t.Grants) > 0 && name == allTopics:
		return t.forbidden(lacks(oneOf) + " for all topics")
	case len(t.Grants) > 0:
		return t.forbidden(fmt.Sprintf("%s for %.300q", lacks(oneOf), name))
	case len(t.Prefixes) > 0 && !record.NewScope(t.Prefixes).Covers(name):
		return t.forbidden(`is limited to topics that begin with "` + strings.Join(slices.Sorted(slices.Values(t.Prefixes)), `" or "`) + `"`)
	}
	return t.forbidden(lacks(oneOf))
}

// lacks names one right that would be enough. It prefers RightSend to RightProduce, which allows more.
func lacks(oneOf []Right) string {
	need := RightAdmin
	if len(oneOf) > 0 {
		need = oneOf[0]
	}
	if need == RightProduce && slices.Contains(oneOf, RightSend) {
		need = RightSend
	}
	return "lacks the right " + string(need)
}

func (t *Token) forbidden(why string) error {
	kind := "token"
	if t.isKey {
		kind = "key"
	}
	return &queue.Error{Kind: queue.KindDenied, Code: queue.CodeForbidden, Message: fmt.Sprintf("%s %q %s", kind, t.Name, why)}
}
