package client

import (
	"context"
	"sync"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxUploads is how many large bodies of one call are uploaded at once.
const maxUploads = 4

// deliver sends group and gives every message of it its outcome.
func (l *lane) deliver(ctx context.Context) {
	if ctx.Err() != nil { // Close gave up: these were never sent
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
	defer l.encoder.Reset() // lets go of the callers' bytes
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

// sendBatch sends an encoded batch and returns the results of its records. One of large bodies is uploaded: a reference to
// a body by itself has no slot, and may go to another segment.
func (l *lane) sendBatch(ctx context.Context, data []byte, large bool) ([]Result, error) {
	if large || l.p.options.ByReference || int64(len(data)) > l.p.client.maxBody {
		return l.sendFile(ctx, data)
	}
	tries := 0
	results, err := l.guarded(ctx, func(guard Guard) ([]Result, error) {
		tries++
		return l.p.client.produceBatch(ctx, l.p.topic, data, guard, 1)
	})
	if err == nil && tries == 1 {
		// The server has read all of it. After a failed try the transport may be reading it still.
		l.buffer = data
	}
	return results, err
}

// sendFile uploads a batch and submits it by reference.
func (l *lane) sendFile(ctx context.Context, data []byte) ([]Result, error) {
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

// deliverLarge uploads each message's body, some at once, and submits all by one call.
func (l *lane) deliverLarge(ctx context.Context) {
	references := make([]Reference, len(l.group))
	failures := make([]error, len(l.group))
	var wg sync.WaitGroup
	slots := make(chan struct{}, maxUploads)
	for i, f := range l.group {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			references[i].Message = messageOf(f)
			references[i].Object, failures[i] = l.uploadBody(ctx, f.record.Body)
		})
	}
	wg.Wait()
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

// messageOf gives the message back that a record was made of, without its body.
func messageOf(f *Future) Message {
	r := &f.record
	m := Message{Key: r.Key, Headers: r.Headers.Map(), TTL: r.TTL, DedupID: string(r.DedupID)}
	if r.HasDelay {
		delay := r.Delay
		m.Delay = &delay
	}
	return m
}

// persist makes a call that may be repeated until ctx ends.
func (l *lane) persist(ctx context.Context, try func() error) (unsure bool, err error) {
	return l.p.client.persist(ctx, 0, true, func() error {
		err := try()
		if l.p.onRetry != nil && err != nil && retryable(err, true) {
			l.p.onRetry(err)
		}
		return err
	})
}

func (l *lane) uploadBody(ctx context.Context, body []byte) (o Object, err error) {
	_, err = l.persist(ctx, func() error {
		o, err = l.p.client.UploadBytes(ctx, l.p.topic, body)
		return err
	})
	return o, err
}

func (l *lane) reference(ctx context.Context, references []Reference) ([]Result, error) {
	return l.guarded(ctx, func(guard Guard) ([]Result, error) {
		return l.p.client.submit(ctx, l.p.topic, references, guard, 1)
	})
}

// guarded makes a call under the lane's next sequence until every message has its result or ctx ends. The same
// call comes with the same bytes each time. An error is of all messages.
func (l *lane) guarded(ctx context.Context, try func(Guard) ([]Result, error)) ([]Result, error) {
	guard := l.guard()
	guard.Fence = l.p.options.Fence
	var results []Result // of the last answer
	answered := false    // by the last try
	unsure, err := l.persist(ctx, func() error {
		got, err := try(guard)
		if answered = err == nil; !answered {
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
	if answered {
		return results, nil // with the errors of some messages, maybe
	}
	if queue.CodeOf(err) == queue.CodeSequenceOutOfOrder && l.p.options.ID == "" {
		// The server knows a later sequence of this id. What follows must not fail for the same
		// reason.
		l.id, l.sequence = l.p.client.ids.ID(), 0
	}
	if unsure || ambiguous(err) {
		// The last try may have failed for certain; one before it may have stored the messages.
		err = &failure{&queue.Error{
			Op: opProduce, Subject: l.p.topic, Kind: queue.KindOutcomeUnknown, Err: err,
			Message: "gave up retrying; the messages may have been stored",
		}}
	}
	if results == nil {
		return nil, err
	}
	// Messages that an earlier answer gave ids are stored all the same.
	for i := range results {
		if results[i].Err != nil {
			results[i].Err = err
		}
	}
	return results, nil
}
