package client

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// lane sends messages in order, with one request in flight at a time. To the server it is one idempotent producer.
type lane struct {
	p     *Producer
	index uint32
	// slots is the lane's part of the ring. Records without a key also get a slot from it, so that they cause no head
	// updates beyond those for the batch's other records.
	slots queue.SlotRange
	// slot is used for all records without a key if the producer is ordered.
	slot queue.Slot

	// Only the goroutine of run uses these fields.
	id       string // the producer id
	sequence uint64
	encoder  *batch.Encoder
	buffer   []byte    // buffer of the last encoded batch, if it can be reused
	group    []*Future // the messages of the request in flight
	cost     int64     // the capacity that the messages of group have reserved
	added    []*Future // the messages of group that were encoded or uploaded successfully

	// busy is set while a request is in flight, and queued is the size of the pending messages in bytes. Both are hints
	// for routing messages without a key, and may be stale.
	busy   atomic.Bool
	queued atomic.Int64

	wake chan struct{} // signals run to check the pending messages again

	mu sync.Mutex // guards the fields below
	// pending[head:] are the waiting messages, oldest first. since is when pending[head], or an earlier message,
	// arrived.
	pending []*Future
	head    int
	since   time.Time
	closed  bool
	// accepted and done count messages. The first flushTo messages are sent without lingering.
	accepted, done, flushTo uint64
	// progress is closed when done increases. It is nil if nobody waits.
	progress chan struct{}
}

func newLane(p *Producer, slots queue.SlotRange) *lane {
	l := &lane{
		p: p, index: uint32(len(p.lanes)), slots: slots, slot: p.client.jitter.slot(slots), id: p.client.ids.ID(),
		encoder: batch.NewEncoder(batch.Options{Codec: p.options.Codec}), wake: make(chan struct{}, 1),
	}
	if p.options.ID != "" {
		l.id = p.options.ID
		_, l.slot = p.client.batchIdentity(p.topic, Guard{ProducerID: l.id})
	}
	return l
}

// guard returns the guard for the lane's next request.
//
// The first request uses an Idempotency-Key. A segment's head remembers a limited number of producers for several
// minutes, and a program that sends one batch and exits should not occupy an entry. Later requests use sequence
// numbers, which are cheaper.
func (l *lane) guard() Guard {
	if l.p.options.ID != "" {
		l.mu.Lock()
		defer l.mu.Unlock()
		return Guard{ProducerID: l.id, Sequence: l.p.options.Sent + l.done + 1}
	}
	l.sequence++
	if l.sequence == 1 {
		return Guard{IdempotencyKey: l.id}
	}
	return Guard{ProducerID: l.id, Sequence: l.sequence}
}

// add queues a message. It returns false if the lane is closed.
func (l *lane) add(f *Future) bool {
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		return false
	}
	first := l.head == len(l.pending)
	if first {
		l.since = time.Now()
	}
	l.pending = append(l.pending, f)
	l.accepted++
	size := f.size()
	before := l.queued.Add(size) - size
	// Wake run for the first message, which starts the linger timer, and when the batch becomes full.
	full := before < l.p.options.MaxBatchBytes && before+size >= l.p.options.MaxBatchBytes ||
		len(l.pending)-l.head == l.p.options.MaxBatchMessages
	l.mu.Unlock()
	if first || full {
		l.signal()
	}
	return true
}

func (l *lane) signal() {
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

// full reports whether the pending messages have enough bytes to fill a batch. The result may be stale.
func (l *lane) full() bool { return l.queued.Load() >= l.p.options.MaxBatchBytes }

// flush ends the linger time of all accepted messages, and returns the target to pass to wait.
func (l *lane) flush() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.flushTo = l.accepted
	l.signal()
	return l.accepted
}

// wait blocks until target messages are done. It returns false if ctx ends first.
func (l *lane) wait(ctx context.Context, target uint64) bool {
	for {
		l.mu.Lock()
		if l.done >= target {
			l.mu.Unlock()
			return true
		}
		if l.progress == nil {
			l.progress = make(chan struct{})
		}
		progress := l.progress
		l.mu.Unlock()
		select {
		case <-progress:
		case <-ctx.Done():
			return false
		}
	}
}

func (l *lane) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
	l.signal()
}

// run sends until the lane is closed and empty.
func (l *lane) run(ctx context.Context) {
	for l.next() {
		shared := len(l.group) > 1
		l.deliver(ctx)
		l.finish()
		if shared && l.p.adaptive {
			// The senders that were just woken often send again. Let them run, or the first would get a request to
			// itself.
			runtime.Gosched()
		}
		l.busy.Store(false)
		l.p.gate.leave()
	}
}

// next waits until messages are due to be sent, and moves them to l.group. It returns false when the lane is closed and
// empty.
func (l *lane) next() bool {
	var timer *time.Timer
	defer func() {
		if timer != nil {
			timer.Stop()
		}
	}()
	for {
		l.mu.Lock()
		waiting := len(l.pending) - l.head
		linger, eager := l.p.pace()
		linger -= time.Since(l.since)
		ready := linger <= 0 || l.closed || l.done < l.flushTo || l.full() || waiting >= l.p.options.MaxBatchMessages
		switch {
		case waiting > 0 && l.p.gate.enter(l, ready, eager):
			l.busy.Store(true)
			l.takeGroup()
			l.mu.Unlock()
			return true
		case waiting == 0 && l.closed:
			l.mu.Unlock()
			return false
		}
		l.mu.Unlock()
		var due <-chan time.Time
		if waiting > 0 {
			if timer == nil {
				timer = time.NewTimer(linger)
			} else {
				timer.Reset(linger)
			}
			due = timer.C
		}
		select {
		case <-l.wake:
		case <-due:
		}
	}
}

// takeGroup moves the oldest pending messages to l.group. A group has either small messages, which form a batch, or
// large ones, which are sent by reference (as a batch, if the producer is ordered). Not mixing them preserves the
// order. The caller holds l.mu.
func (l *lane) takeGroup() {
	o := &l.p.options
	l.group, l.cost = l.group[:0], 0
	bytes, large := int64(0), l.large(l.pending[l.head])
	for _, f := range l.pending[l.head:] {
		limit := o.MaxBatchMessages
		if large {
			limit = queue.MaxReferences
		}
		if len(l.group) == limit || l.large(f) != large || (!large || o.Ordered) && len(l.group) > 0 && bytes+f.size() > o.MaxBatchBytes {
			break
		}
		bytes += f.size()
		l.cost += f.cost
		l.group = append(l.group, f)
	}
	clear(l.pending[l.head : l.head+len(l.group)])
	l.head += len(l.group)
	l.queued.Add(-bytes)
	switch {
	case l.head == len(l.pending):
		l.pending, l.head = l.pending[:0], 0
	case l.head > len(l.pending)/2:
		// Compact only when more than half of the slice is unused, so that the amortized cost is constant.
		n := copy(l.pending, l.pending[l.head:])
		clear(l.pending[n:])
		l.pending, l.head = l.pending[:n], 0
	}
}

func (l *lane) large(f *Future) bool { return int64(len(f.record.Body)) > l.p.options.ReferenceAbove }

// finish counts the messages of l.group as done and releases their capacity.
func (l *lane) finish() {
	l.p.capacity.Release(l.cost)
	n := uint64(len(l.group))
	clear(l.group)
	clear(l.added)
	l.group, l.added = l.group[:0], l.added[:0]
	l.mu.Lock()
	defer l.mu.Unlock()
	l.done += n
	if l.progress != nil {
		close(l.progress)
		l.progress = nil
	}
}

// resolve sets the result of one message, and records an error for the next Flush.
func (l *lane) resolve(f *Future, r Result) {
	if r.Err != nil {
		l.p.fail(r.Err)
	}
	f.resolve(r)
}

// maxUploads limits the concurrent uploads of large bodies for one request.
const maxUploads = 4

// deliver sends l.group and resolves the future of each of its messages.
func (l *lane) deliver(ctx context.Context) {
	if ctx.Err() != nil { // Close timed out before these messages were sent
		l.resolveAll(l.group, canceled(ctx, opProduce))
		return
	}
	ctx, cancel := context.WithTimeout(ctx, l.p.options.DeliveryTimeout)
	defer cancel()
	large, ordered := l.large(l.group[0]), l.p.options.Ordered
	if large && !ordered {
		l.deliverLarge(ctx)
		return
	}
	l.encoder.Reset()
	defer l.encoder.Reset() // drops the references to the callers' bytes
	slot := l.slot
	if !ordered {
		slot = l.p.client.jitter.slot(l.slots)
	}
	for _, f := range l.group {
		if len(f.record.Key) == 0 {
			f.record.Slot = slot
		}
		if err := l.encoder.Add(&f.record); err != nil {
			l.resolve(f, Result{Err: err})
			continue
		}
		l.added = append(l.added, f)
	}
	if len(l.added) == 0 {
		return
	}
	data, err := l.encoder.Finish(l.buffer[:0], l.p.client.ids.Nonce())
	l.buffer = nil
	if err != nil {
		l.resolveAll(l.added, err)
		return
	}
	results, err := l.sendBatch(ctx, data, large)
	if err != nil {
		l.resolveAll(l.added, err)
		return
	}
	for pos, n := range l.encoder.Order() {
		l.resolve(l.added[n], results[pos])
	}
}

func (l *lane) resolveAll(futures []*Future, err error) {
	for _, f := range futures {
		l.resolve(f, Result{Err: err})
	}
}

// sendBatch sends an encoded batch and returns the results of its records. An ordered producer's large bodies are
// uploaded as a batch too, because a reference to a single body has no slot and could go to another segment.
func (l *lane) sendBatch(ctx context.Context, data []byte, large bool) ([]Result, error) {
	if large || l.p.options.ByReference || int64(len(data)) > l.p.client.maxBody {
		return l.sendByReference(ctx, data)
	}
	attempts := 0
	results, err := l.sendGuarded(ctx, func(guard Guard) ([]Result, error) {
		attempts++
		return l.p.client.produceBatch(ctx, l.p.topic, data, guard, 1)
	})
	if err == nil && attempts == 1 {
		// Reuse the buffer only if the server has read all of it. After a failed attempt, the transport may still be
		// reading from it.
		l.buffer = data
	}
	return results, err
}

// sendByReference uploads a batch and submits it by reference.
func (l *lane) sendByReference(ctx context.Context, data []byte) ([]Result, error) {
	object, err := l.uploadBody(ctx, data)
	if err != nil {
		return nil, err
	}
	results, err := l.reference(ctx, []Reference{{Object: object, Batch: true}})
	switch {
	case err != nil:
		return nil, err
	case len(results) == 1 && results[0].Err != nil:
		return nil, results[0].Err
	case len(results) != len(l.added):
		return nil, malformed(opProduce, errCount(len(results), len(l.added)))
	}
	return results, nil
}

// deliverLarge uploads the bodies of l.group concurrently, and submits them all in one request.
func (l *lane) deliverLarge(ctx context.Context) {
	references := make([]Reference, len(l.group))
	failures := make([]error, len(l.group))
	var uploads errgroup.Group
	uploads.SetLimit(maxUploads)
	for i, f := range l.group {
		uploads.Go(func() error {
			references[i].Message = messageOf(f)
			references[i].Object, failures[i] = l.uploadBody(ctx, f.record.Body)
			return nil
		})
	}
	_ = uploads.Wait() // the errors are in failures
	submitted := references[:0]
	for i, f := range l.group {
		if failures[i] != nil {
			l.resolve(f, Result{Err: failures[i]})
			continue
		}
		l.added, submitted = append(l.added, f), append(submitted, references[i])
	}
	if len(submitted) == 0 {
		return
	}
	results, err := l.reference(ctx, submitted)
	if err == nil && len(results) != len(l.added) {
		err = malformed(opProduce, errCount(len(results), len(l.added)))
	}
	if err != nil {
		l.resolveAll(l.added, err)
		return
	}
	for i, f := range l.added {
		l.resolve(f, results[i])
	}
}

// messageOf reconstructs the message of a future, without its body.
func messageOf(f *Future) Message {
	r := &f.record
	m := Message{Key: r.Key, Headers: r.Headers.Map(), TTL: r.TTL, DedupID: string(r.DedupID)}
	if r.HasDelay {
		delay := r.Delay
		m.Delay = &delay
	}
	return m
}

// withRetries retries an idempotent attempt until ctx ends, and reports retryable errors to OnRetry.
func (l *lane) withRetries(ctx context.Context, attempt func() error) (maybeApplied bool, err error) {
	return l.p.client.withRetries(ctx, 0, true, func() error {
		err := attempt()
		if l.p.onRetry != nil && err != nil && retryable(err, true) {
			l.p.onRetry(err)
		}
		return err
	})
}

func (l *lane) uploadBody(ctx context.Context, body []byte) (o Object, err error) {
	_, err = l.withRetries(ctx, func() error {
		o, err = l.p.client.UploadBytes(ctx, l.p.topic, body)
		return err
	})
	return o, err
}

func (l *lane) reference(ctx context.Context, references []Reference) ([]Result, error) {
	return l.sendGuarded(ctx, func(guard Guard) ([]Result, error) {
		return l.p.client.submit(ctx, l.p.topic, references, guard, 1)
	})
}

// sendGuarded sends a produce request under the lane's next guard, and retries until every message has a final result
// or ctx ends. Every attempt carries the same bytes. A returned error applies to all messages.
func (l *lane) sendGuarded(ctx context.Context, attempt func(Guard) ([]Result, error)) ([]Result, error) {
	guard := l.guard()
	guard.Fence = l.p.options.Fence
	var results []Result // from the last response
	responded := false   // whether the last attempt got a response
	maybeApplied, err := l.withRetries(ctx, func() error {
		got, err := attempt(guard)
		responded = err == nil
		if !responded {
			return err
		}
		results = got
		for i := range got {
			if err := got[i].Err; err != nil && retryable(err, true) {
				return err
			}
		}
		return nil
	})
	if responded {
		return results, nil // individual results may hold errors
	}
	if queue.CodeOf(err) == queue.CodeSequenceOutOfOrder && l.p.options.ID == "" {
		// The server has seen a later sequence for this producer id. Switch to a new id, so that later batches do not
		// fail for the same reason.
		l.id, l.sequence = l.p.client.ids.ID(), 0
	}
	if maybeApplied || ambiguous(err) {
		// Even if the last attempt definitely failed, an earlier one may have stored the messages.
		err = &clientError{&queue.Error{
			Op: opProduce, Subject: l.p.topic, Kind: queue.KindOutcomeUnknown, Err: err,
			Message: "gave up retrying; the messages may have been stored",
		}}
	}
	if results == nil {
		return nil, err
	}
	// Messages that got an id in an earlier response are stored, despite the error.
	for i := range results {
		if results[i].Err != nil {
			results[i].Err = err
		}
	}
	return results, nil
}
