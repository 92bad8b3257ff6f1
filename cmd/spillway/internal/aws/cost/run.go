package cost

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/compact"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Usage is what a run counted.
type Usage struct {
	// Messages were produced, and then consumed by each group.
	Messages int64 `json:"messages"`
	// Produce, Consume and Compact are the functions'.
	Produce FunctionUsage `json:"produce"`
	Consume FunctionUsage `json:"consume"`
	Compact FunctionUsage `json:"compact"`
	// Retention and Sweep are the compactor's, too: dropping the messages when they are old, and checking their bytes for orphans.
	Retention FunctionUsage `json:"retention"`
	Sweep     FunctionUsage `json:"sweep"`
	// ObjectBytes and TableBytes are what is kept of the messages after compaction: objects, and refs in
	// heads and pages.
	ObjectBytes int64 `json:"object_bytes"`
	TableBytes  int64 `json:"table_bytes"`
	// WrittenObjectBytes includes the objects that compaction replaced. Each stays as a version after its deletion.
	WrittenObjectBytes int64 `json:"written_object_bytes"`
	// ExpiringBytes are payload records that were merged and wait for DynamoDB's TTL.
	ExpiringBytes int64 `json:"expiring_bytes"`
}

// FunctionUsage is one function's.
type FunctionUsage struct {
	// Calls of the API, APIUnits what API Gateway counts them as, CallBytes what went in and out.
	Calls     int64          `json:"calls"`
	APIUnits  int64          `json:"api_units"`
	CallBytes int64          `json:"call_bytes"`
	Meter     meter.Snapshot `json:"meter"`
	Beside    Beside         `json:"beside"`
	// ClientPuts and ClientGets are what clients ask of S3 themselves, by presigned URLs.
	ClientPuts int64 `json:"client_puts"`
	ClientGets int64 `json:"client_gets"`
}

const (
	topicName = "t"
	delayTime = time.Minute
	// groupBytes are the bodies that fill an object of the compactor. In a run, groupPages do: of small messages a run would
	// take too long otherwise. What is done once for each object is then counted more than once, which adds less than 1%.
	groupBytes = 8 << 20
	groupPages = (1500 + queue.RollRefs - 1) / queue.RollRefs
	// leastRolls of each segment are made for the counts to be smooth, where a group has fewer pages, and
	// runBytes of bodies are not more than that.
	leastRolls = 8
	runBytes   = 64 << 20
	// runWork bounds a run, and mostWork what the shortest run of a workload may take: some ten seconds.
	runWork   = 1_000_000
	mostWork  = 4_000_000
	claimWork = 300
	callWork  = 200
	// cacheBytes is a function's cache (functions/internal/host).
	cacheBytes = 8 << 20
	// maxGap bounds the simulated time between two produce calls. No cache or delay of a run lasts longer.
	maxGap = 2 * delayTime
	// apiUnit is what API Gateway counts as one request.
	apiUnit = 512 << 10
	// callHead is about what a call's headers and an answer without bodies take, perMessage what a
	// message takes beside its body.
	callHead   = 500
	perMessage = 40
)

// function is one function of the run, with its own meter.
type function struct {
	*system.System
	meter  *meter.Meter
	table  *table
	bucket *bucket
	usage  FunctionUsage
	// sqs serves the SQS API, if the workload uses it.
	sqs http.Handler
}

func (f *function) call(in, out int) {
	f.usage.Calls++
	f.usage.APIUnits += units(max(in, out), apiUnit)
	f.usage.CallBytes += int64(in + out)
}

func (f *function) used() FunctionUsage {
	u := f.usage
	u.Meter, u.Beside = f.meter.Snapshot(), f.table.besides()
	u.Beside.Puts = f.bucket.extra.Load()
	return u
}

// world is the run's deployment: stores in memory, a clock that the run moves, ids from a seed.
type world struct {
	Workload
	now     time.Time
	ids     *queue.IDs
	records meta.Store
	memory  *memmeta.Store
	objects *objects
	stale   *staleEntries

	produce, consume, compact *function
	// bare is for what is not counted.
	bare     *system.System
	topic    *topics.Map
	messages int64
	body     []byte
	// ready are the messages that each group has still to claim, later those that are delayed.
	ready []int
	later []delayed
	// unacked are the receipts that each group's next claim carries.
	unacked [][]queue.Receipt
}

type delayed struct {
	at time.Time
	n  int
}

// seeded is a source of ids that gives the same in each run. Safe for concurrent use.
type seeded struct {
	mu sync.Mutex // guards r
	r  *rand.ChaCha8
}

func (s *seeded) Read(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.r.Read(b)
}

func newWorld(w Workload) *world {
	v := &world{
		Workload: w, now: time.Date(2026, 11, 1, 0, 0, 0, 0, time.UTC), ids: queue.NewIDs(&seeded{r: rand.NewChaCha8([32]byte{1})}),
		memory: memmeta.New(nil), stale: &staleEntries{entries: make(map[meta.Key]int)},
		ready: make([]int, w.Groups), unacked: make([][]queue.Receipt, w.Groups),
	}
	if !w.byReference() {
		v.body = make([]byte, w.Size)
	}
	v.records = v.memory
	v.objects = &objects{Store: memblob.New(nil, v.clock, memblob.Options{IDs: v.ids}), uploadBytes: int64(w.Size)}
	v.produce, v.consume, v.compact = v.function(), v.function(), v.function()
	v.bare = v.system(v.records, v.objects)
	return v
}

func (v *world) clock() time.Time { return v.now }

func (v *world) function() *function {
	f := &function{meter: meter.New(), table: &table{Store: v.records, stale: v.stale}, bucket: &bucket{Store: v.objects}}
	f.System = v.system(f.meter.Meta(f.table), f.meter.Blob(f.bucket))
	if v.API == SQS {
		f.sqs = rest.New(f.System, rest.Deps{SQS: sqsapi.Over(f.System, sqsapi.Deps{Authenticate: sqsapi.Anyone})})
	}
	return f
}

func (v *world) system(m meta.Store, b blob.Store) *system.System {
	return system.New(system.Deps{
		Meta: m, Blob: b, Presigner: v.objects, IDs: v.ids, Clock: v.clock, CacheBytes: cacheBytes, PaidRequests: true,
		MaxInlineBytes: maxCallBytes, Compact: compact.Tuning{TargetBytes: int64(min(groupBytes, groupPages*v.page()))},
	})
}

// Run puts a workload through the system, as much of it as lets rolls and compaction show in their
// proportion, and counts. The workload must have passed Check.
func Run(ctx context.Context, w Workload) (*Usage, error) {
	v := newWorld(w)
	if err := v.prepare(ctx); err != nil {
		return nil, fmt.Errorf("prepare the run: %w", err)
	}
	for i := range v.calls() {
		if err := v.step(ctx, i); err != nil {
			return nil, err
		}
	}
	v.now = v.now.Add(2 * delayTime)
	if err := v.drain(ctx, 1); err != nil {
		return nil, err
	}
	for g := range v.unacked {
		if err := v.ack(ctx, g); err != nil {
			return nil, err
		}
	}
	if err := v.keepOrder(ctx); err != nil {
		return nil, fmt.Errorf("compact: %w", err)
	}
	u := &Usage{Messages: v.messages, Produce: v.produce.used(), Consume: v.consume.used(), Compact: v.compact.used()}
	if err := v.weigh(ctx, u); err != nil {
		return nil, err
	}
	return u, v.expire(ctx, u)
}

// perRoll is how many calls make each segment roll once, and commit the bodies' bytes of one ref.
func (w *Workload) perRoll() (calls, commit int) {
	calls, commit = queue.RollRefs, w.call()*w.Size
	if w.Keyed && w.call() >= w.Segments {
		return calls, commit / w.Segments
	}
	return calls * w.Segments, commit
}

// calls is how many produce calls the run makes: so many that each segment fills whole pages, and the
// pages whole groups of the compactor, or rolls and compaction would show too often or too seldom. Of
// batches so large, or claims so small, that this would take minutes it makes fewer, at least one page of
// each segment.
func (v *world) calls() int {
	perRoll, _ := v.perRoll()
	page := v.page()
	group := min((groupBytes+page-1)/page, groupPages)
	rolls := group * max(1, min(leastRolls/group, runBytes/(page*group)))
	return perRoll * min(rolls, max(1, runWork/(perRoll*v.work())))
}

// page is how many bytes of bodies a page leads to.
func (w *Workload) page() int {
	_, commit := w.perRoll()
	return max(1, queue.RollRefs*commit)
}

// work is what a produce call makes the run do, with a message as one.
func (w *Workload) work() int {
	claims := (w.call() + w.claim() - 1) / w.claim()
	perMessage := 1
	if w.byReference() || w.API == SQS { // each message has store requests, or a receipt, of its own
		perMessage = callWork
	}
	return w.call()*(1+w.Groups)*perMessage + claims*w.Groups*claimWork + callWork
}

func (v *world) prepare(ctx context.Context) error {
	if v.API == SQS {
		return v.createQueue(ctx)
	}
	config := topics.Config{MinSegments: v.Segments, Retention: topics.Retention{Age: v.retention()}}
	if v.Delayed > 0 {
		config.DefaultDelay = delayTime
	}
	if _, _, err := v.bare.Topics.Create(ctx, topicName, config); err != nil {
		return err
	}
	for g := range v.Groups {
		if _, _, err := v.bare.Topics.CreateSubscription(ctx, topicName, groupName(g), topics.SubscriptionConfig{}, topics.Start{}); err != nil {
			return err
		}
	}
	var err error
	v.topic, err = v.bare.Topics.Reload(ctx, topicName)
	return err
}

func groupName(g int) string { return fmt.Sprintf("group-%d", g) }

// step makes one produce call, and the claims that it makes possible.
func (v *world) step(ctx context.Context, i int) error {
	send := v.sendBatch
	if v.API == SQS {
		send = v.sendSQS
	} else if v.byReference() {
		send = v.sendReferences
	}
	if err := send(ctx, i); err != nil {
		return fmt.Errorf("produce: %w", err)
	}
	n := v.call()
	late := v.delayedAmong((i+1)*n) - v.delayedAmong(i*n)
	v.messages += int64(n)
	for g := range v.ready {
		v.ready[g] += n - late
	}
	if late > 0 {
		v.later = append(v.later, delayed{v.now.Add(delayTime), late})
	}
	v.now = v.now.Add(v.gap())
	return v.drain(ctx, v.claim())
}

// gap is the time between two produce calls.
func (w *Workload) gap() time.Duration {
	return time.Duration(min(float64(w.call())/w.Rate, maxGap.Seconds()) * float64(time.Second))
}

// delayedAmong is how many of the run's first n messages are delayed. They are spread evenly.
func (w *Workload) delayedAmong(n int) int { return int(float64(n) * w.Delayed) }

// delayOf is the delay of the run's message k.
func (w *Workload) delayOf(k int) time.Duration {
	if w.delayedAmong(k+1) > w.delayedAmong(k) {
		return delayTime
	}
	return 0
}

// keyOf is the key of the run's message k, or nil.
func (w *Workload) keyOf(k int) []byte {
	if !w.Keyed {
		return nil
	}
	return binary.BigEndian.AppendUint64(nil, uint64(k))
}

// guard identifies the producer of call i.
func (w *Workload) guard(i int) produce.Idempotency {
	if w.Producers == 0 {
		return produce.Idempotency{}
	}
	return produce.Idempotency{ProducerID: fmt.Sprintf("producer-%08d", i%w.Producers), Sequence: uint64(i/w.Producers) + 1}
}

// sendBatch makes call i with an encoded batch. Calls without keys go to the segments in turn.
func (v *world) sendBatch(ctx context.Context, i int) error {
	enc := batch.NewEncoder(batch.Options{})
	seg := v.topic.Open[i%len(v.topic.Open)]
	for k := i * v.call(); k < (i+1)*v.call(); k++ {
		rec := batch.Record{Slot: queue.Slot(seg.Range.Lo), Key: v.keyOf(k), Body: v.body, HasDelay: v.Delayed > 0, Delay: v.delayOf(k)}
		if v.Keyed {
			rec.Slot = queue.SlotOf(rec.Key)
		}
		if err := enc.Add(&rec); err != nil {
			return err
		}
	}
	data, err := enc.Finish(nil, v.ids.Nonce())
	if err != nil {
		return err
	}
	v.produce.call(callHead+len(data), callHead)
	result, err := v.produce.Produce.ProduceBatch(ctx, produce.BatchRequest{Topic: topicName, Data: data, Idempotency: v.guard(i)})
	if err != nil {
		return err
	}
	return firstError(result.Runs)
}

func firstError(runs []produce.Run) error {
	for i := range runs {
		if runs[i].Err != nil {
			return runs[i].Err
		}
	}
	return nil
}
