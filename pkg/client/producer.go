package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	opProduce   = "produce"
	opReference = "reference"

	defaultBatchMessages = 500
	defaultBatchBytes    = 1 << 20
	defaultLinger        = 5 * time.Millisecond
	// Uploading a batch and submitting its reference takes extra requests, which pay off from a few megabytes.
	defaultFileMessages = 5000
	defaultFileBytes    = 8 << 20
	defaultFileLinger   = 50 * time.Millisecond
	// An ordered producer has only one request in flight, so its batches are larger.
	defaultOrderedMessages = 5000
	defaultOrderedBytes    = 4 << 20
	defaultReferenceAbove  = 1 << 20
	defaultLanes           = 4
	maxLanes               = 64
	defaultInFlight        = 64 << 20
	defaultDeliveryTimeout = 2 * time.Minute
	// maxDeliveryTimeout is less than queue.ProducerWindow, after which the server may have forgotten the sequence
	// number of a retried request.
	maxDeliveryTimeout = 10 * time.Minute

	// messageOverhead estimates the memory that a message uses in addition to its own bytes.
	messageOverhead = 512
	// maxFailures limits the errors that Flush lists individually.
	maxFailures = 16
)

// ProducerOptions are the optional arguments of NewProducer. Zero fields take the defaults.
type ProducerOptions struct {
	// MaxBatchMessages limits the messages of a batch, 1 to queue.MaxBatchRecords. Default: 500.
	MaxBatchMessages int
	// MaxBatchBytes limits the bytes of a batch before compression, up to 1 GiB. Default: 1 MiB. An encoded
	// batch that is larger than Options.MaxRequestBytes is uploaded and submitted by reference. A batch that a proxy
	// refuses with status 413 is split, and a single message is then uploaded.
	MaxBatchBytes int64
	// Linger is how long a message waits for others to join its batch. A negative value disables waiting, and a full
	// batch does not wait.
	//
	// By default the Producer adapts to the load. It sends at once while fewer than two requests are in flight.
	// Otherwise messages gather until a request ends, or for 5 ms if their lane is idle. If the server announces a
	// linger, as deployments on AWS do to save requests, the Producer uses that instead, up to 1 s. Until the Client's
	// first produce response, only one request is sent at once, or none if the Client has a Signer.
	Linger time.Duration
	// Codec is the compression of bodies: batch.CodecNone, the default, or batch.CodecZstd.
	Codec batch.Codec
	// ReferenceAbove is the size above which a body is uploaded on its own and submitted by reference, up to
	// queue.MaxInlineMessageBytes. Default: 1 MiB, the default of a topic's max_message_bytes. Up to 4 bodies are uploaded
	// at a time. An upload delays only the later messages with its key, unless the Producer is Ordered.
	ReferenceAbove int64
	// ByReference uploads every batch and submits it by reference, so that no body passes through the server. It
	// changes the defaults for a batch to 5000 messages, 8 MiB and a Linger of 50 ms.
	ByReference bool
	// Lanes is the number of parallel requests, 1 to 64. Default: 4. The server sees each lane as a separate producer.
	Lanes int
	// Ordered stores messages in the order of Send, using a single lane. Messages without a key all go to one segment,
	// and messages with a key are ordered per key. Those with a DeliverAt and without a key have a segment of their own.
	// Ordered changes the defaults for a batch to 5000 messages and 4 MiB.
	Ordered bool
	// ID lets another process safely resend this Producer's messages. The server does not store a message again if it
	// comes from a Producer with the same ID, in the same batch, within queue.ProducerWindow. ID requires Ordered. To
	// make batches reproducible, Linger is ignored: a batch ends only when it is full or flushed.
	//
	// Sent is the number of messages that earlier Producers with this ID have sent, successfully or not.
	ID   string
	Sent uint64
	// Fence is the fencing token of the topic's exclusive writer (see Client.FenceTopic). Once the topic has a
	// different token, messages fail with ErrFenced.
	Fence string
	// MaxInFlightBytes limits the size of the accepted messages that have no result yet. Send blocks at the limit.
	// Default: 64 MiB. A single larger message is accepted when no others are in flight.
	MaxInFlightBytes int64
	// DeliveryTimeout is how long a batch is retried before its messages fail, up to 10 minutes. An upload may take any
	// time, and fails when it has been retried for this long without progress. Default: 2 minutes.
	DeliveryTimeout time.Duration
}

func (o ProducerOptions) withDefaults() (ProducerOptions, error) {
	messages, size, linger, lanes, laneLimit := defaultBatchMessages, int64(defaultBatchBytes), defaultLinger, defaultLanes, maxLanes
	if o.Ordered {
		messages, size, lanes, laneLimit = defaultOrderedMessages, defaultOrderedBytes, 1, 1
	}
	if o.ByReference {
		messages, size, linger = defaultFileMessages, defaultFileBytes, defaultFileLinger
	}
	if o.Fence != "" {
		if err := queue.ValidateToken("fence", o.Fence, queue.MaxFenceTokenBytes); err != nil {
			return o, err
		}
	}
	if o.ID != "" {
		if !o.Ordered {
			return o, queue.Invalid("id", nil, "needs ordered")
		}
		o.Linger = math.MaxInt64
	}
	o.MaxBatchMessages = cmp.Or(o.MaxBatchMessages, messages)
	o.MaxBatchBytes = cmp.Or(o.MaxBatchBytes, size)
	o.Linger = max(cmp.Or(o.Linger, linger), 0)
	o.ReferenceAbove = cmp.Or(o.ReferenceAbove, defaultReferenceAbove)
	o.Lanes = cmp.Or(o.Lanes, lanes)
	o.MaxInFlightBytes = cmp.Or(o.MaxInFlightBytes, defaultInFlight)
	o.DeliveryTimeout = cmp.Or(o.DeliveryTimeout, defaultDeliveryTimeout)
	return o, cmp.Or(
		queue.Whole("max_batch_messages", o.MaxBatchMessages, 1, queue.MaxBatchRecords),
		queue.Whole("max_batch_bytes", o.MaxBatchBytes, 1, batch.MaxBodyBytes),
		queue.Whole("reference_above", o.ReferenceAbove, 1, queue.MaxInlineMessageBytes),
		queue.Whole("lanes", o.Lanes, 1, laneLimit),
		queue.Whole("max_in_flight_bytes", o.MaxInFlightBytes, 1, 1<<50),
		queue.Within("delivery_timeout", o.DeliveryTimeout, 1, maxDeliveryTimeout),
		queue.Whole("codec", int(o.Codec), int(batch.CodecNone), int(batch.CodecZstd)),
	)
}

// Producer batches messages for one topic and sends them in the background. It is safe for concurrent use.
type Producer struct {
	onRetry func(error) // may be nil
	client  *Client
	topic   string
	options ProducerOptions
	// adaptive is set if the load and the server determine the linger, instead of the options. See pace.
	adaptive bool
	gate     requestGate
	// syncFutures holds the futures of finished SendSync calls for reuse.
	syncFutures sync.Pool
	// capacity enforces MaxInFlightBytes. Waiters are served in order.
	capacity *semaphore.Weighted
	lanes    []*lane
	uploads  uploadQueue
	// sticky is the lane that messages without a key go to.
	sticky atomic.Uint32

	open    context.Context // canceled by Close
	closing context.CancelFunc
	abort   context.CancelFunc // cancels the lanes' requests
	wg      sync.WaitGroup     // the goroutines of the lanes and the uploads

	mu       sync.Mutex // guards the fields below
	failures []error    // the first maxFailures message errors since the last Flush
	failed   int        // number of failed messages since the last Flush
}

// NewProducer returns a producer and starts its goroutines, which run until Close. It does not contact the server. The
// error is of KindInvalid and names the topic or the option.
func NewProducer(c *Client, topic string, o ProducerOptions) (*Producer, error) {
	if err := queue.ValidateTopicName("topic", topic); err != nil {
		return nil, err
	}
	adaptive := o.Linger == 0 && o.ID == "" && !o.ByReference
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	p := &Producer{client: c, topic: topic, options: o, adaptive: adaptive, capacity: semaphore.NewWeighted(o.MaxInFlightBytes), abort: cancel}
	p.uploads.ctx = ctx
	p.syncFutures.New = func() any { return &Future{wakeup: make(chan struct{}, 1)} }
	p.open, p.closing = context.WithCancel(ctx)
	for _, slots := range queue.Tile(o.Lanes) {
		p.lanes = append(p.lanes, newLane(p, slots))
	}
	for _, l := range p.lanes {
		p.wg.Go(func() { l.run(ctx) })
	}
	return p, nil
}

// OnRetry registers f to be called with the error of each request that is retried, for example while the server is
// unavailable. Call it before the first Send. Calls of f may overlap and must not block.
func (p *Producer) OnRetry(f func(error)) { p.onRetry = guardHook(p.client, "OnRetry", f) }

// Send accepts a message and returns a Future for its result. ctx only limits how long Send blocks on MaxInFlightBytes;
// an accepted message is sent even if ctx ends. Key and Body must not change until the Future is done. The error is
// ErrClosed after Close, of KindCanceled if ctx ended, or of KindInvalid for invalid headers. The Future reports all
// other errors.
func (p *Producer) Send(ctx context.Context, m Message) (*Future, error) {
	f := new(Future)
	if err := p.send(ctx, &m, f); err != nil {
		return nil, err
	}
	return f, nil
}

// SendFunc is like Send, but calls done with the result instead of returning a Future. done runs on a goroutine
// of the Producer and must not block.
func (p *Producer) SendFunc(ctx context.Context, m Message, done func(Result)) error {
	return p.send(ctx, &m, &Future{done: guardHook(p.client, "SendFunc", done)})
}

// send queues m, whose result goes to f.
func (p *Producer) send(ctx context.Context, m *Message, f *Future) error {
	if p.client.tracing(ctx) {
		return p.sendTraced(ctx, m, f)
	}
	return p.enqueue(ctx, m, f)
}

func (p *Producer) enqueue(ctx context.Context, m *Message, f *Future) (err error) {
	if f.record, err = recordOf(m, 0); err != nil {
		return err
	}
	f.deliverAt, f.isCopy = m.DeliverAt, m.Copy
	size := int64(len(m.Body) + len(m.Key) + len(f.record.Headers) + messageOverhead)
	f.cost = min(size, p.options.MaxInFlightBytes)
	if err := p.reserve(ctx, f.cost); err != nil {
		return err
	}
	if !p.laneOf(&f.record).add(f) {
		p.capacity.Release(f.cost)
		return ErrClosed
	}
	return nil
}

// reserve blocks until cost bytes of capacity are available, ctx ends or the producer is closed.
func (p *Producer) reserve(ctx context.Context, cost int64) error {
	if p.capacity.TryAcquire(cost) {
		return nil
	}
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(p.open, cancel)()
	switch {
	case p.capacity.Acquire(waiting, cost) == nil:
		return nil
	case ctx.Err() != nil:
		return canceled(ctx, opProduce)
	default:
		return ErrClosed
	}
}

// SendSync is Send followed by Wait. Concurrent calls share requests. If ctx ends while it waits, the message is still
// being sent.
func (p *Producer) SendSync(ctx context.Context, m Message) (Result, error) {
	f := p.syncFutures.Get().(*Future)
	if err := p.send(ctx, &m, f); err != nil {
		return Result{}, err
	}
	select {
	case <-f.wakeup:
	case <-ctx.Done():
		return Result{}, canceled(ctx, opProduce) // the lane still has f, so f cannot be reused
	}
	r := f.result
	p.syncFutures.Put(f)
	return r, r.Err
}

// laneOf chooses the lane for a record. Like a segment, each lane covers a part of the ring, so a lane's batches touch
// few segments. Messages without a key stick to one lane until its batch is full or in flight, so that batches fill up,
// and then move to an idle lane.
func (p *Producer) laneOf(r *batch.Record) *lane {
	if len(r.Key) > 0 {
		return p.lanes[int(r.Slot)*len(p.lanes)/queue.Slots]
	}
	at := p.sticky.Load()
	l := p.lanes[at]
	if !l.busy.Load() && !l.full() {
		return l
	}
	best := l
	for i := 1; i < len(p.lanes); i++ {
		other := p.lanes[(int(at)+i)%len(p.lanes)]
		if !other.busy.Load() && !other.full() {
			best = other
			break
		}
		if best.full() && other.queued.Load() < best.queued.Load() {
			best = other
		}
	}
	if best != l {
		p.sticky.CompareAndSwap(at, best.index)
	}
	return best
}

// Flush sends the accepted messages without lingering, and returns when every message accepted before the call has its
// result. The error joins the errors of the messages that failed since the last Flush: the first 16, and a count of the
// rest. If ctx ends first, it includes an error of KindCanceled, and the messages are still being sent.
//
// Each failure is reported by only one Flush. Goroutines that share a Producer must therefore use their Futures or
// SendSync to learn whether their own messages were stored.
func (p *Producer) Flush(ctx context.Context) error {
	targets := make([]flushTarget, len(p.lanes))
	for i, l := range p.lanes {
		targets[i] = l.flush()
	}
	for i, l := range p.lanes {
		if !l.wait(ctx, targets[i]) {
			return errors.Join(canceled(ctx, "flush"), p.takeFailures())
		}
	}
	return p.takeFailures()
}

// Close flushes and stops the Producer. If ctx ends first, requests in flight are canceled and their messages fail,
// with KindOutcomeUnknown if they may have been stored. When Close returns, every message has its result. Close may be
// called more than once.
func (p *Producer) Close(ctx context.Context) error {
	p.closing()
	for _, l := range p.lanes {
		l.close()
	}
	done := make(chan struct{})
	go func() { p.wg.Wait(); close(done) }()
	var closeErr error
	select {
	case <-done:
	case <-ctx.Done():
		p.abort()
		<-done
		closeErr = canceled(ctx, "close")
	}
	p.abort()
	if failures := p.takeFailures(); failures != nil {
		return errors.Join(closeErr, failures)
	}
	// Every message was stored, so it does not matter whether ctx ended.
	return nil
}

// fail records the error of a message for the next Flush.
func (p *Producer) fail(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.failed++
	if len(p.failures) < maxFailures {
		p.failures = append(p.failures, err)
	}
}

func (p *Producer) takeFailures() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	list, more := p.failures, p.failed-len(p.failures)
	p.failures, p.failed = nil, 0
	if more > 0 {
		list = append(list, fmt.Errorf("and %d more messages failed", more))
	}
	return errors.Join(list...)
}
