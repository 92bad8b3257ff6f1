package sqsapi

import (
	"context"
	"log/slog"
	"net/http"
	"strings"
	"sync"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/delay"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/redrive"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/strictjson"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Subscription is the name of the subscription that makes a topic a queue.
const Subscription = record.SQSSubscription

// Authenticator says who has sent a request, and what they may do; a nil token may do everything. It refuses with an *Error.
type Authenticator func(r *http.Request, body []byte) (*rest.Token, error)

// Anyone is the Authenticator that takes every request, signed or not.
func Anyone(*http.Request, []byte) (*rest.Token, error) { return nil, nil }

// Deps are what the API stands on. The use cases, Meta, IDs and Clock are required.
type Deps struct {
	Topics  *topics.Service
	Produce *produce.Service
	Consume *consume.Service
	Delay   *delay.Service
	Redrive *redrive.Service
	Meta    meta.Store
	IDs     *queue.IDs
	Clock   queue.Clock
	// Logger hears who purged or deleted a queue; it may be nil.
	Logger *slog.Logger
	// Authenticate is asked before every call; nil refuses all.
	Authenticate Authenticator
	// NoCooldown lifts the 60 seconds between two purges, and between deleting and creating a queue.
	NoCooldown bool
}

// API implements rest.SQS. Safe for concurrent use.
type API struct {
	Deps
	json    *strictjson.Decoder
	actions map[string]*action
	// calls holds *call, for their buffers.
	calls sync.Pool
	rooms rooms
}

// New makes the API.
func New(d Deps) *API {
	if d.Logger == nil {
		d.Logger = slog.New(slog.DiscardHandler)
	}
	a := &API{
		Deps: d, actions: make(map[string]*action), calls: sync.Pool{New: func() any { return new(call) }},
		json: strictjson.New(strictjson.Limits{Depth: queue.MaxJSONDepth, Items: maxParameters, SkipUnknown: true}),
	}
	for _, one := range actions() {
		a.actions[one.name] = &one
	}
	return a
}

// action declares one of SQS's calls.
type action struct {
	name string
	// rights has those of which the caller needs one, unless it is an admin.
	rights []rest.Right
	lookup lookup
	// result says that the answer has fields.
	result bool
	run    func(*call) error
}

// lookup is how an action finds the queue of its QueueUrl.
type lookup uint8

const (
	noQueue lookup = iota
	cached
	fresh
)

func actions() []action {
	both := []rest.Right{rest.RightProduce, rest.RightSend, rest.RightConsume}
	senders, receivers := both[:2], both[2:]
	return []action{
		{"SendMessage", senders, cached, true, (*call).sendMessage},
		{"SendMessageBatch", senders, cached, true, (*call).sendMessageBatch},
		{"ReceiveMessage", receivers, cached, true, (*call).receiveMessage},
		{"DeleteMessage", receivers, cached, false, single((*call).delete)},
		{"DeleteMessageBatch", receivers, cached, true, batched((*call).delete)},
		{"ChangeMessageVisibility", receivers, cached, false, single((*call).changeVisibility)},
		{"ChangeMessageVisibilityBatch", receivers, cached, true, batched((*call).changeVisibility)},

		{"CreateQueue", both, noQueue, true, (*call).createQueue}, // only admins get a new one
		{"DeleteQueue", nil, fresh, false, (*call).deleteQueue},
		{"PurgeQueue", nil, fresh, false, (*call).purgeQueue},
		{"GetQueueUrl", both, noQueue, true, (*call).getQueueURL},
		{"ListQueues", both, noQueue, true, (*call).listQueues},
		{"ListDeadLetterSourceQueues", both, fresh, true, (*call).listDeadLetterSourceQueues},
		{"GetQueueAttributes", both, fresh, true, (*call).getQueueAttributes},
		{"SetQueueAttributes", nil, fresh, false, (*call).setQueueAttributes},
		{"TagQueue", nil, cached, false, (*call).tagQueue},
		{"UntagQueue", nil, cached, false, (*call).untagQueue},
		{"ListQueueTags", both, fresh, true, (*call).listQueueTags},
		{"AddPermission", nil, cached, false, (*call).addPermission},
		{"RemovePermission", nil, cached, false, (*call).removePermission},

		{"StartMessageMoveTask", nil, noQueue, true, (*call).startMessageMoveTask},
		{"CancelMessageMoveTask", nil, noQueue, true, (*call).cancelMessageMoveTask},
		{"ListMessageMoveTasks", both, noQueue, true, (*call).listMessageMoveTasks},
	}
}

// call is a request under way.
type call struct {
	*API
	x      *rest.Exchange
	ctx    context.Context
	token  *rest.Token
	action *action
	in     input
	// entries is the room of in.Entries.
	entries [maxEntries]entry
	out     output
	q       sqsQueue
	// account is the one that the caller named, if any.
	account string
	// batch says that errors of entries go into the answer; entryErr is the first that is the server's.
	batch    bool
	entryErr error
	// claimed are given back if the answer does not reach the caller.
	claimed []queue.Receipt
}

const (
	headerTarget = "X-Amz-Target"
	targetPrefix = "AmazonSQS."
	// maxPooledBytes keeps the buffers of large answers out of the pool.
	maxPooledBytes = 1 << 20
)

// Matches implements rest.SQS.
func (a *API) Matches(r *http.Request) bool {
	if path := r.URL.Path; path != "/" {
		if account, _ := splitPath(path); account == "" || !strings.HasPrefix(path[1:], account) {
			return false
		}
	}
	if r.Method == http.MethodPost && (r.Header.Get(headerTarget) != "" || isForm(r)) {
		return true
	}
	return (r.Method == http.MethodPost || r.Method == http.MethodGet) && r.URL.Query().Has("Action")
}

// Serve implements rest.SQS.
func (a *API) Serve(x *rest.Exchange) rest.Outcome {
	c := a.calls.Get().(*call)
	c.API, c.x, c.ctx, c.in.Entries = a, x, x.Request.Context(), c.entries[:0]
	err := c.serve()
	o := rest.Outcome{Route: "sqs:other", Token: c.token, EntryErr: c.entryErr}
	if c.action != nil {
		o.Route = "sqs:" + c.action.name
	}
	status := http.StatusOK
	if err != nil {
		e := c.errorOf(err)
		if status, o.Code = e.Status, queue.Code(e.Code); !e.senderFault() {
			o.Err = err
		}
		c.out.failure(x, e)
	}
	if c.out.send(x, status, len(c.claimed) > 0) != nil || err != nil {
		x.ReleaseUndelivered(c.q.name, Subscription, c.claimed)
	}
	if cap(c.out.buf) <= maxPooledBytes {
		*c = call{out: output{buf: c.out.buf[:0]}, claimed: c.claimed[:0]}
		a.calls.Put(c)
	}
	return o
}

func (c *call) serve() (err error) {
	target := c.x.Request.Header.Get(headerTarget)
	c.out.xml = target == ""
	switch {
	case c.x.Rejection != nil:
		return c.x.Rejection
	case c.Authenticate == nil:
		return errAccessDenied.with("This server has no keys for SQS clients; see spillway serve --aws-keys.")
	}
	if c.token, err = c.Authenticate(c.x.Request, c.x.Body); err != nil {
		return err
	}
	c.ctx = c.x.ActAs(c.token)
	if c.out.xml {
		err = c.decodeQuery()
	} else {
		err = c.decodeJSON(target)
	}
	if err != nil {
		return err
	}
	if c.action.lookup == noQueue {
		err = c.token.Authorize("", c.action.rights...)
	} else {
		err = c.openAddressed()
	}
	if err != nil {
		return err
	}
	if c.action.lookup != noQueue && c.action.rights == nil { // only admins may, and not through a link out of their prefixes
		if err := topics.CheckScope(c.ctx, "this change", c.q.m); err != nil {
			return err
		}
	}
	c.out.begin(c.action)
	if err := c.run(); err != nil {
		return err
	}
	c.out.end(c.action, c.x.RequestID)
	return nil
}
