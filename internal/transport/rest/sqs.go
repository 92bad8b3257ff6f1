package rest

import (
	"context"
	"net/http"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/transport/forwarded"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// SQS is the SQS API, which shares the address, limits and host checks of the HTTP API, but authenticates its clients
// itself. *sqsapi.API implements it, and so does *snsapi.API, which adds SNS. The interface avoids an import cycle.
type SQS interface {
	// Matches reports whether r is an SQS request.
	Matches(r *http.Request) bool
	Serve(x *Exchange) Outcome
}

// Exchange is one SQS request and its response.
type Exchange struct {
	Writer    http.ResponseWriter
	Request   *http.Request
	RequestID string
	// Body is valid until Serve returns. If Rejection is not nil, Serve must respond with that error instead of
	// executing the request.
	Body      []byte
	Rejection error

	s *server
	// arrived is when the request began to wait for memory.
	arrived time.Time
	// reserved is the memory that ReadContext has reserved for the encoded response and Reserve has not used yet.
	reserved int
}

// Outcome describes a finished Exchange for the log and the metrics.
type Outcome struct {
	// Route and Code are metric labels, so their values must come from a bounded set.
	Route string
	Code  queue.Code
	// Err is the cause of a server error or of throttling, and EntryErr that of a server error of a batch entry.
	Err, EntryErr error
	Token         *Token
}

// AdmitSend waits until the topic's share of Deps.BodyBytes has room for the request, or returns a Throttled error. An
// action that adds messages calls it once, after authorization.
//
// The wait counts from the request's arrival, because a send to another queue may be behind the whole flood in the same
// flow. By the time that it has waited for shareGrace, every request before it gives up its memory without waiting.
func (x *Exchange) AdmitSend(topic string) error {
	rw := x.Writer.(*responseWriter)
	rw.send.topic = topic
	return rw.memory.admitSend(x.Request.Context(), topic, x.arrived)
}

// AdmitReceive returns how long a receive may wait within Deps.BodyBytes. If that is not the time that it has asked for, refusal
// is its response unless it finds messages at once.
func (x *Exchange) AdmitReceive(wait time.Duration) (_ time.Duration, refusal error) {
	memory := &x.Writer.(*responseWriter).memory
	memory.releaseSmallBody()
	return memory.admitClaim(wait)
}

// ReadContext returns the context for a service call that reads message bodies for the response. The bodies count
// against Deps.BodyBytes, together with the usual size of their encoded form. Both are reserved at once, because a
// request can wait for memory only while it holds none.
func (x *Exchange) ReadContext() context.Context {
	return logview.WithReserve(x.Request.Context(), func(_ context.Context, bodies int64) error {
		encoded := int(bodies + bodies/2)
		x.reserved += encoded
		return reserveMemory(x.Writer, x.Request, int(bodies)+encoded)
	})
}

// ClaimBytes lowers a limit on the bodies of a claim while memory for responses is scarce. Like ReadContext, it counts
// each body two and a half times.
func (x *Exchange) ClaimBytes(limit int64) int64 { return x.s.memory.claimBytes(limit*5/2) * 2 / 5 }

// Frame converts a delivery to a frame, from which its messages can be read.
func (x *Exchange) Frame(d *logview.Delivery) *wire.Frame { return x.s.frameOf(x.Request, d) }

// URL makes a path absolute, with Deps.BaseURL or else the address that the client used. Unlike a presigned URL, it follows
// the X-Forwarded-Proto of any sender, because API Gateway has no fixed address, and SQS clients behind unlisted proxies rely on it.
func (x *Exchange) URL(path string) string {
	address := x.s.absoluteURL(x.Request, path)
	if after, ok := strings.CutPrefix(address, "http:"); ok && x.s.BaseURL == "" && forwarded.ClaimsHTTPS(x.Request) {
		return "https:" + after
	}
	return address
}

// Fits reports whether a response of that size is within the limit; see Deps.MaxResponseBytes.
func (x *Exchange) Fits(size int) bool { return x.s.remainingBytes(size) >= 0 }

// Reserve counts n more bytes of the encoded response against Deps.BodyBytes.
func (x *Exchange) Reserve(n int) error {
	covered := min(n, x.reserved)
	x.reserved -= covered
	return reserveMemory(x.Writer, x.Request, n-covered)
}

// Authorize returns a Denied error unless the token has RightAdmin or one of the given rights for the topic. If topic
// is empty, it is enough to have the right for any topic. A nil token has all rights.
func (t *Token) Authorize(topic string, oneOf ...Right) error {
	switch {
	case t == nil:
		return nil
	case topic == "":
		return t.requireRight(oneOf)
	}
	return t.authorizeName(topic, oneOf...)
}

// ActAs limits the exchange to the names on which the token has RightAdmin or one of the given rights, and returns the context
// for service calls. The exchange may have messages sent to the topics to which the token may send.
func (x *Exchange) ActAs(t *Token, oneOf ...Right) context.Context {
	x.Request = t.limit(x.Request, oneOf, senderRights())
	return x.Request.Context()
}

// ActAsOperator is ActAs for a redrive that returns dead letters to their origin, for which RightOperate there is enough.
func (x *Exchange) ActAsOperator(t *Token) context.Context {
	x.Request = t.limitToOperating(x.Request)
	return x.Request.Context()
}

// AuthorizeWebhook returns a Denied error unless the token may have messages sent to a URL.
func (t *Token) AuthorizeWebhook(url string) error {
	if t == nil {
		return nil
	}
	return t.authorizeTrigger(&wire.TriggerConfig{Webhook: &wire.Webhook{URL: url}})
}

// AuthorizeFunction returns a Denied error unless the token may have messages sent to a Lambda function.
func (t *Token) AuthorizeFunction(function string) error {
	if t == nil {
		return nil
	}
	return t.authorizeTrigger(&wire.TriggerConfig{Lambda: function})
}

func (s *server) serveSQS(rw *responseWriter, r *http.Request) {
	x := &Exchange{Writer: rw, Request: r, RequestID: rw.requestID, s: s, arrived: rw.deadlines.start}
	if s.CrossOrigin != nil && s.CrossOrigin.Check(asPost(r)) != nil {
		x.Rejection = crossOriginError()
	} else if buf, err := s.readBody(rw, r); err != nil {
		x.Rejection = err
	} else {
		defer s.bodies.put(buf)
		x.Body = buf.Bytes()
	}
	o := s.SQS.Serve(x)
	r.Pattern, rw.code, rw.err, rw.entryErr, rw.token = o.Route, o.Code, o.Err, o.EntryErr, o.Token
}

// asPost makes a GET look like a POST to the cross-origin check, because in SQS's Query protocol a GET can change
// things too. A browser request without Sec-Fetch-Site (an image loaded over plain HTTP from another machine) counts as
// cross-site.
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

func crossOriginError() error {
	return &queue.Error{
		Kind: queue.KindDenied, Code: queue.CodeForbidden, Message: "this web page may not call the API; see spillway serve --cors-origin",
	}
}
