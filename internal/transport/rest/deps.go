package rest

import (
	"context"
	"log/slog"
	"net/http"
	"time"

	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Deps configures the handler. All fields are optional.
type Deps struct {
	// Logger receives one line per request: at level Debug for a success, Info for a client error and Error for a
	// server error. Repeated refusals for a full disk or backlog, and repeated rejections of credentials, are at Debug,
	// except for one a minute. It also receives one line per administrative change (see Audit). Nil means the system's logger.
	Logger *slog.Logger
	// Token is a bearer token with all rights, and Tokens are tokens with rights of their own. If there is any token,
	// every request needs one, except /healthz, /readyz and presigned object URLs.
	Token  string
	Tokens []Token
	// IAM reports that AWS has authorized each request with IAM. It affects only GET /v1/identity and GET /v1/servers.
	IAM bool
	// Identify, if not nil, completes the response to GET /v1/identity with what the host knows about the caller.
	Identify func(ctx context.Context, identity *wire.Identity)
	// Caller, if not nil, returns who the host has authenticated, or "". It takes the place of the token in the log.
	Caller func(ctx context.Context) string
	// AuthorizeDestination, if not nil, returns an error unless the caller may make this topic the destination of a forward, a
	// result topic or a completion topic. anyTopic reports that the caller may name every topic.
	AuthorizeDestination func(ctx context.Context, destination string) (anyTopic bool, err error)
	// Deployment is sent in every response as wire.HeaderDeployment, and requests that name another one are rejected. If
	// it is empty, the header is neither sent nor checked.
	Deployment string
	// Cluster is nil for an embedded server and for Lambda functions, which have no topic ownership.
	Cluster Cluster
	// Setup has those fields of wire.ServerList.Setup that only the host knows.
	Setup wire.Setup
	// Origins are the origins that CORS allows, such as "https://example.com", or "*" for all. The default is none.
	Origins []string
	// CrossOrigin, if set, rejects requests from other origins. A server without tokens needs it, because browsers let
	// any page send simple requests and only hide the response.
	CrossOrigin *http.CrossOriginProtection
	// AllowHost, if set, reports whether requests with this Host header are served.
	AllowHost func(hostport string) bool
	// Review, if not nil, examines each successful management request. Its warning goes to the log and to
	// wire.HeaderWarning.
	Review Reviewer
	// Guard, if not nil, can reject a management request of a token with prefixes before it is executed.
	Guard Guard
	// Replaces, if not nil, is an earlier handler from New that this one replaces. The two share one memory budget, so
	// that the earlier handler's remaining requests count against BodyBytes. They also share the locks that
	// serialize guarded requests, and the long polls that a stopping consumer can end.
	Replaces http.Handler
	// Observe, if not nil, is called after every request.
	Observe func(Observation)
	// Ready returns an error while the server is not ready; nil means that it always is.
	Ready func(ctx context.Context) error
	// Problems, if not nil, returns wire.Overview.Problems for a caller with the given scope.
	Problems func(context.Context, record.Scope) []wire.Problem
	// Gate adds the deletion gate to the problems and to the list of servers. It is nil for storage without a bucket.
	Gate *diagnose.GateMonitor
	// Metrics serves GET /metrics; nil disables it.
	Metrics http.Handler
	// Check serves POST /fsck; nil disables it.
	Check http.Handler
	// Backup serves POST /backup, or returns the error to respond with; nil disables it.
	Backup func(http.ResponseWriter, *http.Request) error
	// Pprof serves the paths below /debug/pprof/, or returns the error to respond with; nil disables them.
	Pprof func(http.ResponseWriter, *http.Request) error
	// TestMode is nil unless the server is in test mode.
	TestMode *TestMode
	// Objects serves presigned object URLs below /v1/objects/; nil disables them.
	Objects http.Handler
	// SQS serves the requests of SQS clients; nil disables them.
	SQS SQS
	// Console serves the web console; nil disables it.
	Console Console
	// StallTimeout is how long sending a request's body, or reading the response, may make no progress before the
	// connection is closed; 0 means DefaultStallTimeout.
	StallTimeout time.Duration
	// BodyBytes bounds the total size of the large request and response bodies in memory. Small request bodies get an
	// eighth of it in addition. A request waits a few seconds for others to finish, and is then rejected with
	// queue.CodeThrottled. Long polls and waits for jobs get as much again. 0 means no limit.
	BodyBytes int64
	// MaxResponseBytes bounds the body of a response with messages, for platforms that have such a limit (Lambda: 6
	// MB). With 0, JSON and XML end after queue.MaxClaimBytes of encoded messages.
	MaxResponseBytes int64
	// ProducerLinger, if positive, is announced in produce responses as wire.HeaderLinger.
	ProducerLinger time.Duration
	// PollPause, if positive, is announced in claim responses as wire.HeaderPollPause, and PollPauseAfter with it.
	PollPause, PollPauseAfter time.Duration
	// BaseURL, such as "https://queue.example.com", completes presigned URLs that are paths; empty
	// means the scheme and host of the request.
	BaseURL string
}

// Observation describes one request, for metrics.
type Observation struct {
	// Route is the path pattern, "/v1/topics/{topic}"; "other" if the path has no route.
	Route  string
	Method string
	Status int
	// Code is the error code, or empty for a success.
	Code queue.Code
	// EntryFailed reports that the request succeeded as a whole, but one of its entries failed with a server error.
	EntryFailed bool
	// RejectedSends counts the rejected messages of a send by error code. A send that fails as a whole counts as one.
	RejectedSends map[queue.Code]int
	Duration      time.Duration
	// Received and Sent are the sizes of the request and response bodies, in bytes.
	Received, Sent int64
}
