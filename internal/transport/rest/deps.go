package rest

import (
	"context"
	"log/slog"
	"net/http"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/delay"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/scale"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Topics manages topics. *topics.Service is one.
type Topics interface {
	Create(ctx context.Context, name string, cfg topics.Config) (st topics.Status, created bool, err error)
	UpdateIf(ctx context.Context, name string, patch wire.TopicPatch, precondition func(*record.Topic) error) (topics.Status, error)
	Delete(ctx context.Context, name string) error
	Status(ctx context.Context, name string) (topics.Status, error)
	Details(ctx context.Context, st topics.Status) (topics.Details, error)
	List(ctx context.Context, prefix, cursor string, limit int) (page []*record.Name, next string, err error)
}

// Streams changes topics as logs, and manages links. *topics.Service is one.
type Streams interface {
	Truncate(ctx context.Context, name string, before topics.Start) (topics.Status, error)
	Rename(ctx context.Context, name, to string, leaveLink bool) (topics.Status, error)
	Fork(ctx context.Context, name, to string, at topics.Start) (st topics.Status, created bool, err error)
	Fence(ctx context.Context, name, token string, ifToken *string) (epoch uint64, err error)
	Link(ctx context.Context, name, target string) (link topics.Link, created bool, err error)
	ReadLink(ctx context.Context, name string) (topics.Link, error)
	Unlink(ctx context.Context, name string) error
}

// Queues pauses, resumes and deletes topics as queues. *topics.Service is one.
type Queues interface {
	Pause(ctx context.Context, name string, paused bool) (topics.Status, error)
	PauseSubscription(ctx context.Context, topic, name string, paused bool) (*record.Subscription, error)
	DeleteEmpty(ctx context.Context, name string) error
}

// Subscriptions manages subscriptions. *topics.Service is one.
type Subscriptions interface {
	CreateSubscription(ctx context.Context, topic, name string, cfg topics.SubscriptionConfig, start topics.Start) (sub *record.Subscription, created bool, err error)
	UpdateSubscriptionWith(ctx context.Context, topic, name string, patch wire.SubscriptionConfig, hooks topics.SubscriptionHooks) (*record.Subscription, error)
	DeleteSubscription(ctx context.Context, topic, name string) error
	Subscription(ctx context.Context, topic, name string) (*record.Subscription, error)
	ListSubscriptions(ctx context.Context, topic, cursor string, limit int) (page []*record.Subscription, next string, err error)
	Seek(ctx context.Context, topic, name string, start topics.Start) (*record.Subscription, error)
}

// Produce accepts messages. *produce.Service is one.
type Produce interface {
	Produce(ctx context.Context, req produce.Request) (produce.Result, error)
	ProduceBatch(ctx context.Context, req produce.BatchRequest) (produce.Result, error)
	References(ctx context.Context, req produce.ReferencesRequest) (produce.Result, error)
	Uploads(ctx context.Context, topic string, terms []blob.Expected) ([]produce.Upload, error)
}

// Consume delivers messages and settles them. *consume.Service is one. The slices of errors have one entry per
// receipt, nil if it succeeded.
type Consume interface {
	Claim(ctx context.Context, req consume.ClaimRequest) (consume.Claimed, error)
	Ack(ctx context.Context, topic, sub string, receipts []queue.Receipt) ([]error, error)
	Release(ctx context.Context, topic, sub string, receipts []queue.Receipt, how consume.ReleaseOptions) ([]error, error)
	Extend(ctx context.Context, topic, sub string, receipts []queue.Receipt, visibility time.Duration) ([]error, error)
	Purge(ctx context.Context, topic, sub string) (uint64, error)
}

// Reading reads messages without claiming them. *consume.Service is one.
type Reading interface {
	Peek(ctx context.Context, req consume.PeekRequest) (consume.Peeked, error)
	Message(ctx context.Context, topic string, id queue.MessageID) (consume.Delivery, error)
	Records(ctx context.Context, req consume.RecordsRequest) (consume.Records, error)
	Status(ctx context.Context, topic, sub string) (consume.Status, error)
}

// Delayed lists and edits delayed messages, and seals and purges topics, which concerns them. *delay.Service is one.
type Delayed interface {
	List(ctx context.Context, topic string, l delay.ListOptions) (page []delay.Message, next string, err error)
	Get(ctx context.Context, topic string, id queue.DelayedID) (delay.Message, error)
	Edit(ctx context.Context, topic string, id queue.DelayedID, edit delay.Edit) (delay.Message, error)
	Cancel(ctx context.Context, topic string, id queue.DelayedID) error
	Count(ctx context.Context, topic string, limit int) (n int, more bool, err error)
	Seal(ctx context.Context, topic string, deadLetter bool) (topics.Status, error)
	Purge(ctx context.Context, topic string) (n uint64, more bool, err error)
}

// Scale lists, splits and merges the segments of topics. *scale.Service is one.
type Scale interface {
	SegmentsPage(ctx context.Context, topic string, p scale.Page) (scale.View, error)
	Hot(ctx context.Context, topic queue.TopicID) (int, error)
	Split(ctx context.Context, req scale.SplitRequest) (scale.Change, error)
	Merge(ctx context.Context, req scale.MergeRequest) (scale.Change, error)
	Events(ctx context.Context, topic, cursor string, limit int) (page []*record.Event, next string, err error)
}

// Deps are the dependencies of the handler. The use cases, IDs and Clock are required.
type Deps struct {
	Topics        Topics
	Streams       Streams
	Queues        Queues
	Subscriptions Subscriptions
	Relations     Relations
	Triggers      Triggers
	Produce       Produce
	Consume       Consume
	Reading       Reading
	Delayed       Delayed
	Redrives      Redrives
	Scale         Scale
	Schedules     Schedules
	Groups        Groups
	Following     Following
	IDs           *queue.IDs
	Clock         queue.Clock

	// Logger gets one line per call, at level Debug for a success, Info for an error of the caller, and Error for
	// one of the server. Nil disables logging.
	Logger *slog.Logger
	// Token is a bearer token that may do everything, and Tokens are others. If there is any, every call requires one, except
	// /healthz, /readyz and presigned object URLs.
	Token  string
	Tokens []Token
	// Origins are the web pages that may call, as browsers name them: "https://example.com", or "*" for all; none by default.
	Origins []string
	// CrossOrigin, if set, refuses calls of other web pages: without a token a browser lets every page send some, and only keeps the
	// response from it.
	CrossOrigin *http.CrossOriginProtection
	// AllowHost, if set, decides by the Host header whether a request is served at all.
	AllowHost func(hostport string) bool
	// Review, if not nil, examines each successful management request. Its warning goes to the log and to wire.HeaderWarning.
	Review Reviewer
	// Guard, if not nil, examines each management request of a token with prefixes before it is carried out.
	Guard Guard
	// Replaces, if not nil, is a handler from New that this one takes over from. Its remaining requests count against BodyBytes.
	Replaces http.Handler
	// Observe, if not nil, is called after every call.
	Observe func(Observation)
	// Ready returns an error while the server is not ready; nil means that it always is.
	Ready func(ctx context.Context) error
	// Metrics serves GET /metrics; nil disables it.
	Metrics http.Handler
	// Check serves POST /fsck; nil disables it.
	Check http.Handler
	// Backup serves POST /backup, or returns the error to respond with; nil disables it.
	Backup func(http.ResponseWriter, *http.Request) error
	// Objects serves presigned object URLs below /v1/objects/; nil disables them.
	Objects http.Handler
	// SQS serves the calls of SQS clients; nil disables them.
	SQS SQS
	// Spec is the text of GET /v1/openapi.yaml.
	Spec []byte
	// StallTimeout is how long sending a request's body, or reading the response, may make no progress before the
	// connection is closed; 0 means DefaultStallTimeout.
	StallTimeout time.Duration
	// BodyBytes bounds the bytes of all large request bodies and responses that are in memory at once. Calls wait for a few
	// seconds for others to end, and are then refused with queue.CodeThrottled. 0 means no limit.
	BodyBytes int64
	// MaxResponseBytes bounds the body of a response with messages, for platforms that have such a limit (Lambda: 6 MB). With 0,
	// JSON and XML end after queue.MaxClaimBytes of encoded messages.
	MaxResponseBytes int64
	// BaseURL, such as "https://queue.example.com", completes presigned URLs that are paths; empty
	// means the scheme and host of the request.
	BaseURL string
}

// Observation describes one call for metrics.
type Observation struct {
	// Route is the path pattern, "/v1/topics/{topic}"; "other" if the path has no route.
	Route  string
	Method string
	Status int
	// Code is the error's; empty for a success.
	Code queue.Code
	// EntryFailed: the call succeeded as a whole, but one of its entries failed with a server error.
	EntryFailed bool
	Duration    time.Duration
	// Received and Sent are the bytes of the bodies.
	Received, Sent int64
}
