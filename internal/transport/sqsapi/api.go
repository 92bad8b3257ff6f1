package sqsapi

import (
	"cmp"
	"context"
	"log/slog"
	"net/http"
	"sync"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/features/redrive"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/awsapi"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/strictjson"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Subscription is the name of the subscription that makes a topic a queue.
const Subscription = record.SQSSubscription

// Authenticator identifies the sender of a request and returns its rights. A nil token may do everything. It rejects a
// request with an *Error.
type Authenticator func(r *http.Request, body []byte) (*rest.Token, error)

// Anyone is an Authenticator that accepts every request, signed or not.
func Anyone(*http.Request, []byte) (*rest.Token, error) { return nil, nil }

// Deps are the dependencies of the API. The services, Meta, IDs and Clock are required.
type Deps struct {
	Catalog *catalog.Service
	Topics  *topics.Service
	Produce *produce.Service
	Consume *consume.Service
	LogRead *logread.Service
	Backlog *backlog.Service
	Delay   *delay.Service
	Redrive *redrive.Service
	Meta    meta.Store
	IDs     *queue.IDs
	Clock   queue.Clock
	// TopicSpaceWarning and SubscriptionSpaceWarning are the methods of system.System.
	TopicSpaceWarning        func(ctx context.Context, topic string) string
	SubscriptionSpaceWarning func() string
	// Logger receives warnings. It may be nil.
	Logger *slog.Logger
	// Authenticate is called for every request. If it is nil, all requests are rejected.
	Authenticate Authenticator
	// NoCooldown disables the 60-second wait between two purges, and between deleting and recreating a queue.
	NoCooldown bool
	// Account is the account ID in URLs and ARNs. If it is empty, they have awsapi.DefaultAccount, and a request may name any other.
	Account string
	// HasKey and NoGuards are Guards.HasKey and Guards.Off.
	HasKey, NoGuards bool
}

// API implements rest.SQS. It is safe for concurrent use.
type API struct {
	Deps
	Guards  Guards
	json    *strictjson.Decoder
	actions map[string]*action
	// requests pools *request values, and bufferPool pools *requestBuffers values.
	requests, bufferPool sync.Pool
	quotas               *inFlightQuotas
}

// New returns an API.
func New(d Deps) *API {
	if d.Logger == nil {
		d.Logger = slog.New(slog.DiscardHandler)
	}
	guards := Guards{Account: d.Account, HasKey: d.HasKey, Off: d.NoGuards}
	d.Account = cmp.Or(d.Account, awsapi.DefaultAccount)
	a := &API{
		Deps: d, Guards: guards, actions: make(map[string]*action), requests: sync.Pool{New: func() any { return new(request) }},
		bufferPool: sync.Pool{New: func() any { return new(requestBuffers) }},
		json:       strictjson.New(strictjson.Limits{Depth: queue.MaxJSONDepth, Items: awsapi.MaxParameters, SkipUnknown: true}),
		quotas:     newInFlightQuotas(),
	}
	for _, act := range actions() {
		a.actions[act.name] = &act
	}
	return a
}

// action declares one SQS action.
type action struct {
	name  string
	audit rest.Audit
	// rights lists the rights of which the caller needs at least one. Admins need none, so nil means admins only.
	rights []rest.Right
	lookup lookup
	// hasResult is set if the response has fields.
	hasResult bool
	run       func(*request) error
}

// isManagement reports whether the action creates, changes or deletes a queue or a move task.
func (a *action) isManagement() bool { return rest.IsManagement(a.rights) || a.name == "CreateQueue" }

// scopeRights returns the rights whose names limit what the action may change or list.
func (a *action) scopeRights() []rest.Right {
	if a.name == "CreateQueue" {
		return nil
	}
	return a.rights
}

// isConsuming reports whether the action receives or settles messages.
func (a *action) isConsuming() bool { return len(a.rights) == 1 && a.rights[0] == rest.RightConsume }

// lookup says how an action finds the queue that its QueueUrl names.
type lookup uint8

const (
	noQueue lookup = iota
	cached
	fresh
)

// WritingActions returns the names of the actions that can change something. Each needs a case in tests/system/standby.
func WritingActions() (names []string) {
	for _, a := range actions() {
		if a.audit != rest.ReadOnly {
			names = append(names, a.name)
		}
	}
	return names
}

func actions() []action {
	anyRight, operators := rest.TopicRights(), []rest.Right{rest.RightOperate}
	senders, receivers, clients := anyRight[:2], anyRight[2:3], anyRight[:3]
	return []action{
		{"SendMessage", rest.MessageTraffic, senders, cached, true, (*request).sendMessage},
		{"SendMessageBatch", rest.MessageTraffic, senders, cached, true, (*request).sendMessageBatch},
		{"ReceiveMessage", rest.MessageTraffic, receivers, cached, true, (*request).receiveMessage},
		{"DeleteMessage", rest.MessageTraffic, receivers, cached, false, single((*request).delete)},
		{"DeleteMessageBatch", rest.MessageTraffic, receivers, cached, true, batched((*request).delete)},
		{"ChangeMessageVisibility", rest.MessageTraffic, receivers, cached, false, single((*request).changeVisibility)},
		{"ChangeMessageVisibilityBatch", rest.MessageTraffic, receivers, cached, true, batched((*request).changeVisibility)},

		{"CreateQueue", "created", clients, noQueue, true, (*request).createQueue}, // only admins can create a new queue
		{"DeleteQueue", "deleted", nil, fresh, false, (*request).deleteQueue},
		{"PurgeQueue", "purged", nil, fresh, false, (*request).purgeQueue},
		{"GetQueueUrl", rest.ReadOnly, anyRight, noQueue, true, (*request).getQueueURL},
		{"ListQueues", rest.ReadOnly, anyRight, noQueue, true, (*request).listQueues},
		{"ListDeadLetterSourceQueues", rest.ReadOnly, anyRight, fresh, true, (*request).listDeadLetterSourceQueues},
		{"GetQueueAttributes", rest.ReadOnly, anyRight, fresh, true, (*request).getQueueAttributes},
		{"SetQueueAttributes", "updated", nil, fresh, false, (*request).setQueueAttributes},
		{"TagQueue", "updated", nil, cached, false, (*request).tagQueue},
		{"UntagQueue", "updated", nil, cached, false, (*request).untagQueue},
		{"ListQueueTags", rest.ReadOnly, anyRight, fresh, true, (*request).listQueueTags},
		{"AddPermission", "updated", nil, cached, false, (*request).addPermission},
		{"RemovePermission", "updated", nil, cached, false, (*request).removePermission},

		{"StartMessageMoveTask", "redrive started", operators, noQueue, true, (*request).startMessageMoveTask},
		{"CancelMessageMoveTask", "redrive cancelled", operators, noQueue, true, (*request).cancelMessageMoveTask},
		{"ListMessageMoveTasks", rest.ReadOnly, anyRight, noQueue, true, (*request).listMessageMoveTasks},
	}
}

// request is the state of one SQS request.
type request struct {
	*API
	x      *rest.Exchange
	ctx    context.Context
	token  *rest.Token
	action *action
	in     input
	// buffers is nil while a receive claims messages.
	buffers *requestBuffers
	out     output
	q       sqsQueue
	// consumer is the caller's name in the queue's status. Only the actions of consumers set it.
	consumer string
	// account is the account that the request named, if any.
	account string
	// batch is set if errors of entries are listed in the response. entryErr is the first server error among them.
	batch    bool
	entryErr error
	// denied is set while an action runs for a caller that may only repeat it; see executeOrRepeat.
	denied error
	// claimed holds the receipts to release if the response does not reach the caller.
	claimed []queue.Receipt
	// replayExpiries has their expiries if a repeated ReceiveRequestAttemptId can still hand them out. It extends them first,
	// and they must then stay claimed.
	replayExpiries []queue.Millis
}

// requestBuffers has the backing arrays of a request's entries and of its response. A long poll does not keep them while it
// waits, because the buffer is as large as the largest response that it has held.
type requestBuffers struct {
	entries  [maxEntries]entry
	response []byte
}

func (c *request) takeBuffers() {
	c.buffers = c.bufferPool.Get().(*requestBuffers)
	c.in.Entries = c.buffers.entries[:0]
	c.out.Buf = c.buffers.response
}

// releaseBuffers discards the entries and the response.
func (c *request) releaseBuffers() {
	if cap(c.out.Buf) <= maxPooledBytes {
		*c.buffers = requestBuffers{response: c.out.Buf[:0]}
		c.bufferPool.Put(c.buffers)
	}
	c.buffers, c.in.Entries, c.out.Buf = nil, nil, nil
}

const (
	headerTarget = "X-Amz-Target"
	targetPrefix = "AmazonSQS."
	// maxPooledBytes keeps the buffers of large responses out of the pool.
	maxPooledBytes = 1 << 20
)

// Matches implements rest.SQS.
func (a *API) Matches(r *http.Request) bool {
	if path := r.URL.Path; path != "/" && !isQueuePath(path) {
		return false
	}
	if r.Method == http.MethodPost && (r.Header.Get(headerTarget) != "" || isForm(r)) {
		return true
	}
	return (r.Method == http.MethodPost || r.Method == http.MethodGet) && r.URL.Query().Has("Action")
}

// Serve implements rest.SQS.
func (a *API) Serve(x *rest.Exchange) rest.Outcome {
	c := a.requests.Get().(*request)
	c.API, c.x, c.ctx = a, x, x.Request.Context()
	c.takeBuffers()
	err := c.serve()
	o := rest.Outcome{Route: "sqs:other", Token: c.token, EntryErr: c.entryErr}
	if c.action != nil {
		o.Route = "sqs:" + c.action.name
	}
	status := http.StatusOK
	if err != nil {
		e := c.errorOf(err)
		status, o.Code = e.Status, queue.Code(e.Code)
		if !e.SenderFault() || queue.Is(err, queue.KindThrottled) {
			o.Err = err
		}
		awsapi.SetRetryAfter(x, err)
		c.out.failure(x, e)
	}
	if c.out.send(x, status, len(c.claimed) > 0) != nil || err != nil {
		c.Consume.Revert(x.Request.Context(), c.q.name, Subscription, c.claimed, c.replayExpiries)
	}
	c.releaseBuffers()
	*c = request{claimed: c.claimed[:0]}
	a.requests.Put(c)
	return o
}

func (c *request) serve() (err error) {
	target := c.x.Request.Header.Get(headerTarget)
	c.out.xml = target == ""
	switch {
	case c.x.Rejection != nil:
		return c.x.Rejection
	case c.Authenticate == nil:
		c.x.NoteRejectedCredentials()
		return errAccessDenied.with("This server has no keys for SQS clients; see spillway serve --aws-keys.")
	}
	if c.token, err = c.Authenticate(c.x.Request, c.x.Body); err != nil {
		c.x.NoteRejectedCredentials()
		return err
	}
	if c.out.xml {
		err = c.decodeQuery()
	} else {
		err = c.decodeJSON(target)
	}
	if err != nil {
		return err
	}
	c.ctx = c.x.ActAs(c.token, c.action.scopeRights()...)
	if c.action.audit.IsLogged() {
		c.ctx = c.x.BeginAudit(c.action.audit, "sqs:"+c.action.name)
		defer func() {
			c.x.SetSubject(rest.Subject{Topic: cmp.Or(c.q.name, c.in.QueueName), Subscription: Subscription})
		}()
	}
	if !c.action.isManagement() {
		return c.execute()
	}
	// A retry can succeed without writing, because it finds the change of an earlier attempt, and the standby may not have
	// that change yet.
	barrier := c.Meta.Barrier()
	if err = c.executeOrRepeat(); c.impliesApplied(err) {
		return cmp.Or(barrier.Wait(c.ctx), err)
	}
	return err
}

// impliesApplied extends meta.ImpliesApplied to the errors of SQS that a repeated deletion or purge returns.
func (c *request) impliesApplied(result error) bool {
	if meta.ImpliesApplied(result) {
		return true
	}
	typ := c.errorOf(result).Type
	return typ == errNoQueue.typ || typ == errPurgeInProgress.typ
}

// execute authorizes and runs a decoded request, and renders its result.
func (c *request) execute() (err error) {
	if c.action.lookup == noQueue {
		err = c.token.Authorize("", c.action.rights...)
	} else {
		err = c.openAddressed()
	}
	if err != nil {
		return err
	}
	if c.action.lookup != noQueue && c.action.rights == nil { // admins must not leave their prefixes through a link
		if err := topics.CheckScope(c.ctx, "this change", c.q.m); err != nil {
			return err
		}
	}
	if c.action.isConsuming() {
		if err := catalog.CheckUse(c.ctx, c.q.m, Subscription); err != nil { // before the caller is listed as a consumer
			return err
		}
		if c.consumer, err = rest.ConsumerName(c.x.Request, c.token); err != nil {
			return err
		}
		c.Consume.Presence.NoteRequest(c.q.sub.ID, c.consumer)
	}
	c.out.begin(c.action)
	if err := c.run(); err != nil {
		return err
	}
	c.out.end(c.action, c.x.RequestID)
	return nil
}

// run executes the action. If the action may change a queue's settings, the server compares the queue with its
// configuration file.
func (c *request) run() error {
	name := c.changedQueue()
	if name == "" || c.denied != nil {
		return c.action.run(c)
	}
	c.x.ReviewOnSuccess(c.token, name)
	return c.x.Guarded(c.token, name, func() error { return c.action.run(c) })
}

// changedQueue returns the name of the queue whose settings the action may change, or "".
func (c *request) changedQueue() string {
	switch c.action.name {
	case "CreateQueue":
		if c.token.Authorize(c.in.QueueName) == nil { // other callers can only look up an existing queue
			return c.in.QueueName
		}
	case "DeleteQueue", "SetQueueAttributes", "TagQueue", "UntagQueue", "AddPermission", "RemovePermission":
		return c.q.name
	}
	return ""
}

// ForSystem returns an API on the services of s. It sets the dependencies in d, and keeps its settings. It is not in
// internal/system, because all Lambda functions link that package.
func ForSystem(s *system.System, d Deps) *API {
	d.Catalog, d.Topics, d.Produce, d.Consume, d.Delay, d.Redrive = s.Catalog, s.Topics, s.Produce, s.Consume, s.Delay, s.Redrive
	d.LogRead, d.Backlog = s.LogRead, s.Backlog
	d.TopicSpaceWarning, d.SubscriptionSpaceWarning = s.TopicSpaceWarning, s.SubscriptionSpaceWarning
	d.Meta, d.IDs, d.Clock, d.Logger = s.Shared()
	return New(d)
}
