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
	opProduce = "produce"

	defaultBatchMessages = 500
	defaultBatchBytes    = 1 << 20
	defaultLinger        = 5 * time.Millisecond
	// An upload and a reference to it are worth their calls from some megabytes on.
	defaultFileMessages = 5000
	defaultFileBytes    = 8 << 20
	defaultFileLinger   = 50 * time.Millisecond
	// An ordered producer makes one call at a time, so it says more in each.
	defaultOrderedMessages = 5000
	defaultOrderedBytes    = 4 << 20
	defaultReferenceAbove  = 1 << 20
	defaultLanes           = 4
	maxLanes               = 64
	defaultInFlight        = 64 << 20
	defaultDeliveryTimeout = 2 * time.Minute
	// maxDeliveryTimeout is less than queue.ProducerWindow: beyond it the server may have forgotten the sequence that a retry
	// comes with.
	maxDeliveryTimeout = 10 * time.Minute

	// messageOverhead is what a message costs in memory besides its bytes.
	messageOverhead = 512
	// maxFailures bounds the errors that a Flush lists one by one.
	maxFailures = 16
)

// ProducerOptions are the optional arguments of NewProducer. Zero fields take the defaults.
type ProducerOptions struct {
	// MaxBatchMessages limits the messages of a batch, 1 to queue.MaxBatchRecords. Default: 500.
	MaxBatchMessages int
	// MaxBatchBytes limits the bytes of a batch before compression, up to 1 GiB. Default: 1 MiB. An encoded
	// batch that is larger than Options.MaxRequestBytes is uploaded and submitted by reference.
	MaxBatchBytes int64
	// Linger is how long a message waits for others to join its batch. Default: 5 ms; negative for not at all.
	// A full batch does not wait.
	Linger time.Duration
	// Codec is how bodies are stored: batch.CodecNone or batch.CodecZstd.
	Codec batch.Codec
	// ReferenceAbove is the size above which a body is uploaded on its own and submitted by reference, up to
	// queue.MaxInlineMessageBytes. Default: 1 MiB, the default of a topic's max_message_bytes.
	ReferenceAbove int64
	// ByReference uploads every batch and submits it by reference, so that no body passes through the
	// server. Batches are then larger unless set: 5000 messages, 8 MiB, and a Linger of 50 ms.
	ByReference bool
	// Lanes is the number of calls in parallel, 1 to 64. Default: 4. To the server, each lane is a producer of
	// its own.
	Lanes int
	// Ordered stores messages in the order of Send, over one lane: those without a key all in one segment, and
	// those with a key in the order of their key. Batches are then larger unless set: 5000 messages, 4 MiB.
	Ordered bool
	// ID lets another process repeat what this one has sent: messages that the server has already are not stored again if they
	// come from a Producer with the same ID, in the same batches, within queue.ProducerWindow. It needs Ordered. Batches do not
	// linger then: they end when they are full, and with Flush. Sent is the number of messages that earlier Producers with the ID
	// have sent, whatever became of them.
	ID   string
	Sent uint64
	// Fence is the token of the topic's exclusive writer (Client.FenceTopic). Once the topic has another, messages fail with ErrFenced.
	Fence string
	// MaxInFlightBytes limits the messages that are accepted and have no result yet; Send waits for room.
	// Default: 64 MiB. A single larger message is accepted when there are no others.
	MaxInFlightBytes int64
	// DeliveryTimeout is how long a batch is retried before its messages fail, up to 10 minutes. Default: 2
	// minutes.
	DeliveryTimeout time.Duration
}

func (o ProducerOptions) withDefaults() (ProducerOptions, error) {
	messages, size, linger, lanes, mostLanes := defaultBatchMessages, int64(defaultBatchBytes), defaultLinger, defaultLanes, maxLanes
	if o.Ordered {
		messages, size, lanes, mostLanes = defaultOrderedMessages, defaultOrderedBytes, 1, 1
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
	o.MaxBatchMessages = orDefault(o.MaxBatchMessages, messages)
	o.MaxBatchBytes = orDefault(o.MaxBatchBytes, size)
	o.Linger = max(orDefault(o.Linger, linger), 0)
	o.ReferenceAbove = orDefault(o.ReferenceAbove, defaultReferenceAbove)
	o.Lanes = orDefault(o.Lanes, lanes)
	o.MaxInFlightBytes = orDefault(o.MaxInFlightBytes, defaultInFlight)
	o.DeliveryTimeout = orDefault(o.DeliveryTimeout, defaultDeliveryTimeout)
	return o, cmp.Or(
		queue.Whole("max_batch_messages", o.MaxBatchMessages, 1, queue.MaxBatchRecords),
		queue.Whole("max_batch_bytes", o.MaxBatchBytes, 1, batch.MaxBodyBytes),
		queue.Whole("reference_above", o.ReferenceAbove, 1, queue.MaxInlineMessageBytes),
		queue.Whole("lanes", o.Lanes, 1, mostLanes),
		queue.Whole("max_in_flight_bytes", o.MaxInFlightBytes, 1, 1<<50),
		queue.Within("delivery_timeout", o.DeliveryTimeout, 1, maxDeliveryTimeout),
		queue.Whole("codec", int(o.Codec), int(batch.CodecNone), int(batch.CodecZstd)),
	)
}

// Producer batches messages of one topic and sends them over its lanes. Safe for concurrent use.
type Producer struct {
	onRetry func(error) // may be nil
	client  *Client
	topic   string
	options ProducerOptions
	// room bounds the bytes that are accepted and have no outcome. Whoever waits is served in order.
	room  *semaphore.Weighted
	lanes []*lane
	// sticky is the lane that messages without a key go to.
	sticky atomic.Uint32

	open    context.Context // until Close
	closing context.CancelFunc
	abort   context.CancelFunc // ends the lanes' calls
	wg      sync.WaitGroup     // the lanes

	mu       sync.Mutex // guards what follows
	failures []error    // of messages, since the last Flush; at most maxFailures
	failed   int        // how many there were
}

// NewProducer makes a producer and starts its goroutines, which end with Close. It makes no call to the server.
// The error is of KindInvalid and names the topic or the option.
func NewProducer(c *Client, topic string, o ProducerOptions) (*Producer, error) {
	if err := queue.ValidateTopicName("topic", topic); err != nil {
		return nil, err
	}
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	p := &Producer{client: c, topic: topic, options: o, room: semaphore.NewWeighted(o.MaxInFlightBytes), abort: cancel}
	p.open, p.closing = context.WithCancel(ctx)
	for _, slots := range queue.Tile(o.Lanes) {
		p.lanes = append(p.lanes, newLane(p, slots))
	}
	for _, l := range p.lanes {
		p.wg.Go(func() { l.run(ctx) })
	}
	return p, nil
}

// OnRetry has f called with errors of calls that are retried, for example while the server is away. It must be set before
// the first Send. Calls of f may overlap and must not block.
func (p *Producer) OnRetry(f func(error)) { p.onRetry = f }

// Send accepts a message and returns a Future for its result. The message is sent even if ctx ends; ctx only
// limits how long Send waits for room (MaxInFlightBytes). Key and Body must not change until the Future is
// done. The error is ErrClosed after Close, of KindCanceled if ctx ended, or of KindInvalid for invalid
// headers; other errors are in the Future.
func (p *Producer) Send(ctx context.Context, m Message) (*Future, error) {
	return p.send(ctx, m, nil)
}

// SendFunc is like Send, but calls done with the result instead of returning a Future. done runs on a goroutine
// of the Producer and must not block.
func (p *Producer) SendFunc(ctx context.Context, m Message, done func(Result)) error {
	_, err := p.send(ctx, m, done)
	return err
}

func (p *Producer) send(ctx context.Context, m Message, done func(Result)) (*Future, error) {
	record, err := recordOf(&m, 0)
	if err != nil {
		return nil, err
	}
	size := int64(len(m.Body) + len(m.Key) + len(record.Headers) + messageOverhead)
	f := &Future{record: record, done: done, cost: min(size, p.options.MaxInFlightBytes)}
	if err := p.enter(ctx, f.cost); err != nil {
		return nil, err
	}
	if !p.laneOf(&record).add(f) {
		p.room.Release(f.cost)
		return nil, ErrClosed
	}
	return f, nil
}

// enter waits until there is room for cost bytes.
func (p *Producer) enter(ctx context.Context, cost int64) error {
	if p.room.TryAcquire(cost) {
		return nil
	}
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(p.open, cancel)()
	switch {
	case p.room.Acquire(waiting, cost) == nil:
		return nil
	case ctx.Err() != nil:
		return canceled(ctx, opProduce)
	default:
		return ErrClosed
	}
}

// SendSync is Send followed by Wait. If ctx ends while it waits, the message is still being sent.
func (p *Producer) SendSync(ctx context.Context, m Message) (Result, error) {
	f, err := p.Send(ctx, m)
	if err != nil {
		return Result{}, err
	}
	return f.Wait(ctx)
}

// laneOf chooses the lane. A lane has a part of the ring, as a segment has: the batches of a lane
// touch few segments. Messages without a key stay with one lane until its batch is under way, so that
// batches fill, and then go to one that is free.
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

// Flush sends accepted messages without lingering, and returns when every message that was accepted before the
// call has its result. The error joins those of the messages that failed since the last Flush, at most 16 of
// them in full. If ctx ends first, it includes one of KindCanceled, and messages are still being sent.
func (p *Producer) Flush(ctx context.Context) error {
	targets := make([]uint64, len(p.lanes))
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

// Close flushes and ends the Producer. If ctx ends first, calls in flight are cancelled and their messages
// fail, with KindOutcomeUnknown if they may have been stored. When Close returns, every message has its result.
// It may be called again.
func (p *Producer) Close(ctx context.Context) error {
	p.closing()
	for _, l := range p.lanes {
		l.close()
	}
	done := make(chan struct{})
	go func() { p.wg.Wait(); close(done) }()
	var cut error
	select {
	case <-done:
	case <-ctx.Done():
		p.abort()
		<-done
		cut = canceled(ctx, "close")
	}
	p.abort()
	if failures := p.takeFailures(); failures != nil {
		return errors.Join(cut, failures)
	}
	// All messages made it although the time was up.
	return nil
}

// fail notes the error of a message for the next Flush.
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
