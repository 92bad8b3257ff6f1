package client

import (
	"cmp"
	"context"
	"errors"
	"os"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// ErrNoClient is wrapped by the error of a LambdaHandler or WebhookHandler that needs to send a request, and has no Client.
var ErrNoClient = errors.New("the handler was created without a Client, and SPILLWAY_ENDPOINT is not set")

// errStillRunning is the result of a delivery that did not reach the handler.
var errStillRunning = errors.New("given back, because the handler of its earlier delivery has not returned")

// stillRunningDelay is how long a message stays hidden after errStillRunning.
const stillRunningDelay = 3 * time.Second

// TargetOptions are the optional arguments of NewLambdaHandler and NewWebhookHandler.
type TargetOptions struct {
	// FetchBelow, HandlerTimeout, Middleware and NoStackTraces are as in ConsumerOptions, but FetchBelow defaults to 1 MiB.
	FetchBelow     int64
	HandlerTimeout time.Duration
	Middleware     []Middleware
	NoStackTraces  bool
	// OnError, if set, is called with the errors and panics of handlers, lost claims and failed settlements, as *MessageError, and
	// with the reason why a webhook has refused a signed event. Calls may overlap. By default they are logged to Options.Logger,
	// a handler's error only by its type, because its text may quote a message.
	OnError func(error)
}

// target passes the events of triggers to a Handler. It is the common part of LambdaHandler and WebhookHandler.
type target struct {
	client *Client
	// connected is false if client has no server, and only downloads bodies.
	connected bool
	handler   Handler
	options   TargetOptions

	// stop is nil unless the target is a webhook.
	stop *stopSignal

	// watches has a *jobWatch for each "topic/subscription" of a job queue.
	watches sync.Map
	// running has a runningMessage as the key for each handler that has not returned, even if its call or job has timed out.
	running sync.Map
}

type runningMessage struct {
	topic, subscription string
	id                  MessageID
}

func newTarget(c *Client, handler Handler, o TargetOptions) (*target, error) {
	if handler == nil {
		return nil, queue.Invalid("handler", nil, "must not be nil")
	}
	_, err := ConsumerOptions{HandlerTimeout: o.HandlerTimeout, Middleware: o.Middleware}.withDefaults()
	if err != nil {
		return nil, err
	}
	if c == nil && os.Getenv(envEndpoint) != "" {
		if c, err = New("", Options{}); err != nil {
			return nil, err
		}
	}
	t := &target{client: c, connected: c != nil, handler: withMiddleware(handler, o.HandlerTimeout, o.Middleware), options: o}
	if c == nil {
		if t.client, err = New("http://spillway.invalid", Options{}); err != nil {
			return nil, err
		}
	}
	t.options.FetchBelow = cmp.Or(o.FetchBelow, defaultFetchBelow)
	t.options.OnError = guardHook(t.client, "OnError", o.OnError)
	return t, nil
}

// runBatch handles the messages of a synchronous trigger in order, and returns the response. Handlers run with handlers as their
// context. The messages that have not started when it ends are given back uncounted. ctx limits the requests after a handler.
func (t *target) runBatch(ctx, handlers context.Context, messages []eventMessage) ([]byte, error) {
	response := newBatchResponse(len(messages))
	failedKeys := make(map[string]bool)
	errs := make([]error, len(messages))
	for _, m := range messages {
		defer t.watch(m.Received).end() //nolint:gocritic // all jobs end with the batch
	}
	for i, m := range messages {
		key := string(m.Key)
		if ended := handlers.Err() != nil; ended || failedKeys[key] {
			response.Failures = append(response.Failures, itemFailure{m.itemID})
			if ended {
				response.addRelease(m, ReleaseOptions{HasDelay: true, Uncounted: true})
			}
			continue
		}
		errs[i] = t.runMessage(ctx, handlers, m, response)
		if errs[i] != nil {
			response.Failures = append(response.Failures, itemFailure{m.itemID})
			failedKeys[key] = m.ordered && key != ""
			t.reportResult(m.Received, errs[i])
		}
	}
	for i, m := range messages {
		if errs[i] == nil {
			continue
		}
		if m.dependsOnStop(errs[i]) {
			m.result.awaitStopGrace()
		}
		o := t.releaseOptions(m.Received, errs[i], false)
		if o.Uncounted && !o.HasDelay { // a webhook that is stopping may get the message back
			o.Delay, o.HasDelay = minRetryDelay, true
		}
		response.addRelease(m, o)
	}
	return response.encode()
}

// runMessage calls the handler, and adds the message's result and last progress to the response. It returns nil for a cancelled job.
func (t *target) runMessage(ctx, handlers context.Context, m eventMessage, response *batchResponse) error {
	err := timeoutOr(handlers, t.call(handlers, m.Received))
	if err == nil && !m.Cancelled() {
		err = response.addResult(handlers, m)
	}
	m.result.noteFailure()
	if job := m.watched(); job != nil {
		defer job.end()
		if err != nil && errors.Is(context.Cause(handlers), context.Canceled) {
			// The dispatcher has ended the call, as it does for a cancelled job, and will not read the response.
			ctx := context.WithoutCancel(ctx)
			job.watch.check(ctx, []*watchedJob{job})
			job.flush(ctx)
		}
		response.addProgress(m, lastProgress(ctx, job)[m.Receipt])
	}
	if m.Cancelled() {
		return nil
	}
	return err
}

// watch starts watching a message if it is a job of a job queue, and otherwise returns nil.
func (t *target) watch(m *Received) *watchedJob {
	if !m.InJobQueue() {
		return nil
	}
	name := m.Topic + "/" + m.Subscription
	w, ok := t.watches.Load(name)
	if !ok {
		topic, subscription := m.Topic, m.Subscription
		onError := func(err error) { t.report(err, "topic", topic, "subscription", subscription) }
		watch := newJobWatch(t.client, topic, subscription, onError)
		watch.offline = !t.connected
		w, _ = t.watches.LoadOrStore(name, watch)
	}
	m.result.job = w.(*jobWatch).add(m) //nolint:forcetypeassert // the map holds nothing else
	return m.result.job
}

func (m *Received) reference() JobReference {
	return JobReference{Topic: m.Topic, Subscription: m.Subscription, Receipt: m.Receipt.String()}
}

// call runs the handler, unless it is still running for an earlier delivery of the message.
func (t *target) call(ctx context.Context, m *Received) error {
	key := runningMessage{m.Topic, m.Subscription, m.ID}
	if _, running := t.running.LoadOrStore(key, nil); running {
		return errStillRunning
	}
	defer t.running.Delete(key)
	return t.client.callHandler(ctx, t.client.withTracer(m.Topic, m.Subscription, t.handler), m, t.options.FetchBelow)
}

// timeoutOr returns the result of a handler that returned err. A function's deadline has the same effect as HandlerTimeout.
func timeoutOr(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); errors.Is(cause, ErrHandlerTimeout) && !overridesTimeout(err) {
		return cause
	}
	return err
}

// releaseOptions returns the options for releasing a message whose handler returned err.
func (t *target) releaseOptions(m *Received, err error, interrupted bool) (o ReleaseOptions) {
	d := &delivery{message: m}
	switch stop, isStop := errors.AsType[*StopError](err); {
	case isStop:
		o = releaseWithoutFailure(d, stop.Error())
		o.Delay = minRetryDelay // a target cannot stop, and would get the message back at once
	case errors.Is(err, errStillRunning):
		o = ReleaseOptions{Delay: stillRunningDelay, HasDelay: true, Uncounted: true}
	case errors.Is(err, errNotStarted):
		o = ReleaseOptions{Uncounted: true, Reason: queue.ReasonInterrupted}
	case IsPostponed(err):
		o = postponeOptions(max(postponementIn(err).After, 0))
	default:
		o = t.client.releaseAfterFailure(m, err, !t.options.NoStackTraces, interrupted)
	}
	return o
}

// reportResult reports a handler's result if it is a failure.
func (t *target) reportResult(m *Received, err error) {
	switch folder, isFolder := errors.AsType[*TempFolderError](err); {
	case err == nil || IsPostponed(err):
	case t.options.OnError != nil:
		t.options.OnError(m.failure(err, m.DeadLetters(err)))
	case isFolder:
		t.reportError(m, folder)
	case errors.Is(err, errStillRunning), isUnstoredResult(&MessageError{Err: err}):
		t.reportError(m, err)
	default:
		noun, id := m.logName()
		t.client.logger.Warn("spillway: handler failed; set OnError for details",
			"topic", m.Topic, "subscription", m.Subscription, noun, id, "attempt", m.Attempt, "type", failureKind(err),
			"dead_lettered", m.DeadLetters(err))
	}
}

// reportError reports an error about a message, unless it is nil.
func (t *target) reportError(m *Received, err error) {
	if err != nil {
		t.report(m.failure(err, false), "topic", m.Topic, "subscription", m.Subscription)
	}
}

func (t *target) report(err error, attributes ...any) {
	if t.options.OnError != nil {
		t.options.OnError(err)
		return
	}
	t.client.logger.Warn("spillway: trigger target error", append(attributes, "error", maskSecrets(err.Error()))...)
}
