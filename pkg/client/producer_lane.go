package client

import (
	"bytes"
	"container/list"
	"context"
	"errors"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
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
	identity laneIdentity
	encoder  *batch.Encoder
	buffer   []byte          // buffer of the last encoded batch, if it can be reused
	group    []*Future       // the messages of the request in flight
	cost     int64           // the capacity that the messages of group have reserved
	results  []Result        // the results of group
	tickets  []*list.Element // the tickets of the messages of group that were held
	added    []int           // the positions in group of the messages in encoder
	// keyRule is the topic's partition_key as of the last upload of a batch. appliedRule is the one with which the batch in
	// encoder got its keys, and needsKeys says that it had messages without one.
	keyRule, appliedRule string
	needsKeys            bool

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
	held    heldMessages
	// accepted and done count the messages that were never held. The first flushTo messages are sent without lingering.
	accepted, done, flushTo uint64
	// progress is closed when messages finish. It is nil if nobody waits.
	progress chan struct{}
}

func newLane(p *Producer, slots queue.SlotRange) *lane {
	l := &lane{
		p: p, index: uint32(len(p.lanes)), slots: slots, slot: p.client.jitter.slot(slots),
		encoder: batch.NewEncoder(batch.Options{Codec: p.options.Codec}), wake: make(chan struct{}, 1),
	}
	if p.options.ID != "" {
		_, l.slot = p.client.batchIdentity(p.topic, Guard{ProducerID: p.options.ID})
	}
	return l
}

// guard returns the guard for the lane's next request, which sends the part p of l.group.
func (l *lane) guard(p part) Guard {
	if l.p.options.ID != "" {
		l.mu.Lock()
		defer l.mu.Unlock()
		return p.guard(Guard{ProducerID: l.p.options.ID, Sequence: l.p.options.Sent + l.done + 1})
	}
	return l.identity.next(l.p.client.ids)
}

// add queues a message. It returns false if the lane is closed.
func (l *lane) add(f *Future) bool {
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		return false
	}
	if l.mustHold(f) {
		l.hold(f)
		l.mu.Unlock()
		return true
	}
	l.accepted++
	wake := l.push(f)
	l.mu.Unlock()
	if wake {
		l.signal()
	}
	return true
}

// push appends a message to the pending ones. It reports whether run must be woken: for the first message, which starts the
// linger timer, and when the batch becomes full. The caller holds l.mu.
func (l *lane) push(f *Future) (wake bool) {
	first := l.head == len(l.pending)
	if first {
		l.since = time.Now()
	}
	l.pending = append(l.pending, f)
	size := f.size()
	before := l.queued.Add(size) - size
	return first || before < l.p.options.MaxBatchBytes && before+size >= l.p.options.MaxBatchBytes ||
		len(l.pending)-l.head == l.p.options.MaxBatchMessages
}

func (l *lane) signal() {
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

// full reports whether the pending messages have enough bytes to fill a batch. The result may be stale.
func (l *lane) full() bool { return l.queued.Load() >= l.p.options.MaxBatchBytes }

// flushTarget counts the messages that a lane had accepted at some time: those that it queued at once, and those that it held.
type flushTarget struct{ queued, held uint64 }

// flush ends the linger time of all accepted messages, and returns the target to pass to wait.
func (l *lane) flush() flushTarget {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.flushTo = l.accepted
	l.signal()
	return flushTarget{queued: l.accepted, held: l.held.issued}
}

// wait blocks until the messages of target are done. It returns false if ctx ends first.
func (l *lane) wait(ctx context.Context, target flushTarget) bool {
	for {
		l.mu.Lock()
		if l.done >= target.queued && l.held.finishedBefore(target.held) {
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
		ready := linger <= 0 || l.closed || l.done < l.flushTo || l.full() || waiting >= l.p.options.MaxBatchMessages ||
			l.held.released > 0 // these have waited for an upload already
		switch {
		case waiting > 0 && l.p.gate.enter(l, ready, eager):
			l.busy.Store(true)
			l.takeGroup()
			l.mu.Unlock()
			return true
		case waiting == 0 && l.closed && l.held.tickets.Len() == 0:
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

// jsonGuardBytes is an upper bound of the size of a JSON request without its messages.
const jsonGuardBytes = 2048

// takeGroup moves the oldest pending messages to l.group. A group has either small messages, which form a batch, or
// large ones, which are sent by reference (as a batch, if the producer is ordered and has them in memory). Not mixing
// them preserves the order. Messages with a DeliverAt, and copies, form groups of their own too. The caller holds l.mu.
func (l *lane) takeGroup() {
	o := &l.p.options
	l.group, l.cost = l.group[:0], 0
	first := l.pending[l.head]
	size, large, timed := int64(0), l.large(first), first.timed()
	jsonBytes := int64(jsonGuardBytes)
	for _, f := range l.pending[l.head:] {
		limit := o.MaxBatchMessages
		if large {
			limit = queue.MaxReferences
		}
		if len(l.group) == limit || l.large(f) != large || f.timed() != timed || (f.upload == nil) != (first.upload == nil) ||
			f.isCopy != first.isCopy {
			break
		}
		if (!large || o.Ordered) && len(l.group) > 0 && size+f.size() > o.MaxBatchBytes {
			break
		}
		if timed && !large {
			jsonBytes += f.jsonSize()
			if jsonBytes > l.p.client.maxBody {
				break // never at the first message, which would count as large
			}
		}
		size += f.size()
		l.cost += f.cost
		l.group = append(l.group, f)
		if f.ticket != nil {
			l.tickets = append(l.tickets, f.ticket)
		}
	}
	l.held.released -= len(l.tickets)
	clear(l.pending[l.head : l.head+len(l.group)])
	l.head += len(l.group)
	l.queued.Add(-size)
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

// large reports whether a message's body is uploaded on its own. A batch cannot hold a DeliverAt, so that is the only way to
// upload such a message.
func (l *lane) large(f *Future) bool {
	return f.upload != nil || int64(len(f.record.Body)) > l.p.options.ReferenceAbove ||
		f.timed() && (l.p.options.ByReference || jsonGuardBytes+f.jsonSize() > l.p.client.maxBody)
}

// finish counts the messages of l.group as done and releases their capacity.
func (l *lane) finish() {
	l.p.capacity.Release(l.cost)
	n := uint64(len(l.group) - len(l.tickets))
	clear(l.group)
	l.group = l.group[:0]
	l.mu.Lock()
	defer l.mu.Unlock()
	l.done += n
	for _, ticket := range l.tickets {
		l.held.tickets.Remove(ticket)
	}
	l.tickets = l.tickets[:0]
	if l.progress != nil {
		close(l.progress)
		l.progress = nil
	}
}

// deliver sends l.group and resolves the future of each of its messages. Those that were refused because a copy of this process has
// overtaken the lane's sequence are sent again, under a new ID.
func (l *lane) deliver(ctx context.Context) {
	all := l.group
	defer func() { l.group = all }()
	for resends := 0; len(l.group) > 0; resends++ {
		l.sendGroup(ctx)
		var refused []*Future
		for i, f := range l.group {
			err := l.results[i].Err
			if err != nil && resends < maxResends && hasType[overtakenError](err) {
				refused = append(refused, f)
				continue
			}
			if err != nil {
				l.p.fail(err)
			}
			f.resolve(l.results[i])
		}
		clear(l.results)
		l.group = refused
	}
}

// sendGroup sends l.group and sets l.results.
func (l *lane) sendGroup(ctx context.Context) {
	whole := wholeBatch(len(l.group))
	l.results = slices.Grow(l.results[:0], whole.len())[:whole.len()]
	switch {
	case ctx.Err() != nil: // Close timed out before these messages were sent
		whole.fail(l.results, canceled(ctx, opProduce))
	case l.group[0].upload != nil || l.large(l.group[0]) && l.group[0].timed():
		l.sendLarge(ctx, whole)
	case l.group[0].timed():
		_ = sendInParts(whole, l.results, func(p part) error { return l.sendTimed(ctx, p) }) // the error is in the results
	default:
		_ = sendInParts(whole, l.results, func(p part) error { return l.sendPart(ctx, p) }) // the error is in the results
	}
}

// sendPart sends a part of l.group as one batch, and sets its results. It returns an error only if the batch is
// refused as too large.
func (l *lane) sendPart(ctx context.Context, p part) error {
	rule := "" // the server applies it to a batch that it gets inline
	if l.large(l.group[0]) || l.p.options.ByReference {
		rule = l.keyRule
	}
	for {
		if err := l.sendPartWithRule(ctx, p, rule); !errors.Is(err, errOtherKeyRule) {
			return err
		}
		rule = l.keyRule
	}
}

// errOtherKeyRule ends the upload of a batch before it sends a byte, because the batch has to be encoded with other keys.
var errOtherKeyRule = errors.New("the topic has another partition_key")

// sendPartWithRule implements sendPart. It gives keys by a rule to the messages that have none.
func (l *lane) sendPartWithRule(ctx context.Context, p part, ruleText string) error {
	rule := parseKeyRule(ruleText)
	l.appliedRule, l.needsKeys = ruleText, false
	l.encoder.Reset()
	defer l.encoder.Reset() // drops the references to the callers' bytes
	slot := l.slot
	if !l.p.options.Ordered {
		slot = l.p.client.jitter.slot(l.slots)
	}
	l.added = l.added[:0]
	for i := p.from; i < p.to; i++ {
		record := &l.group[i].record
		if len(record.Key) == 0 {
			record.Slot = slot
			l.needsKeys = true
			if rule.IsSet() {
				record = withDerivedKey(*record, rule)
			}
		}
		if err := l.encoder.Add(record); err != nil {
			l.results[i] = Result{Err: err}
			continue
		}
		l.added = append(l.added, i)
	}
	if len(l.added) == 0 {
		return nil
	}
	data, err := l.encoder.Finish(l.buffer[:0], l.p.client.ids.Nonce())
	l.buffer = nil
	var results []Result
	if err == nil {
		results, err = l.sendBatch(ctx, p, data)
	}
	switch {
	case err == nil:
		for pos, n := range l.encoder.Order() {
			l.results[l.added[n]] = results[pos]
		}
	case isRefusedAsTooLarge(err), errors.Is(err, errOtherKeyRule):
		return err
	default:
		for _, i := range l.added {
			l.results[i] = Result{Err: err}
		}
	}
	return nil
}

func withDerivedKey(record batch.Record, rule queue.KeyRule) *batch.Record {
	if key, ok := rule.Key(record.Body, record.Headers.Map()); ok {
		record.Key, record.Slot = key, queue.SlotOf(key)
	}
	return &record
}

// sendBatch sends the encoded part p and returns the results of its records. An ordered producer's large bodies are
// uploaded as a batch too, because a reference to a single body has no slot and could go to another segment.
func (l *lane) sendBatch(ctx context.Context, p part, data []byte) ([]Result, error) {
	if l.large(l.group[0]) || l.p.options.ByReference || int64(len(data)) > l.p.client.maxBody {
		return l.sendByReference(ctx, p, data)
	}
	results, err := l.sendInline(ctx, p, data)
	if isRefusedAsTooLarge(err) && p.len() == 1 {
		return l.sendByReference(ctx, p, data) // uploads bypass the proxy if they go to a bucket
	}
	return results, err
}

// sendInline sends a batch as the body of a produce request.
func (l *lane) sendInline(ctx context.Context, p part, data []byte) ([]Result, error) {
	limit := &l.p.client.batchLimit
	if err := limit.check(len(data)); err != nil {
		return nil, err
	}
	attempts := 0
	results, err := l.sendGuarded(ctx, p, func(ctx context.Context, guard Guard) ([]Result, error) {
		attempts++
		return l.p.client.produceBatch(ctx, l.p.topic, data, guard, 1)
	})
	limit.observe(len(data), err)
	if err == nil && attempts == 1 {
		// Reuse the buffer only if the server has read all of it. After a failed attempt, the transport may still be
		// reading from it.
		l.buffer = data
	}
	return results, err
}

// sendByReference uploads a batch and submits it by reference. A single message is always attempted, because the limit
// may have been raised.
func (l *lane) sendByReference(ctx context.Context, p part, data []byte) ([]Result, error) {
	limit := &l.p.client.uploadLimit
	if err := limit.check(len(data)); err != nil && p.len() > 1 {
		return nil, err
	}
	hooks := uploadHooks{onKeyRule: func(rule string) error {
		l.keyRule = rule
		if l.needsKeys && rule != l.appliedRule {
			return errOtherKeyRule
		}
		return nil
	}}
	if p.len() == 1 { // a refusal must not fail other messages
		hooks.message = l.p.announcement(l.group[p.from], true)
	}
	object, err := l.p.upload(ctx, bytes.NewReader(data), int64(len(data)), UploadOptions{}, hooks)
	limit.observe(len(data), err)
	if err != nil {
		return nil, err
	}
	results, err := l.reference(ctx, p, []Reference{{Object: object, Batch: true, KeyDerived: parseKeyRule(l.appliedRule).IsSet()}})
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

// sendTimed is sendPart for messages with a DeliverAt.
func (l *lane) sendTimed(ctx context.Context, p part) error {
	messages := make([]wire.MessageIn, p.len())
	for i, f := range l.group[p.from:p.to] {
		m := messageOf(f)
		m.Body = f.record.Body
		messages[i], _ = jsonMessage("headers", &m) // Send has validated the headers
	}
	results, err := l.sendGuarded(ctx, p, func(ctx context.Context, guard Guard) ([]Result, error) {
		return l.p.client.sendJSON(ctx, l.p.topic, messages, guard, 1)
	})
	switch {
	case isRefusedAsTooLarge(err) && p.len() == 1:
		l.sendLarge(ctx, p) // uploads bypass the proxy if they go to a bucket
	case isRefusedAsTooLarge(err):
		return err
	case err != nil:
		p.fail(l.results, err)
	default:
		copy(l.results[p.from:], results)
	}
	return nil
}

// sendLarge submits the bodies of a part of l.group together, and sets their results. It first uploads those that were not held
// for their upload.
func (l *lane) sendLarge(ctx context.Context, whole part) {
	var uploads errgroup.Group
	uploads.SetLimit(maxUploads)
	for _, f := range l.group[whole.from:whole.to] {
		if f.upload == nil {
			f.upload = uploadOf(f)
		}
		if !f.upload.ended {
			uploads.Go(func() error {
				l.p.uploadBody(ctx, f)
				f.upload.ended = true // a resend must not read the body again
				return nil
			})
		}
	}
	_ = uploads.Wait() // the errors are in the uploads
	var uploaded []Reference
	l.added = l.added[:0]
	for i := whole.from; i < whole.to; i++ {
		f := l.group[i]
		l.results[i].Err = f.upload.err
		if f.upload.err == nil {
			l.added = append(l.added, i)
			uploaded = append(uploaded, uploadedReference(f))
		}
	}
	if len(uploaded) == 0 {
		return
	}
	results := make([]Result, len(uploaded))
	_ = sendInParts(part{to: len(uploaded), node: whole.node}, results, func(p part) error { // the error is in the results
		got, err := l.reference(ctx, p, uploaded[p.from:p.to])
		if err == nil && len(got) != p.len() {
			return malformed(opProduce, errCount(len(got), p.len()))
		}
		copy(results[p.from:], got)
		return err
	})
	for n, i := range l.added {
		l.results[i] = results[n]
	}
}

// messageOf reconstructs the message of a future, without its body.
func messageOf(f *Future) Message {
	r := &f.record
	m := Message{Key: r.Key, Headers: r.Headers.Map(), DeliverAt: f.deliverAt, TTL: r.TTL, DedupID: string(r.DedupID)}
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

func (l *lane) reference(ctx context.Context, p part, references []Reference) ([]Result, error) {
	return l.sendGuarded(ctx, p, func(ctx context.Context, guard Guard) ([]Result, error) {
		return l.p.client.submit(ctx, l.p.topic, references, guard, 1)
	})
}

// sendGuarded sends a produce request under the lane's next guard, and retries until every message has a final result
// or DeliveryTimeout has passed. Every attempt carries the same bytes. A returned error applies to all messages.
func (l *lane) sendGuarded(ctx context.Context, p part, attempt func(context.Context, Guard) ([]Result, error)) ([]Result, error) {
	ctx, cancel := context.WithTimeout(ctx, l.p.options.DeliveryTimeout)
	defer cancel()
	guard := l.guard(p)
	guard.Fence, guard.Copies = l.p.options.Fence, l.group[0].isCopy
	var results []Result // merged from all responses
	responded := false   // whether the last attempt got results
	unsure := false      // whether a response has left the outcome of a message open
	maybeApplied, err := l.withRetries(ctx, func() error {
		got, err := attempt(ctx, guard)
		if err == nil && len(got) == 1 && len(results) > 1 {
			err = got[0].Err // an uploaded batch that fails as a whole has a single result
		}
		responded = err == nil
		if !responded {
			return err
		}
		keepStored(results, got)
		results = got
		unsure = unsure || slices.ContainsFunc(got, func(r Result) bool { return r.Err != nil && ambiguous(r.Err) })
		for i := range got {
			if err := got[i].Err; err != nil && retryable(err, true) {
				return err
			}
		}
		return nil
	})
	for i := range results {
		results[i].Err = l.checkOvertaken(results[i].Err, maybeApplied || unsure)
	}
	if responded {
		return results, nil // individual results may hold errors
	}
	if results == nil && isRefusedAsTooLarge(err) {
		return nil, err // earlier attempts cannot have passed the proxy either
	}
	if l.isOvertaken(err) {
		err = l.checkOvertaken(err, maybeApplied || unsure)
	} else if maybeApplied || ambiguous(err) {
		err = l.outcomeUnknown(err)
	}
	if results == nil {
		return nil, err
	}
	// Messages that got an id in an earlier response are stored, despite the error. Nor does it change a permanent
	// rejection or an unknown outcome.
	for i := range results {
		if last := results[i].Err; last != nil && retryable(last, true) && !ambiguous(last) {
			results[i].Err = err
		}
	}
	return results, nil
}

// outcomeUnknown wraps the error of a last attempt. Even if that definitely failed, an earlier one may have stored the messages.
func (l *lane) outcomeUnknown(err error) error {
	return &clientError{&queue.Error{
		Op: opProduce, Subject: l.p.topic, Kind: queue.KindOutcomeUnknown, Err: err,
		Message: "gave up retrying; the messages may have been stored",
	}}
}

// keepStored replaces the retryable errors in latest with the successes of an earlier attempt. The server needs a store
// call to recognize a repeated message, so a retry can be throttled for a message that is already stored. It can also
// be overtaken.
func keepStored(earlier, latest []Result) {
	if len(earlier) != len(latest) {
		return
	}
	for i := range latest {
		err := latest[i].Err
		if err != nil && earlier[i].Err == nil && (retryable(err, true) || queue.CodeOf(err) == queue.CodeSequenceOutOfOrder) {
			latest[i] = earlier[i]
		}
	}
}
