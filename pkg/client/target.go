package client

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// ErrNoClient is wrapped by the error of a LambdaHandler or WebhookHandler that needs to send a request, and has no Client.
var ErrNoClient = errors.New("the handler was created without a Client")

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

	noClientWarning sync.Once
	// watches has a *jobWatch for each "topic/subscription" of a job queue.
	watches sync.Map
}

func newTarget(c *Client, handler Handler, o TargetOptions) (*target, error) {
	if handler == nil {
		return nil, queue.Invalid("handler", nil, "must not be nil")
	}
	_, err := ConsumerOptions{HandlerTimeout: o.HandlerTimeout, Middleware: o.Middleware}.withDefaults()
	if err != nil {
		return nil, err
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

// itemFailure is an entry of batchItemFailures.
type itemFailure struct {
	ID string `json:"itemIdentifier"`
}

// runBatch handles the messages of a synchronous trigger in order, and returns the response. Handlers run with handlers as their
// context. The messages that have not started when it ends are listed as failed.
func (t *target) runBatch(ctx, handlers context.Context, messages []eventMessage) ([]byte, error) {
	response := batchResponse{Failures: []itemFailure{}}
	failedKeys := make(map[string]bool)
	releases := make(map[*Received]ReleaseOptions)
	var jobs []*watchedJob
	for _, m := range messages {
		if job := t.watch(m.Received); job != nil {
			jobs = append(jobs, job)
			defer job.end() //nolint:gocritic // all jobs end with the batch
		}
	}
	for _, m := range messages {
		key := string(m.Key)
		if handlers.Err() != nil || failedKeys[key] {
			response.Failures = append(response.Failures, itemFailure{m.itemID})
			continue
		}
		err := timeoutOr(handlers, t.call(handlers, m.Received))
		if err == nil && !m.Cancelled() {
			err = response.addResult(handlers, m)
		}
		if job := m.watched(); job != nil && err != nil && errors.Is(context.Cause(handlers), context.Canceled) {
			job.watch.check(context.WithoutCancel(ctx), []*watchedJob{job}) // a dispatcher ends the call of a cancelled job
		}
		if err == nil || m.Cancelled() {
			m.watched().end()
			continue
		}
		response.Failures = append(response.Failures, itemFailure{m.itemID})
		failedKeys[key] = m.ordered && key != ""
		t.reportResult(m.Received, err)
		if o := t.releaseOptions(m.Received, err, false); o.HasDelay || o.DeadLetter {
			releases[m.Received] = o
		}
	}
	if len(jobs) > 0 {
		flushing, cancel := outlastCaller(ctx)
		defer cancel()
		jobs[0].watch.flush(flushing, jobs...)
	}
	// The dispatcher extends the claim of the batch as a whole, so no message may leave it while handlers run.
	t.releaseBatch(ctx, releases)
	return json.Marshal(&response)
}

// watch starts watching a message if it is a job of a job queue, and otherwise returns nil.
func (t *target) watch(m *Received) *watchedJob {
	if !m.InJobQueue() || !t.connected {
		return nil
	}
	name := m.Topic + "/" + m.Subscription
	w, ok := t.watches.Load(name)
	if !ok {
		topic, subscription := m.Topic, m.Subscription
		onError := func(err error) { t.report(err, "topic", topic, "subscription", subscription) }
		w, _ = t.watches.LoadOrStore(name, newJobWatch(t.client, topic, subscription, onError))
	}
	m.result.job = w.(*jobWatch).add(m) //nolint:forcetypeassert // the map holds nothing else
	return m.result.job
}

// outlastCaller returns a context that keeps the deadline of ctx, but does not end when a webhook's caller disconnects.
func outlastCaller(ctx context.Context) (context.Context, context.CancelFunc) {
	if deadline, ok := ctx.Deadline(); ok {
		return context.WithDeadline(context.WithoutCancel(ctx), deadline)
	}
	return context.WithCancel(context.WithoutCancel(ctx))
}

// releaseBatch applies the outcomes that a response cannot express. A message whose release fails is an ordinary failure.
func (t *target) releaseBatch(ctx context.Context, releases map[*Received]ReleaseOptions) {
	if len(releases) > 0 && !t.connected {
		t.noClientWarning.Do(func() {
			t.client.onWarning("RetryAfter, Postpone, DeadLetter and Stop count as ordinary failures, because " + ErrNoClient.Error())
		})
		return
	}
	ctx, cancel := context.WithTimeout(ctx, settleGrace) // a late response would fail the whole batch
	defer cancel()
	var requests errgroup.Group
	requests.SetLimit(maxReleases)
	for m, o := range releases {
		requests.Go(func() error {
			err := t.client.RetryJob(ctx, m.reference(), o)
			if refusedAsCancelled(err) {
				return nil
			}
			if o.DeadLetter && isRejection(err) {
				err = fmt.Errorf("%w: %w", errDeadLetterRejected, err)
			}
			t.reportError(m, err)
			return nil
		})
	}
	_ = requests.Wait() // errors go to OnError
}

func (m *Received) reference() Job {
	return Job{Topic: m.Topic, Subscription: m.Subscription, Receipt: m.Receipt.String()}
}

func (t *target) call(ctx context.Context, m *Received) error {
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
	case IsPostponed(err):
		o = postponeOptions(max(postponementIn(err).After, 0))
	default:
		o = releaseAfterFailure(err, !t.options.NoStackTraces, interrupted)
	}
	return o
}

// reportResult reports a handler's result if it is a failure.
func (t *target) reportResult(m *Received, err error) {
	switch {
	case err == nil || IsPostponed(err):
	case t.options.OnError != nil:
		t.options.OnError(&MessageError{ID: m.ID, Err: err, DeadLettered: m.DeadLetters(err)})
	case isUnstoredResult(&MessageError{Err: err}):
		t.reportError(m, err)
	default:
		t.client.logger.Warn("spillway: handler failed; set OnError for details",
			"topic", m.Topic, "subscription", m.Subscription, "message", m.ID.String(), "attempt", m.Attempt, "type", failureKind(err),
			"dead_lettered", m.DeadLetters(err))
	}
}

// reportError reports an error about a message, unless it is nil.
func (t *target) reportError(m *Received, err error) {
	if err != nil {
		t.report(&MessageError{ID: m.ID, Err: err}, "topic", m.Topic, "subscription", m.Subscription)
	}
}

func (t *target) report(err error, attributes ...any) {
	if t.options.OnError != nil {
		t.options.OnError(err)
		return
	}
	t.client.logger.Warn("spillway: trigger target error", append(attributes, "error", err)...)
}
