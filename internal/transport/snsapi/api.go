package snsapi

import (
	"bytes"
	"cmp"
	"context"
	"net/http"
	"reflect"
	"strings"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/awsapi"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/snsmsg"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/internal/transport/stsapi"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// API implements rest.SQS for SNS, SQS and STS. It is safe for concurrent use.
type API struct {
	// API serves the requests for SQS. SNS uses its services, keys and account.
	*sqsapi.API
	Triggers *trigger.Service
	// NoDispatchers says that nothing delivers messages yet, so that changes do not wait for deliveries.
	NoDispatchers bool
	// AwaitQueues makes a publish wait until its messages are in the subscribed queues, or DispatchersStopped is closed.
	AwaitQueues        bool
	DispatchersStopped <-chan struct{}
	// AcceptUndeliverable accepts subscribers such as mail addresses, whose messages are discarded.
	AcceptUndeliverable bool

	actions map[string]*action
	schema  awsapi.Schema
	keyring snsmsg.Keyring
}

// ForSystem returns the SNS and SQS APIs on the services of s. d is as for sqsapi.ForSystem.
func ForSystem(s *system.System, d sqsapi.Deps) *API {
	a := &API{
		API: sqsapi.ForSystem(s, d), Triggers: s.Triggers, actions: make(map[string]*action),
		schema: awsapi.NewSchema(reflect.TypeFor[input](), reflect.TypeFor[entry](), reflect.TypeFor[tag]()),
	}
	for _, act := range actions() {
		a.actions[act.name] = &act
	}
	return a
}

// ForConfiguration returns the APIs for applying a configuration file to a system that does not run yet. They accept
// every request that brings no guards (see sqsapi.WithGuards), and wait for no cooldown or delivery.
func ForConfiguration(s *system.System, account string) *API {
	a := ForSystem(s, sqsapi.Deps{Authenticate: sqsapi.Anyone, NoCooldown: true, Account: account, NoGuards: true})
	a.NoDispatchers = true
	return a
}

// action declares one SNS action.
type action struct {
	name  string
	audit rest.Audit
	// rights lists the rights of which the caller needs at least one. Admins need none, so nil means admins only.
	rights []rest.Right
	// address finds the topic and subscription in the parameters. It is nil if the action concerns no single topic.
	address func(*request) (address, error)
	// hasResult is set if the response has a result element.
	hasResult bool
	run       func(*request) error
}

// isManagement reports whether the action creates, changes or deletes a topic or subscription.
func (a *action) isManagement() bool { return a.rights == nil || a.name == "CreateTopic" }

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
	anyRight := rest.TopicRights()
	senders, clients := anyRight[:2], anyRight[:3]
	return []action{
		{"Publish", rest.MessageTraffic, senders, byTargetARN, true, (*request).publish},
		{"PublishBatch", rest.MessageTraffic, senders, byTopicARN, true, (*request).publishBatch},

		{"CreateTopic", "created", clients, byName, true, (*request).createTopic}, // only admins can create a new topic
		{"DeleteTopic", "deleted", nil, byTopicARN, false, (*request).deleteTopic},
		{"ListTopics", rest.ReadOnly, anyRight, nil, true, (*request).listTopics},
		{"GetTopicAttributes", rest.ReadOnly, anyRight, byTopicARN, true, (*request).getTopicAttributes},
		{"SetTopicAttributes", "updated", nil, byTopicARN, false, (*request).setTopicAttributes},
		{"AddPermission", "updated", nil, byTopicARN, false, (*request).addPermission},
		{"RemovePermission", "updated", nil, byTopicARN, false, (*request).removePermission},
		{"TagResource", "updated", nil, byResourceARN, true, (*request).tagResource},
		{"UntagResource", "updated", nil, byResourceARN, true, (*request).untagResource},
		{"ListTagsForResource", rest.ReadOnly, anyRight, byResourceARN, true, (*request).listTagsForResource},

		{"Subscribe", "subscribed", nil, byTopicARN, true, (*request).subscribe},
		{actionConfirm, "confirmed", nil, byTopicARN, true, (*request).confirmSubscription}, // needs no key: see serveConfirmation
		{"Unsubscribe", "deleted", nil, bySubscriptionARN, false, (*request).unsubscribe},
		{"ListSubscriptions", rest.ReadOnly, anyRight, nil, true, (*request).listSubscriptions},
		{"ListSubscriptionsByTopic", rest.ReadOnly, anyRight, byTopicARN, true, (*request).listSubscriptionsByTopic},
		{"GetSubscriptionAttributes", rest.ReadOnly, anyRight, bySubscriptionARN, true, (*request).getSubscriptionAttributes},
		{"SetSubscriptionAttributes", "updated", nil, bySubscriptionARN, false, (*request).setSubscriptionAttributes},
	}
}

// input holds the parameters of all actions, except for the message of Publish, which is an entry.
type input struct {
	Name            string `query:"Name"`
	TopicARN        string `query:"TopicArn"`
	TargetARN       string `query:"TargetArn"`
	ResourceARN     string `query:"ResourceArn"`
	SubscriptionARN string `query:"SubscriptionArn"`
	PhoneNumber     string `query:"PhoneNumber"`
	NextToken       string `query:"NextToken"`

	Attributes     map[string]string `query:"Attributes"`
	AttributeName  string            `query:"AttributeName"`
	AttributeValue string            `query:"AttributeValue"`
	DataProtection string            `query:"DataProtectionPolicy"`
	Tags           []tag             `query:"Tags"`
	TagKeys        []string          `query:"TagKeys"`
	Label          string            `query:"Label"`
	Accounts       []string          `query:"AWSAccountId"`
	Actions        []string          `query:"ActionName"`

	Protocol  string `query:"Protocol"`
	Endpoint  string `query:"Endpoint"`
	ReturnARN string `query:"ReturnSubscriptionArn"`
	Token     string `query:"Token"`

	Entries []entry `query:"PublishBatchRequestEntries"`
}

// request is the state of one SNS request.
type request struct {
	*API
	x      *rest.Exchange
	ctx    context.Context
	token  *rest.Token
	action *action
	query  awsapi.Query
	in     input
	at     address
	out    awsapi.Writer
	// entryErr is the first server error among the entries of a batch.
	entryErr error
	// denied is set while an action runs for a caller that may only repeat it; see executeOrRepeat.
	denied error
	// contentType is that of the response, unless it is XML.
	contentType string
	// afterSuccess, if set, runs before the response is sent, when the action's change is durable and no lock is held.
	afterSuccess func()
}

const (
	apiVersion = "2010-03-31"
	namespace  = "http://sns.amazonaws.com/doc/" + apiVersion + "/"
)

// Matches implements rest.SQS.
func (a *API) Matches(r *http.Request) bool { return a.API.Matches(r) || isForCertificate(r) }

// Serve implements rest.SQS.
func (a *API) Serve(x *rest.Exchange) rest.Outcome {
	switch a.serviceOf(x) {
	case "sqs":
		return a.API.Serve(x)
	case "sts":
		return stsapi.Serve(x, a.Authenticate, a.Account)
	}
	c := &request{API: a, x: x, ctx: x.Request.Context(), out: awsapi.Writer{Buf: make([]byte, 0, 512)}}
	err := c.serve()
	if err == nil && c.afterSuccess != nil {
		c.afterSuccess()
	}
	o := rest.Outcome{Route: "sns:other", Token: c.token, EntryErr: c.entryErr}
	if c.action != nil {
		o.Route = "sns:" + c.action.name
	}
	status := http.StatusOK
	if err != nil {
		e := c.errorOf(err)
		status, o.Code = e.Status, queue.Code(e.Code)
		if !e.SenderFault() || queue.Is(err, queue.KindThrottled) {
			o.Err = err
		}
		awsapi.SetRetryAfter(x, err)
		c.out.Failure(namespace, e, x.RequestID)
	}
	_ = c.out.Send(x, status, cmp.Or(c.contentType, awsapi.ContentTypeXML)) // fails only if the client has disconnected
	return o
}

// serviceOf returns "sqs", "sns" or "sts". It goes by the signature's service, then by the version, and then by the action,
// because the links in notifications have neither.
func (a *API) serviceOf(x *rest.Exchange) string {
	switch {
	case isForCertificate(x.Request):
		return "sns"
	case x.Request.Header.Get("X-Amz-Target") != "":
		return "sqs"
	}
	if _, service := awsapi.SigningScope(x.Request); service == "sqs" || service == "sns" || service == "sts" {
		return service
	}
	switch version, action := rawParameter(x, "Version"), rawParameter(x, "Action"); {
	case version == apiVersion:
		return "sns"
	case version == stsapi.Version, version == "" && action == stsapi.Action:
		return "sts"
	case version != "", a.actions[action] == nil:
		return "sqs"
	case strings.HasSuffix(action, "Permission") && rawParameter(x, "TopicArn") == "": // SQS has these actions too
		return "sqs"
	}
	return "sns"
}

// rawParameter returns a parameter without unescaping it or parsing the others.
func rawParameter(x *rest.Exchange, name string) string {
	prefix := []byte(name + "=")
	for _, form := range [...][]byte{x.Body, []byte(x.Request.URL.RawQuery)} {
		for pair := range bytes.SplitSeq(bytes.TrimSpace(form), []byte("&")) {
			if value, ok := bytes.CutPrefix(pair, prefix); ok {
				return string(value)
			}
		}
	}
	return ""
}

func (c *request) serve() error {
	switch {
	case c.x.Rejection != nil:
		return c.x.Rejection
	case isForCertificate(c.x.Request):
		return c.serveCertificate()
	case rawParameter(c.x, "Action") == actionConfirm:
		return c.serveConfirmation()
	}
	if err := c.authenticate(); err != nil {
		return err
	}
	if err := c.decode(); err != nil {
		return err
	}
	if err := c.checkTopicAccount(); err != nil {
		return err
	}
	c.beginAudit(c.action.audit)
	if !c.action.isManagement() {
		c.ctx = c.x.ActAs(c.token, c.action.rights...)
		return c.authorizeAndExecute()
	}
	// A retry can succeed without writing, because it finds the change of an earlier attempt, and the standby may not have
	// that change yet.
	barrier := c.Meta.Barrier()
	if err := c.executeOrRepeat(); err != nil {
		return err
	}
	return barrier.Wait(c.ctx)
}

// beginAudit has the changes of a decoded request logged, unless policy exempts them.
func (c *request) beginAudit(policy rest.Audit) {
	if policy.IsLogged() {
		c.ctx = c.x.BeginAudit(policy, "sns:"+c.action.name)
		c.x.SetSubject(rest.Subject{Topic: c.at.topic, Subscription: c.at.subscription})
	}
}

func (c *request) authenticate() (err error) {
	if c.Authenticate == nil {
		c.x.NoteRejectedCredentials()
		return errAuthorization.with("This server has no keys for SNS clients; see spillway serve --aws-keys.")
	}
	if c.token, err = c.Authenticate(c.x.Request, c.x.Body); err != nil {
		c.x.NoteRejectedCredentials()
		return err
	}
	c.ctx = c.x.ActAs(c.token) // as an admin, until the action is known to need less
	return nil
}

func (c *request) decode() error {
	query, name, err := awsapi.ParseQuery(c.x.Request, c.x.Body)
	if err != nil {
		return err
	}
	c.query, c.action = query, c.actions[name]
	if c.action == nil {
		return errAction.with("The action %s is not valid for this endpoint. Spillway supports topics and subscriptions, but not SMS, mobile push or data protection.", name)
	}
	if err := query.Decode(c.schema, &c.in); err != nil || c.action.address == nil {
		return err
	}
	c.at, err = c.action.address(c)
	return err
}

// executeChange is like execute, and has the server compare the topic with its configuration file.
func (c *request) executeChange() error {
	if isAdmin := c.token.Authorize(c.at.topic) == nil; !isAdmin {
		return c.authorizeAndExecute() // at most, the caller can look up an existing topic
	}
	c.x.ReviewOnSuccess(c.token, c.at.topic)
	return c.x.Guarded(c.token, c.at.topic, c.execute)
}

func (c *request) authorizeAndExecute() error {
	if err := c.token.Authorize(c.at.topic, c.action.rights...); err != nil {
		return err
	}
	return c.execute()
}

// execute runs the action and renders its result.
func (c *request) execute() error {
	c.out.Begin(namespace, c.action.name, c.action.hasResult)
	if err := c.action.run(c); err != nil {
		return err
	}
	c.out.End(c.action.name, c.action.hasResult, c.x.RequestID)
	return nil
}
