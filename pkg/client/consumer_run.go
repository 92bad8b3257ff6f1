package client

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// consumerRun is the state of one call of Consumer.Run. A claimed message passes through three stages: it waits in
// ready, is processed by a handler, and waits in toSettle to be acknowledged or released.
type consumerRun struct {
	*Consumer
	handler Handler
	// ordered means that messages with the same key are handled one at a time, in order.
	ordered bool
	// transactionalAcks means that the subscription has a result or completion topic, so that an ack costs the server more than a claim.
	transactionalAcks bool
	// useDefaultBackoff means that the consumer chooses the delay of failed messages, because the subscription has none.
	useDefaultBackoff bool
	backoffJitter     *float64 // of the subscription; nil for none
	leases            *leases
	health            *runHealth
	slots             []slot
	// metered means that the run follows a poll pause that the deployment has announced; set by claimLoop.
	metered atomic.Bool
	// progress counts the messages that have left the queue or a slot, and the requests that have settled messages.
	progress atomic.Int64
	// waitingAcks counts the groups of acks that wait for the result topic, or that the server has throttled. No claim is sent meanwhile.
	waitingAcks atomic.Int32
	// toSettle holds the pending acks and releases. Senders block when the server cannot keep up.
	toSettle        chan settleItem
	toAckWithResult chan resultItem
	failures        chan pendingFailure
	piggybacked     piggybackAcks
	tryOnce         tryOnceState
	endOfTopic      bool // whether Run returns ErrEndOfTopic; set by claimLoop
	foundEmpty      bool // whether StopWhenEmpty has applied since the last message; set by claimLoop
	paused          bool // the last value passed to OnPause; set by claimLoop
	began           time.Time

	lossExplainedAt atomic.Pointer[time.Time]
	// background has the goroutines that last until the messages are settled.
	background sync.WaitGroup
	// isolationChanged is signaled when applyIsolation has work to do.
	isolationChanged chan struct{}

	// member is set if the run is a source of a priority consumer. It then shares ackGate and mu with the other sources.
	member  *poolMember
	ackGate *ackGate

	ctx  context.Context // once it has ended, no handler starts
	stop context.CancelFunc
	// handlers is the parent of the handlers' contexts.
	handlers       context.Context
	cancelHandlers context.CancelFunc
	// shutdownOverdue is closed when DrainTimeout and settleGrace have passed since ctx ended.
	shutdownOverdue chan struct{}
	// abandon cancels all acks, releases and extensions; set by run.
	abandon context.CancelFunc

	mu *sync.Mutex // guards the fields below, and the marked fields of each slot
	// ready holds the messages that wait for a slot, oldest first. In an ordered run it holds only the first message of
	// each key in a response, and the others are chained to that one.
	ready        []*delivery
	readyChanged sync.Cond
	queueClosed  bool
	lastArrival  time.Time // when a claim last returned messages
	busy         int       // number of slots that have a message or followers
	sizer        claimSizer
	// requested counts the messages that claims in flight have asked for. held counts the claimed messages whose
	// handlers have not finished.
	requested, held int
	// bytes is the total size of the held messages' bodies.
	bytes int64
	// remaining is how many more messages Limit allows, not counting those that are requested or held.
	remaining int64
	// isolated is the message that waits to run alone, if any. It is held, but not in ready.
	isolated *delivery
	// queuedBehind is the isolation because of which the run has given back a message with RunAlone.
	queuedBehind *isolation
	// polls has the contexts of the long polls in flight, by their IDs.
	polls map[string]context.Context
	// failed is the error that ended the run.
	failed error
	// changed is signaled when a handler finishes or messages are settled.
	changed chan struct{}
}

func newConsumerRun(ctx context.Context, c *Consumer, handler Handler, s *Subscription, health *runHealth) (*consumerRun, error) {
	visibility := c.options.VisibilityTimeout
	if visibility == 0 {
		visibility = queue.DefaultVisibilityTimeout
		if v := s.Config.VisibilityTimeout; v != nil {
			var err error
			if visibility, err = queue.Seconds("visibility_timeout", *v, queue.MinVisibilityTimeout, queue.MaxVisibilityTimeout); err != nil {
				return nil, malformed("get subscription", err)
			}
		}
	}
	r := &consumerRun{
		Consumer: c, handler: c.wrapHandler(handler), health: health, mu: new(sync.Mutex), ackGate: new(ackGate),
		slots: make([]slot, c.options.Parallelism), sizer: newClaimSizer(c.options.Parallelism, visibility),
		ordered: s.Config.Ordering != nil && *s.Config.Ordering == OrderingKey, remaining: c.options.Limit,
		leases: &leases{c: c, health: health, visibility: visibility, running: make(map[runKey][]*delivery)}, began: time.Now(), changed: make(chan struct{}, 1),
		useDefaultBackoff: !c.options.NoDefaultBackoff && (s.Config.Backoff == nil || len(*s.Config.Backoff) == 0),
		transactionalAcks: isSet(s.Config.ResultTopic) || isSet(s.Config.CompletionTopic),
		backoffJitter:     s.Config.BackoffJitter,
		isolationChanged:  make(chan struct{}, 1), polls: make(map[string]context.Context),
	}
	r.leases.watch = newJobWatch(c.client, c.topic, c.subscription, c.options.OnError)
	if r.remaining == 0 {
		r.remaining = math.MaxInt64
	}
	r.readyChanged.L = r.mu
	r.toSettle = make(chan settleItem, c.options.Parallelism+c.options.Prefetch+maxSettle)
	r.toAckWithResult = make(chan resultItem, maxSettle)
	r.failures = make(chan pendingFailure, cap(r.toSettle))
	r.ctx, r.stop = context.WithCancel(ctx)
	r.leases.stopSignal = newStopSignal(r.ctx)
	r.shutdownOverdue = make(chan struct{})
	// Running handlers must outlive ctx, so that they can finish.
	r.handlers, r.cancelHandlers = context.WithCancel(context.WithoutCancel(ctx))
	return r, nil
}

func (r *consumerRun) run() error {
	defer r.stop()
	lifetime, end := context.WithCancel(context.WithoutCancel(r.ctx))
	defer end()
	r.abandon = end
	defer r.client.isolator.register(r)()
	var workers, failures sync.WaitGroup
	failures.Go(r.failureLoop)
	r.background.Go(func() { r.leases.run(lifetime) })
	r.background.Go(func() { r.leases.overdueLoop(lifetime) })
	settled := make(chan struct{})
	go func() {
		defer close(settled)
		var results sync.WaitGroup
		results.Go(func() { r.resultLoop(lifetime) })
		r.settleLoop(lifetime)
		results.Wait()
	}()
	for i := range r.slots {
		workers.Add(1)
		r.slots[i].exit = sync.OnceFunc(workers.Done)
		go r.work(&r.slots[i])
	}
	claiming, stopClaiming := context.WithCancel(r.ctx)
	workers.Go(func() { r.giveBackLoop(claiming) })
	r.background.Go(func() { r.announceStop(lifetime) })
	r.background.Go(func() { r.enforceShutdownTimeouts(lifetime) })

	claimsStopped := r.claimLoop()
	stopClaiming()
	r.giveBack("", r.closeQueue()...) // after the last claim, which would otherwise get these messages again
	workers.Wait()
	close(r.failures)
	failures.Wait()
	r.stopPiggybacking()
	r.releaseParked(0)
	r.cancelHandlers()
	close(r.toSettle)
	close(r.toAckWithResult)
	r.awaitSettled(settled, claimsStopped)
	end()
	r.background.Wait()
	r.leases.watch.close()
	if r.failed == nil && r.endOfTopic {
		return ErrEndOfTopic
	}
	return r.failed
}

// fail ends the run with an error.
func (r *consumerRun) fail(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.failed == nil {
		r.failed = err
	}
	r.stop()
	if r.member != nil {
		r.member.pool.stop()
	}
}

func (r *consumerRun) signalChange() {
	select {
	case r.changed <- struct{}{}:
	default:
	}
}

// signalProgress wakes claimLoop and ends its pause, because a message may have become claimable.
func (r *consumerRun) signalProgress() {
	r.progress.Add(1)
	r.signalChange()
}
