package latency_test

import (
	"context"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/lib/tasks"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/storetimes"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// consumer is where the consumer of a scenario runs.
type consumer int

const (
	// noConsumer means that only the acknowledgement is timed.
	noConsumer consumer = iota
	// sameProcess is a long poll in the producing process, which wakes it.
	sameProcess
	// otherProcess is a long poll in another process, which has to poll the store.
	otherProcess
)

// scenario is one load on one set of stores.
type scenario struct {
	// batch is the number of messages per request, of messageBytes each.
	batch  int
	bodies storetimes.BucketFigures
	// rate is the requests per second, at random instants and regardless of earlier responses. 0 sends them
	// sequentially.
	rate float64
	// processes is the number of processes that serve the requests; 0 means 1.
	processes  int
	calls      int
	consumerAt consumer
	// servers makes the processes servers, whose requests share commits, instead of Lambda functions.
	servers bool
	// overload allows requests to be rejected.
	overload bool
}

const (
	messageBytes     = 1000
	topicName        = "orders"
	subscriptionName = "billing"
	// seed determines all random draws.
	seed = 1
)

// distribution is a sorted list of durations.
type distribution []time.Duration

func (s distribution) at(p float64) time.Duration {
	return s[min(len(s)-1, int(p*float64(len(s))))]
}

// outcome is the result of a scenario.
type outcome struct {
	acknowledged, received distribution
	// throttles counts store calls, and refused the requests that failed as throttled.
	throttles, refused int
	// unrolled are the latencies of the requests that overlapped with no roll. It is set only for sequential requests.
	unrolled distribution
}

// deployment is the stores and processes of one scenario.
type deployment struct {
	t *testing.T
	scenario
	table   *storetimes.Table
	objects *memblob.Store
	// producers serve the requests round-robin.
	producers []*system.System
	consumer  *system.System
	tasks     tasks.Group
	// data is the batch that every request sends.
	data []byte

	mu sync.Mutex // guards the fields below
	// began and claimed are times, keyed by the offset of a request's first message.
	began, claimed map[queue.Offset]time.Time
	took, unrolled distribution
	refused        int
}

// discardObjects stores no objects. Without a consumer they would only fill the memory.
type discardObjects struct{ blob.Store }

func (discardObjects) Create(_ context.Context, prefix string, _ []byte) (string, error) {
	return prefix + "void", nil
}

// discardPayloads stores no payload records.
type discardPayloads struct{ meta.Store }

func (s discardPayloads) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if p, ok := op.(meta.Put); ok {
		if _, ok := p.Record.(*record.Payload); ok {
			return meta.Result{}, nil
		}
	}
	return s.Store.Apply(ctx, op)
}

// simulate runs a scenario in simulated time.
func simulate(t *testing.T, s scenario) (out outcome) {
	t.Helper()
	// On a single processor, a background roll starts only when the next request waits, so call can see the overlap.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	faketime.Test(t, func(t *testing.T) { out = newDeployment(t, s).run() })
	return out
}

func encode(t *testing.T, n int) []byte {
	enc := batch.NewEncoder(batch.Options{})
	source := rand.NewChaCha8([32]byte{1})
	for range n {
		body := make([]byte, messageBytes)
		_, _ = source.Read(body) // random bytes are not compressed, so ten messages need an object
		if err := enc.Add(&batch.Record{Body: body}); err != nil {
			t.Fatal(err)
		}
	}
	data, err := enc.Finish(nil, [batch.NonceSize]byte{1})
	if err != nil {
		t.Fatal(err)
	}
	return data
}

func newDeployment(t *testing.T, s scenario) *deployment {
	d := &deployment{
		t: t, scenario: s, data: encode(t, s.batch),
		began: make(map[queue.Offset]time.Time), claimed: make(map[queue.Offset]time.Time),
	}
	d.objects = memblob.New(t, time.Now, memblob.Options{IDs: newIDs(1)})
	var records meta.Store = memmeta.New(t)
	var objects blob.Store = d.objects
	bare := system.New(system.Deps{Meta: records, Blob: objects, IDs: newIDs(2)})
	if _, _, err := bare.Topics.Create(t.Context(), topicName, topics.Config{}); err != nil {
		t.Fatal(err)
	}
	if _, _, err := bare.Topics.CreateSubscription(t.Context(), topicName, subscriptionName, topics.SubscriptionConfig{},
		topics.Start{}); err != nil {
		t.Fatal(err)
	}
	if s.consumerAt == noConsumer {
		records, objects = discardPayloads{records}, discardObjects{objects}
	}
	d.table = storetimes.NewTable(records, storetimes.DynamoDB(), storetimes.PartitionUnits, storetimes.NewSource(seed, 1))
	bucket := storetimes.NewBucket(objects, s.bodies, storetimes.NewSource(seed, 2))
	newProcess := func(n byte) *system.System {
		profile := system.Lambda()
		if !s.servers {
			profile = profile.WithoutGroupCommit()
		}
		return system.New(system.Deps{
			Meta: d.table, Blob: bucket, IDs: newIDs(n), Profile: profile, Background: d.tasks.Go,
		})
	}
	for i := range max(1, s.processes) {
		d.producers = append(d.producers, newProcess(byte(4+i)))
	}
	d.consumer = d.producers[0]
	if s.consumerAt == otherProcess {
		d.consumer = newProcess(3)
	}
	return d
}

// Each caller has its own random stream, identified by these numbers.
const (
	callerArrivals = 10
	callerConsumer = 11
	callerCalls    = 100
)

func (d *deployment) run() outcome {
	var calls, waiting sync.WaitGroup
	ctx, stop := context.WithCancel(d.t.Context())
	if d.consumerAt != noConsumer {
		waiting.Go(func() { d.consume(storetimes.With(ctx, storetimes.NewSource(seed, callerConsumer))) })
	}
	arrivals := rand.New(rand.NewPCG(seed, callerArrivals)) // #nosec G404 -- repeatable
	for i := range d.calls {
		source := storetimes.NewSource(seed, callerCalls+uint64(i))
		producer := d.producers[i%len(d.producers)]
		if d.rate == 0 {
			d.call(storetimes.With(ctx, source), producer, i)
			continue
		}
		time.Sleep(time.Duration(arrivals.ExpFloat64() / d.rate * float64(time.Second)))
		calls.Go(func() { d.call(storetimes.With(ctx, source), producer, i) })
	}
	calls.Wait()
	for d.consumerAt != noConsumer && !d.received() {
		time.Sleep(time.Second)
	}
	stop()
	waiting.Wait()
	if err := d.tasks.Wait(d.t.Context()); err != nil {
		d.t.Error(err)
	}
	return d.outcome()
}

// call makes produce request number i and times it.
func (d *deployment) call(ctx context.Context, producer *system.System, i int) {
	// A roll that the previous request has scheduled starts as soon as this one waits for a store.
	before := d.table.Counts().Transactions
	began := time.Now()
	d.openTopic(ctx, producer, i)
	result, err := producer.Produce.ProduceBatch(ctx, produce.BatchRequest{Topic: topicName, Data: d.data})
	took := time.Since(began)
	if err == nil {
		err = result.Runs[0].Err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if queue.Is(err, queue.KindThrottled) {
		d.refused++
	}
	if err != nil {
		if !d.overload || !queue.Retryable(err) {
			d.t.Errorf("request %d of %d messages, at %g a second, after %d throttled calls: %v", i, d.batch, d.rate, d.table.Counts().Throttles, err)
		}
		return
	}
	d.took = append(d.took, took)
	if d.rate == 0 && d.table.Counts().Transactions == before {
		d.unrolled = append(d.unrolled, took)
	}
	d.began[result.Runs[0].ID.Offset] = began
}

// openTopic loads the topic's map into the producer's cache, as request number i would. Requests that share a load all
// resume at one instant, and the first of them does extra work. Each therefore waits for a different number of
// nanoseconds, so that the goroutine scheduler does not decide which is first.
func (d *deployment) openTopic(ctx context.Context, producer *system.System, i int) {
	began := time.Now()
	if _, err := producer.Catalog.Open(ctx, topicName); err != nil {
		d.t.Errorf("open topic: %v", err)
	}
	if time.Since(began) > 0 {
		time.Sleep(time.Duration(i%1000) * time.Nanosecond)
	}
}

// received reports whether the consumer has received the messages of all requests.
func (d *deployment) received() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.claimed) >= len(d.began)
}

// consume alternates between a long poll and the ack of what it received.
func (d *deployment) consume(ctx context.Context) {
	for ctx.Err() == nil {
		got, err := d.consumer.Consume.Claim(ctx, consume.ClaimRequest{
			Topic: topicName, Subscription: subscriptionName, MaxMessages: queue.MaxClaimMessages, Wait: queue.MaxWait,
		})
		if ctx.Err() != nil {
			return
		}
		if err != nil {
			d.t.Errorf("claim: %v", err)
			return
		}
		now := time.Now()
		receipts := testsys.Receipts(got)
		d.mu.Lock()
		for i := range got.Deliveries {
			delivery := &got.Deliveries[i]
			for off := delivery.Offset; off < delivery.Offset+queue.Offset(delivery.Count); off += queue.Offset(d.batch) {
				d.claimed[off] = now
			}
			if !delivery.Ref.Inline {
				if err := d.objects.Delete(ctx, delivery.Ref.Object); err != nil { // free the memory
					d.t.Error(err)
				}
			}
		}
		d.mu.Unlock()
		if len(receipts) == 0 {
			continue
		}
		if _, err := d.consumer.Consume.Ack(ctx, topicName, subscriptionName, receipts); err != nil && ctx.Err() == nil {
			d.t.Errorf("ack: %v", err)
			return
		}
	}
}

func (d *deployment) outcome() outcome {
	counts := d.table.Counts()
	out := outcome{acknowledged: d.took, unrolled: d.unrolled, throttles: counts.Throttles, refused: d.refused}
	for off, began := range d.began {
		if claimed, ok := d.claimed[off]; ok {
			out.received = append(out.received, claimed.Sub(began))
		}
	}
	slices.Sort(out.acknowledged)
	slices.Sort(out.received)
	slices.Sort(out.unrolled)
	return out
}

func newIDs(n byte) *queue.IDs { return queue.NewIDs(rand.NewChaCha8([32]byte{n})) }

// rng returns a random source for expectations that a test computes outside the model.
func rng() *rand.Rand {
	return rand.New(rand.NewPCG(seed, 9)) // #nosec G404 -- repeatable
}
