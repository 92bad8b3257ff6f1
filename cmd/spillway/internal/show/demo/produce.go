package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/pkg/client"
)

const (
	fileMessages = 500
	// bodyBytes is the least length of a body, spread how much longer it may be.
	bodyBytes, spread = 512, 1024
	// objectEvery is how many files there are to one body that goes as an object of its own.
	objectEvery, objectBytes = 10, 128 << 10
	// delayedMessages come every delayedEvery, with a delay of up to maxDelay.
	delayedMessages = 5
	delayedEvery    = 100 * time.Millisecond
	maxDelay        = 2 * time.Second
)

// produceAll produces until Messages or Duration is reached.
func (d *demo) produceAll(ctx context.Context) error {
	producers, working := errgroup.WithContext(ctx)
	// It is over once the producers have ended, too.
	over, end := context.WithTimeout(working, d.options.Duration)
	defer end()
	for i := range d.options.Producers {
		producers.Go(func() error { return d.produceFiles(working, newSource(i), over.Done()) })
	}
	delayed := make(chan error, 1)
	go func() { delayed <- d.produceDelayed(ctx, newSource(d.options.Producers), over.Done()) }()
	return cmp.Or(producers.Wait(), <-delayed)
}

// source makes one producer's bodies: its number, a sequence, and noise that a fixed seed gives.
type source struct {
	producer int
	sequence int
	random   *rand.Rand
}

func newSource(producer int) *source {
	return &source{producer: producer, random: rand.New(rand.NewPCG(uint64(producer), 1))} // #nosec G404 -- noise
}

const headForm = "%04d %010d "

// next makes a message of length bytes.
func (s *source) next(length int) entry {
	body := make([]byte, 0, length+8)
	body = fmt.Appendf(body, headForm, s.producer, s.sequence)
	for len(body) < length {
		n := s.random.Uint64()
		for range 8 {
			body = append(body, "abcdefghijklmnopqrstuvwxyz234567"[n&31])
			n >>= 8
		}
	}
	s.sequence++
	return entry{s.producer, s.sequence - 1, body[:length]}
}

// parse reads what body has written at the front.
func parse(body []byte) (entry, error) {
	e := entry{body: body}
	_, err := fmt.Sscanf(string(body[:min(len(body), 16)]), headForm, &e.producer, &e.sequence)
	return e, err
}

// produceFiles sends messages in batch files, and now and then a large one, whose body is an object of its
// own: the server never sees a body on its way in.
func (d *demo) produceFiles(ctx context.Context, src *source, over <-chan struct{}) error {
	p, err := client.NewProducer(d.client, topic, client.ProducerOptions{
		ByReference: true, Lanes: 1, MaxBatchMessages: fileMessages, ReferenceAbove: objectBytes - 1,
	})
	if err != nil {
		return err
	}
	defer p.Close(ctx) //nolint:errcheck // each Flush has told
	for files := 1; ; files++ {
		select {
		case <-over:
			return nil
		default:
		}
		n := min(fileMessages, d.left.Add(-fileMessages)+fileMessages)
		if n <= 0 {
			return nil
		}
		entries := make([]entry, 0, n+1)
		for range n {
			entries = append(entries, src.next(bodyBytes+src.random.IntN(spread)))
		}
		large := files%objectEvery == 0 && d.left.Add(-1) >= 0
		if large {
			entries = append(entries, src.next(objectBytes))
		}
		if err := d.send(ctx, p, entries, func(m *client.Message) {
			m.Key = fmt.Appendf(nil, "customer-%d", src.random.IntN(10_000))
		}); err != nil {
			return err
		}
		if d.files.Add(1); large {
			d.objects.Add(1)
		}
	}
}

// send comes back when the messages are durable, or when ctx ended. with completes each.
func (d *demo) send(ctx context.Context, p *client.Producer, entries []entry, with func(*client.Message)) error {
	var err error
	for i := 0; i < len(entries) && err == nil; i++ {
		m := client.Message{Body: entries[i].body}
		with(&m)
		if m.Delay != nil {
			d.ledger.dueAt(entries[i], time.Now().Add(*m.Delay))
		}
		_, err = p.Send(ctx, m)
	}
	if err == nil {
		err = p.Flush(ctx)
	}
	if ctx.Err() != nil {
		return nil //nolint:nilerr // what ended ctx is told instead
	}
	if err != nil {
		return err
	}
	for _, e := range entries {
		d.ledger.produced(e)
		d.produced.Add(1)
		d.producedBytes.Add(uint64(len(e.body)))
	}
	return nil
}

// produceDelayed sends delayed messages until over ends.
func (d *demo) produceDelayed(ctx context.Context, src *source, over <-chan struct{}) error {
	p, err := client.NewProducer(d.client, topic, client.ProducerOptions{Lanes: 1})
	if err != nil {
		return err
	}
	defer p.Close(ctx) //nolint:errcheck // each Flush has told
	ticker := time.NewTicker(delayedEvery)
	defer ticker.Stop()
	for {
		entries := make([]entry, delayedMessages)
		for i := range entries {
			entries[i] = src.next(bodyBytes)
		}
		if err := d.send(ctx, p, entries, func(m *client.Message) {
			m.Delay = client.Of(time.Duration(src.random.Int64N(int64(maxDelay))).Round(time.Millisecond))
		}); err != nil {
			return err
		}
		d.later.Add(delayedMessages)
		select {
		case <-over:
			return nil
		case <-ticker.C:
		}
	}
}

var errOnPurpose = errors.New("failed on purpose: the demo's handlers do so now and then")

// handle is the workers' handler. Every so many messages it fails at the first delivery.
func (d *demo) handle(_ context.Context, m *client.Received) error {
	e, err := parse(m.Body)
	if err != nil {
		return err
	}
	if m.Attempt == 1 && e.sequence%failEvery == failEvery/2 {
		d.retried.Add(1)
		return client.RetryAfter(retryDelay, errOnPurpose)
	}
	if d.ledger.isEarly(e, time.Now()) {
		d.early.Add(1)
	}
	return nil
}

// settled notes a message whose acknowledgement the server has confirmed.
func (d *demo) settled(m *client.Received, err error) {
	if err != nil {
		return
	}
	e, _ := parse(m.Body) // handle has parsed it
	d.ledger.consumed(e)
	d.consumed.Add(1)
}
