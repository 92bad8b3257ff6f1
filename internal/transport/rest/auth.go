package rest

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Right is a permission that a token can have.
type Right = httpapi.Right

// The rights, which package httpapi describes.
const (
	RightSend    = httpapi.RightSend
	RightProduce = httpapi.RightProduce
	RightConsume = httpapi.RightConsume
	RightMetrics = httpapi.RightMetrics
	RightAdmin   = httpapi.RightAdmin
)

// Token is a bearer token, and what its bearer may do.
type Token struct {
	// Name stands for the token in the log and in errors.
	Name, Secret string
	Rights       []Right
	// Prefixes, if there are any, limit the rights to names that begin with one of them. The name in the call counts, so a link
	// lets the tokens of the link's name use its topic, but not manage it or derive anything that outlives the link (meta.Scope).
	Prefixes []string
	Targets
}

// Validate returns an Invalid error for rights or prefixes that cannot be meant.
func (t *Token) Validate() error {
	unknown := func(r Right) bool {
		return !slices.Contains([]Right{RightSend, RightProduce, RightConsume, RightMetrics, RightAdmin}, r)
	}
	if len(t.Rights) == 0 || slices.ContainsFunc(t.Rights, unknown) {
		return queue.Invalid("rights", nil, "must be one or more of send, produce, consume, metrics and admin")
	}
	for _, p := range t.Prefixes {
		if p == "" || queue.ValidateTopicName("", p) != nil && queue.ValidateTopicName("", p+"x") != nil {
			return queue.Invalid("prefixes", nil, "%q is not the beginning of a topic's name, such as \"shop.\"", p)
		}
		if slices.Contains(t.Rights, RightMetrics) {
			return queue.Invalid("prefixes", nil, "cannot limit the right metrics, which shows all topics")
		}
	}
	return t.validateTargets()
}

// keyring finds tokens by the hash of their secret, so that the time it takes reveals neither a secret nor its length.
type keyring map[[sha256.Size]byte]*Token

func newKeyring(d *Deps) keyring {
	k := make(keyring)
	if d.Token != "" {
		k[sha256.Sum256([]byte(d.Token))] = &Token{Rights: []Right{RightAdmin}}
	}
	for _, t := range d.Tokens {
		k[sha256.Sum256([]byte(t.Secret))] = &Token{Name: t.Name, Rights: t.Rights, Prefixes: slices.Sorted(slices.Values(t.Prefixes)), Targets: t.Targets}
	}
	return k
}

// authenticate notes the token of a call in its answer, and reports whether the call has one or needs none.
func (k keyring) authenticate(a *answer, r *http.Request) bool {
	if p := r.URL.Path; len(k) == 0 || p == pathHealth || p == pathReady || strings.HasPrefix(p, pathObjects) {
		return true
	}
	scheme, secret, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if secret = strings.TrimSpace(secret); secret != "" && strings.EqualFold(scheme, "Bearer") {
		a.token = k[sha256.Sum256([]byte(secret))]
	}
	return a.token != nil
}

// token is the caller's; nil if the call needs none.
func (c *call) token() *Token { return c.w.(*answer).token }

// permit refuses a call that its token does not cover. One that names no topic concerns all of them.
func (c *call) permit(route *route) error {
	t, name := c.token(), c.topic+c.link
	if t == nil {
		return nil
	}
	switch route.Operation {
	case "openapi", "listTopics": // see visibleTopics
		return t.has(route.Rights)
	case "listEvents":
		name = c.query.text("topic")
	}
	return t.may(name, route.Rights...)
}

// permitBody refuses a call whose body names another topic or a trigger target that its token does not cover.
func (c *call) permitBody(in any) error {
	t := c.token()
	if t == nil {
		return nil
	}
	switch in := in.(type) {
	case *wire.SubscriptionConfig:
		if err := t.mayFilter(deref(in.Filter).Headers); err != nil {
			return err
		}
		if name := deref(in.DeadLetterTopic); name != "" {
			return t.may(name, RightProduce, RightSend)
		}
	case *wire.RedriveRequest:
		if err := t.mayFilter(in.Filter.Headers); err != nil {
			return err
		}
		if in.To != "" {
			return t.may(in.To)
		}
	case *wire.RenameRequest:
		return t.may(in.To)
	case *wire.ForkRequest:
		return t.may(in.To)
	case *wire.LinkRequest:
		return t.may(in.Target)
	case *wire.TriggerConfig:
		return t.mayAttach(in)
	}
	return nil
}

func (t *Token) has(oneOf []Right) error {
	if slices.ContainsFunc(t.Rights, func(r Right) bool { return r == RightAdmin || slices.Contains(oneOf, r) }) {
		return nil
	}
	need := RightAdmin
	if len(oneOf) > 0 {
		need = oneOf[0]
	}
	return t.refuse("lacks the right " + string(need))
}

func (t *Token) may(name string, oneOf ...Right) error {
	if len(t.Prefixes) > 0 && !slices.ContainsFunc(t.Prefixes, func(p string) bool { return strings.HasPrefix(name, p) }) {
		return t.refuse(`is only for calls about topics that begin with "` + strings.Join(t.Prefixes, `" or "`) + `"`)
	}
	return t.has(oneOf)
}

func (t *Token) refuse(why string) error {
	return &queue.Error{Kind: queue.KindDenied, Code: queue.CodeForbidden, Message: fmt.Sprintf("token %q %s", t.Name, why)}
}

// visibleTopics lists the names that the caller's token covers. It asks prefix by prefix: the cursor of a page that was
// filtered afterwards would name a topic of somebody else.
func (s *server) visibleTopics(c *call) (page []*record.Name, next string, _ error) {
	t, asked, after := c.token(), c.query.text("prefix"), c.cursor
	if t == nil || len(t.Prefixes) == 0 {
		return s.Topics.List(c.Context(), asked, after, c.limit)
	}
	for _, p := range t.Prefixes {
		if strings.HasPrefix(asked, p) {
			p = asked
		}
		if !strings.HasPrefix(p, asked) || after > p && !strings.HasPrefix(after, p) {
			continue
		}
		if len(page) == c.limit {
			return page, after, nil
		}
		part, next, err := s.Topics.List(c.Context(), p, after, c.limit-len(page))
		if page = append(page, part...); err != nil || next != "" {
			return page, next, err
		}
		if len(part) > 0 {
			after = part[len(part)-1].Name // so prefixes that overlap list nothing twice
		}
	}
	return page, "", nil
}
