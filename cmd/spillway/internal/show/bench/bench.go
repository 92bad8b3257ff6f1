// Package bench measures a server's durable produce throughput, consume throughput and latency, and the limits of the
// local disk.
//
// Produce latency runs from the start of a produce request, which carries one batch, to its response. End-to-end
// latency runs from the start of that request until a consumer receives the message.
//
// Every produced message is consumed and acked before the run ends, or the report says how many were not. The load is
// closed-loop, so a slow server slows down the producers.
package bench

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/show/latency"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// stampBytes is the size of the body prefix that holds the start time of its produce request.
const stampBytes = 8

// drainTime is how long consumers have to catch up after the producers stop.
const drainTime = 30 * time.Second

// Options describe a workload.
type Options struct {
	// Size is the body size in bytes, at least stampBytes. Batch is the number of messages per request.
	Size, Batch int
	// Producers and Consumers run concurrently. If Consumers is 0, nothing is consumed.
	Producers, Consumers int
	// Segments is the topic's minimum number of segments.
	Segments int
	// Messages and Duration limit the load by count and by time.
	Messages int64
	Duration time.Duration
	// ByReference uploads batch files.
	ByReference bool
	// ClaimSize is the maximum number of messages per claim.
	ClaimSize int
}

// Report holds the measurements of a run. Batch is lower than Options.Batch if requests were refused as too large.
type Report struct {
	Size        int  `json:"size_bytes"`
	Batch       int  `json:"batch_messages"`
	Producers   int  `json:"producers"`
	Consumers   int  `json:"consumers"`
	Segments    int  `json:"segments"`
	ByReference bool `json:"by_reference"`

	Produced       uint64  `json:"produced"`
	ProduceSeconds float64 `json:"produce_seconds"`
	ProduceRate    float64 `json:"produced_per_second"`
	ProduceBytes   float64 `json:"produced_bytes_per_second"`
	CallRate       float64 `json:"produce_calls_per_second"`

	Consumed       uint64  `json:"consumed"`
	ConsumeSeconds float64 `json:"consume_seconds"`
	ConsumeRate    float64 `json:"consumed_per_second"`
	// Missing counts messages that were produced but not consumed in time.
	Missing uint64 `json:"missing"`
	// TogetherRate is the rate of messages both produced and consumed, over the whole run.
	TogetherRate float64 `json:"together_per_second"`

	ProduceLatency  latency.Summary `json:"produce_latency"`
	EndToEndLatency latency.Summary `json:"end_to_end_latency"`
}

type bench struct {
	client  *client.Client
	topic   string
	options Options
	began   time.Time

	// batch is the number of messages per request: Options.Batch, or fewer after a refusal.
	batch              atomic.Int64
	left               atomic.Int64
	calls              atomic.Uint64
	produced, consumed atomic.Uint64
	// lastConsumed is when the newest message was consumed, in nanoseconds since began.
	lastConsumed atomic.Int64
	produce, end latency.Histogram
}

// Run creates a temporary topic, runs the workload and deletes the topic. It returns an error if a request fails
// permanently or ctx is done.
func Run(ctx context.Context, c *client.Client, o Options) (Report, error) {
	b := &bench{client: c, options: o, topic: "bench." + queue.NewIDs(nil).ID(), began: time.Now()}
	b.left.Store(o.Messages)
	b.batch.Store(int64(o.Batch))
	config := client.TopicConfig{
		Scaling:         &client.Scaling{MinSegments: &o.Segments},
		MaxMessageBytes: client.Of(int64(max(o.Size, queue.DefaultMaxMessageBytes))),
	}
	if _, err := c.CreateTopic(ctx, b.topic, config); err != nil {
		return Report{}, err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
		defer cancel()
		_ = c.DeleteTopic(ctx, b.topic)
	}()
	consuming, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	consumers, err := b.startConsumers(ctx, consuming, stop)
	if err != nil {
		return Report{}, err
	}
	b.began = time.Now()
	err = b.produceAll(consuming)
	produceTime := time.Since(b.began)
	if err == nil && o.Consumers > 0 {
		b.awaitConsumers(consuming)
	}
	stop(nil)
	consumers.Wait()
	if cause := context.Cause(consuming); err == nil && cause != nil && !errors.Is(cause, context.Canceled) {
		err = cause
	}
	return b.report(produceTime), err
}

const subscription = "bench"

func (b *bench) startConsumers(ctx, consuming context.Context, stop context.CancelCauseFunc) (*sync.WaitGroup, error) {
	var wg sync.WaitGroup
	if b.options.Consumers == 0 {
		return &wg, nil
	}
	config := client.SubscriptionConfig{Start: &client.Position{Word: client.Earliest}}
	if _, err := b.client.CreateSubscription(ctx, b.topic, subscription, config); err != nil {
		return &wg, err
	}
	for range b.options.Consumers {
		wg.Go(func() {
			if err := b.consume(consuming); err != nil && consuming.Err() == nil {
				stop(fmt.Errorf("consume: %w", err))
			}
		})
	}
	return &wg, nil
}

// consume claims and acks directly, without a client.Consumer, so that it measures only the server.
func (b *bench) consume(ctx context.Context) error {
	o := client.ClaimOptions{MaxMessages: b.options.ClaimSize, MaxBytes: queue.MaxClaimBytes, Wait: time.Second}
	receipts := make([]client.Receipt, 0, b.options.ClaimSize)
	for ctx.Err() == nil {
		messages, err := b.client.Claim(ctx, b.topic, subscription, o)
		if err != nil {
			return err
		}
		if len(messages) == 0 {
			continue
		}
		now := time.Since(b.began)
		receipts = receipts[:0]
		for _, m := range messages {
			if m.Err != nil {
				return m.Err
			}
			body, err := m.Bytes(ctx)
			if err != nil {
				return err
			}
			if len(body) >= stampBytes {
				b.end.Add(now - time.Duration(binary.LittleEndian.Uint64(body)))
			}
			receipts = append(receipts, m.Receipt)
		}
		results, err := b.client.Ack(ctx, b.topic, subscription, receipts)
		if err := cmp.Or(err, cmp.Or(results...)); err != nil {
			return err
		}
		b.consumed.Add(uint64(len(messages)))
		b.lastConsumed.Store(int64(time.Since(b.began)))
	}
	return nil
}

func (b *bench) produceAll(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	done := make(chan struct{})
	timer := time.AfterFunc(b.options.Duration, func() { close(done) })
	defer timer.Stop()
	var wg sync.WaitGroup
	for i := range b.options.Producers {
		wg.Go(func() {
			if err := newProducer(b, i).run(ctx, done); err != nil && ctx.Err() == nil {
				cancel(fmt.Errorf("produce: %w", err))
			}
		})
	}
	wg.Wait()
	return context.Cause(ctx)
}

// producer sends produce requests one at a time.
type producer struct {
	bench   *bench
	random  *rand.Rand
	encoder *batch.Encoder
	bodies  [][]byte
	buf     []byte
	guard   client.Guard
	nonce   [batch.NonceSize]byte
}

func newProducer(b *bench, i int) *producer {
	p := &producer{
		bench: b, random: rand.New(rand.NewPCG(uint64(i), 7)), // #nosec G404 -- filler data
		encoder: batch.NewEncoder(batch.Options{}), guard: client.Guard{ProducerID: fmt.Sprintf("bench-%d", i)},
	}
	for range b.options.Batch {
		body := make([]byte, b.options.Size)
		for at := range body {
			body[at] = byte(p.random.Uint32())
		}
		p.bodies = append(p.bodies, body)
	}
	return p
}

func (p *producer) run(ctx context.Context, done <-chan struct{}) error {
	b := p.bench
	for {
		select {
		case <-done:
			return nil
		case <-ctx.Done():
			return nil
		default:
		}
		size := b.batch.Load()
		n := min(size, b.left.Add(-size)+size)
		if n <= 0 {
			return nil
		}
		if err := p.produce(ctx, int(n)); err != nil {
			return err
		}
	}
}

// produce sends count messages, in one request unless a proxy refuses that as too large.
func (p *producer) produce(ctx context.Context, count int) error {
	b := p.bench
	for count > 0 {
		n := min(count, b.batchSize())
		started := time.Now()
		file, err := p.encode(n, started.Sub(b.began))
		if err != nil {
			return err
		}
		err = p.send(ctx, file)
		if errors.Is(err, client.ErrTooLarge) && n > 1 {
			b.lowerBatchSize(n / 2)
			p.buf = nil // the transport may still be reading it
			continue
		}
		if err != nil {
			return err
		}
		b.produce.Add(time.Since(started))
		b.calls.Add(1)
		b.produced.Add(uint64(n))
		count -= n
	}
	return nil
}

func (b *bench) batchSize() int { return int(b.batch.Load()) }

func (b *bench) lowerBatchSize(n int) {
	for size := b.batch.Load(); int64(n) < size; size = b.batch.Load() {
		b.batch.CompareAndSwap(size, int64(n))
	}
}

// encode builds a batch file whose messages share one random slot. A fixed slot range per producer would favour topics
// with many segments, and a random slot per message would penalize them.
func (p *producer) encode(n int, stamp time.Duration) ([]byte, error) {
	p.encoder.Reset()
	slot := queue.Slot(p.random.Uint32N(queue.Slots))
	for _, body := range p.bodies[:n] {
		if len(body) >= stampBytes {
			binary.LittleEndian.PutUint64(body, uint64(stamp))
		}
		if err := p.encoder.Add(&batch.Record{Slot: slot, Body: body}); err != nil {
			return nil, err
		}
	}
	binary.LittleEndian.PutUint64(p.nonce[:], p.random.Uint64())
	binary.LittleEndian.PutUint64(p.nonce[8:], p.random.Uint64())
	file, err := p.encoder.Finish(p.buf[:0], p.nonce)
	p.buf = file
	return file, err
}

func (p *producer) send(ctx context.Context, file []byte) error {
	b := p.bench
	p.guard.Sequence++
	var results []client.Result
	var err error
	if b.options.ByReference {
		object, err := b.client.UploadBytes(ctx, b.topic, file)
		if err != nil {
			return err
		}
		response, err := b.client.Reference(ctx, b.topic, []client.Reference{{Object: object, Batch: true}}, p.guard)
		if err != nil {
			return err
		}
		results = response[0].Results
	} else if results, err = b.client.ProduceBatch(ctx, b.topic, file, p.guard); err != nil {
		return err
	}
	for i := range results {
		if results[i].Err != nil {
			return results[i].Err
		}
	}
	return nil
}

// awaitConsumers waits until all produced messages are consumed, or drainTime has passed.
func (b *bench) awaitConsumers(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, drainTime)
	defer cancel()
	for b.consumed.Load() < b.produced.Load() {
		if backoff.Sleep(ctx, 2*time.Millisecond) != nil {
			return
		}
	}
}

func (b *bench) report(produceTime time.Duration) Report {
	o := b.options
	r := Report{
		Size: o.Size, Batch: b.batchSize(), Producers: o.Producers, Consumers: o.Consumers, Segments: o.Segments,
		ByReference: o.ByReference, Produced: b.produced.Load(), ProduceSeconds: produceTime.Seconds(),
		Consumed: b.consumed.Load(), ConsumeSeconds: time.Duration(b.lastConsumed.Load()).Seconds(),
		ProduceLatency: b.produce.Summary(), EndToEndLatency: b.end.Summary(),
	}
	r.ProduceRate = perSecond(float64(r.Produced), r.ProduceSeconds)
	r.ProduceBytes = r.ProduceRate * float64(o.Size)
	r.CallRate = perSecond(float64(b.calls.Load()), r.ProduceSeconds)
	r.ConsumeRate = perSecond(float64(r.Consumed), r.ConsumeSeconds)
	if o.Consumers > 0 && r.Produced > r.Consumed {
		r.Missing = r.Produced - r.Consumed
	}
	r.TogetherRate = perSecond(float64(r.Consumed), max(r.ConsumeSeconds, r.ProduceSeconds))
	return r
}

func perSecond(n, seconds float64) float64 {
	if seconds <= 0 {
		return 0
	}
	return n / seconds
}
