package rest

import (
	"context"
	"net/http"
	"strings"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// SQS is the SQS API, which answers at the same address and under the same guards. *sqsapi.API is one. It authenticates its
// callers itself.
type SQS interface {
	// Matches reports whether a request is one of SQS's.
	Matches(r *http.Request) bool
	Serve(x *Exchange) Outcome
}

// Exchange is a call of the SQS API.
type Exchange struct {
	Writer    http.ResponseWriter
	Request   *http.Request
	RequestID string
	// Body is valid until Serve returns. Refusal, if not nil, is why the call must not be carried out.
	Body      []byte
	Rejection error

	s *server
	// reserved is the memory that Reading has reserved for the encoded response, and that Reserve has not used yet.
	reserved int
}

// Outcome is what log and metrics say of an Exchange.
type Outcome struct {
	// Route and Code are labels of metrics, and so of a bounded set.
	Route string
	Code  queue.Code
	// Err is the cause of a server error, Entry that of an entry of a batch.
	Err, EntryErr error
	Token         *Token
}

// ReadContext is the context for a use case that reads bodies for the response: they count against Deps.BodyBytes, together with
// room for their usual encoded form. A call can wait for memory only while it holds none, so it asks for both at once.
func (x *Exchange) ReadContext() context.Context {
	return consume.WithReserve(x.Request.Context(), func(_ context.Context, bodies int64) error {
		encoded := int(bodies + bodies/2)
		x.reserved += encoded
		return reserveMemory(x.Writer, x.Request, int(bodies)+encoded)
	})
}

// Frame gives access to the messages of a delivery.
func (x *Exchange) Frame(d *consume.Delivery) *wire.Frame { return x.s.frameOf(x.Request, d) }

// URL completes a path with the address that the caller used.
func (x *Exchange) URL(path string) string { return x.s.absolute(x.Request, path) }

// Fits reports whether a response of that size is within the limit; see Deps.MaxResponseBytes.
func (x *Exchange) Fits(size int) bool { return x.s.room(size) >= 0 }

// Reserve counts n more bytes of the encoded response against Deps.BodyBytes.
func (x *Exchange) Reserve(n int) error {
	covered := min(n, x.reserved)
	x.reserved -= covered
	return reserveMemory(x.Writer, x.Request, n-covered)
}

// ReleaseUndelivered releases claimed messages that the caller did not get, without counting the delivery.
func (x *Exchange) ReleaseUndelivered(topic, subscription string, receipts []queue.Receipt) {
	x.s.giveBack(x.Request.Context(), topic, subscription, receipts)
}

// Authorize returns a Denied error unless the token has one of the rights, or RightAdmin, for a topic; for any topic if that is empty.
// A nil token may do everything.
func (t *Token) Authorize(topic string, oneOf ...Right) error {
	switch {
	case t == nil:
		return nil
	case topic == "":
		return t.has(oneOf)
	}
	return t.may(topic, oneOf...)
}

func (s *server) serveSQS(a *answer, r *http.Request) {
	buf := s.buffer()
	defer s.recycle(buf)
	x := &Exchange{Writer: a, Request: r, RequestID: a.id, s: s}
	if s.CrossOrigin != nil && s.CrossOrigin.Check(asPost(r)) != nil {
		x.Rejection = foreignPage()
	} else {
		x.Rejection = readBody(a, r, buf)
		x.Body = buf.Bytes()
	}
	o := s.SQS.Serve(x)
	r.Pattern, a.code, a.err, a.entry, a.token = o.Route, o.Code, o.Err, o.EntryErr, o.Token
}

// asPost has a GET checked like a POST, since in SQS's Query protocol it changes things, too. Where browsers do not say which
// page wants an image (plain HTTP to another machine), it counts as a foreign one.
func asPost(r *http.Request) *http.Request {
	if r.Method == http.MethodPost {
		return r
	}
	post := r.Clone(r.Context())
	post.Method = http.MethodPost
	if r.Header.Get("Sec-Fetch-Site") == "" && strings.HasPrefix(r.UserAgent(), "Mozilla/") {
		post.Header.Set("Sec-Fetch-Site", "cross-site")
	}
	return post
}

func foreignPage() error {
	return &queue.Error{
		Kind: queue.KindDenied, Code: queue.CodeForbidden, Message: "this web page may not call the API; see spillway serve --cors-origin",
	}
}
