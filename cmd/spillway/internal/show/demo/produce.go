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
	// bodyBytes is the minimum size of a body, and spread is the most that is added at random.
	bodyBytes, spread = 512, 1024
	// One in objectEvery batch files comes with a body of objectBytes, which is uploaded as a separate object.
	objectEvery, objectBytes = 10, 128 << 10
	// Every delayedEvery, the demo sends delayedMessages messages with a delay of up to maxDelay.
	delayedMessages = 5
	delayedEvery    = 100 * time.Millisecond
	maxDelay        = 2 * time.Second
)

// produceAll produces until Messages or Duration is reached.
func (d *demo) produceAll(ctx context.Context) error {
	producers, working := errgroup.WithContext(ctx)
	// This context also ends when the producers have finished.
	done, end := context.WithTimeout(working, d.options.Duration)
	defer end()
	for i := range d.options.Producers {
		producers.Go(func() error { return d.produceFiles(working, newSource(i), done.Done()) })
	}
	delayed := make(chan error, 1)
	go func() { delayed <- d.produceDelayed(ctx, newSource(d.options.Producers), done.Done()) }()
	return cmp.Or(producers.Wait(), <-delayed)
}

// source generates one producer's bodies: the producer number, a sequence number and seeded random padding.
type source struct {
	producer int
	sequence int
	random   *rand.Rand
}

func newSource(producer int) *source {
	return &source{producer: producer, random: rand.New(rand.NewPCG(uint64(producer), 1))} // #nosec G404 -- filler data
}

const prefixFormat = "%04d %010d "

// next returns a message of length bytes.
func (s *source) next(length int) entry {
	body := make([]byte, 0, length+8)
	body = fmt.Appendf(body, prefixFormat, s.producer, s.sequence)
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

// parse reads the producer and sequence numbers from the start of a body.
func parse(body []byte) (entry, error) {
	e := entry{body: body}
	_, err := fmt.Sscanf(string(body[:min(len(body), 16)]), prefixFormat, &e.producer, &e.sequence)
	return e, err
}

// produceFiles sends messages in batch files, plus an occasional large body as a separate object. The produce requests
// contain only references, never bodies.
func (d *demo) produceFiles(ctx context.Context, src *source, done <-chan struct{}) error {
	p, err := client.NewProducer(d.client, topic, client.ProducerOptions{
		ByReference: true, Lanes: 1, MaxBatchMessages: fileMessages, ReferenceAbove: objectBytes - 1,
	})
	if err != nil {
		return err
	}
	defer p.Close(ctx) //nolint:errcheck // Flush has already returned any error
	for files := 1; ; files++ {
		select {
		case <-done:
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
		d.files.Add(1)
		if large {
			d.objects.Add(1)
		}
	}
}

// send returns when the messages are durable or ctx is done. It calls customize on each message before sending it.
func (d *demo) send(ctx context.Context, p *client.Producer, entries []entry, customize func(*client.Message)) error {
	var err error
	for i := 0; i < len(entries) && err == nil; i++ {
		m := client.Message{Body: entries[i].body}
		customize(&m)
		if m.Delay != nil {
			d.ledger.dueAt(entries[i], time.Now().Add(*m.Delay))
		}
		_, err = p.Send(ctx, m)
	}
	if err == nil {
		err = p.Flush(ctx)
	}
	if ctx.Err() != nil {
		return nil //nolint:nilerr // the caller reports the context's cause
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

// produceDelayed sends delayed messages until done is closed.
func (d *demo) produceDelayed(ctx context.Context, src *source, done <-chan struct{}) error {
	// The linger keeps the messages of a tick in one request, which Flush sends.
	p, err := client.NewProducer(d.client, topic, client.ProducerOptions{Lanes: 1, Linger: delayedEvery})
	if err != nil {
		return err
	}
	defer p.Close(ctx) //nolint:errcheck // Flush has already returned any error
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
		d.delayedSent.Add(delayedMessages)
		select {
		case <-done:
			return nil
		case <-ticker.C:
		}
	}
}

var errOnPurpose = errors.New("simulated failure: the demo's handlers fail occasionally")

// handle is the workers' handler. It fails the first delivery of one in failEvery messages.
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

// settled records a message whose ack the server has confirmed.
func (d *demo) settled(m *client.Received, err error) {
	if err != nil {
		return
	}
	e, _ := parse(m.Body) // handle has already validated it
	d.ledger.consumed(e)
	d.consumed.Add(1)
}
