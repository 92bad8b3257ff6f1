package cost

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/copyhold"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Usage holds the requests and stored bytes that a run counted.
type Usage struct {
	// Messages is the number of messages produced. Each group consumed all of them.
	Messages int64 `json:"messages"`
	// Produce, Consume and Compact are the usage of each function.
	Produce FunctionUsage `json:"produce,omitzero"`
	Consume FunctionUsage `json:"consume,omitzero"`
	Compact FunctionUsage `json:"compact"`
	// Server replaces Produce and Consume if one process serves both.
	Server FunctionUsage `json:"server,omitzero"`
	// Retention and Sweep are further compactor usage: dropping expired messages, and checking for orphans.
	Retention FunctionUsage `json:"retention"`
	Sweep     FunctionUsage `json:"sweep"`
	// SingleCallCompact and SingleCallRetention are Compact and Retention for a run of one produce call: see passes.go.
	SingleCallCompact   FunctionUsage `json:"single_call_compact"`
	SingleCallRetention FunctionUsage `json:"single_call_retention"`
	// Replay is the usage of reading ReplayedMessages again, if the workload has replays.
	Replay           FunctionUsage `json:"replay,omitzero"`
	ReplayedMessages int64         `json:"replayed_messages,omitempty"`
	// Forward is the usage of dispatchers that appended ForwardedMessages copies, if the workload has forwards.
	Forward           FunctionUsage `json:"forward,omitzero"`
	ForwardedMessages int64         `json:"forwarded_messages,omitempty"`
	// Dispatching is the average step of the dispatcher, and Destination the usage of one destination.
	Dispatching Dispatching `json:"dispatching,omitzero"`
	Destination *Usage      `json:"destination,omitempty"`
	// Jobs is the number of jobs that Consume is for, if the workload has an asynchronous trigger, a job queue or a limit per key.
	Jobs int64 `json:"jobs,omitempty"`
	// ObjectByteHours and TableByteHours sum the size of each object and record times the hours until its deletion or expiry.
	ObjectByteHours float64 `json:"object_byte_hours"`
	TableByteHours  float64 `json:"table_byte_hours"`
	// SweepListings counts how often sweeps list an object, summed over all objects.
	SweepListings float64 `json:"sweep_listings"`
	// ObjectBytes and TableBytes are the storage in use after compaction: objects, and heads, pages and payload records.
	ObjectBytes int64 `json:"object_bytes"`
	TableBytes  int64 `json:"table_bytes"`
	// WrittenObjectBytes includes the objects that compaction replaced. Each stays as a version after its deletion.
	WrittenObjectBytes int64 `json:"written_object_bytes"`
	// ExpiringBytes is the size of the merged payload records that DynamoDB's TTL has yet to delete.
	ExpiringBytes int64 `json:"expiring_bytes"`

	// With forwards, destination is the workload of Destination, and forwarded the dispatcher's run.
	destination Workload
	forwarded   *forwardUsage
	// jobs is the run of those jobs, and results that of a job queue's result topic.
	jobs    *jobUsage
	results []topicRun
}

// topicRun is a run of one topic, and the number of topics that are produced to, consumed and stored like it.
type topicRun struct {
	workload                   Workload
	usage                      *Usage
	produced, consumed, stored float64
}

// topicRuns returns the runs that add up to the workload, apart from its dispatcher.
func (u *Usage) topicRuns(w Workload) []topicRun {
	if u.jobs != nil {
		return slices.Concat([]topicRun{{workload: w, usage: u, produced: 1, stored: 1}}, u.jobs.runs(w, u), u.results)
	}
	if u.Destination == nil {
		return []topicRun{{workload: w, usage: u, produced: 1, consumed: 1, stored: 1}}
	}
	n := float64(w.Forwards)
	return []topicRun{{workload: w, usage: u, produced: 1, stored: 1}, {workload: u.destination, usage: u.Destination, consumed: n, stored: n}}
}

// FunctionUsage is the usage of one function.
type FunctionUsage struct {
	// Calls counts API calls, APIUnits the requests that API Gateway bills for them, and CallBytes their bytes in and
	// out.
	Calls     int64          `json:"calls"`
	APIUnits  int64          `json:"api_units"`
	CallBytes int64          `json:"call_bytes"`
	Meter     meter.Snapshot `json:"meter"`
	Extra     ExtraRequests  `json:"beside"`
	// ClientPuts and ClientGets count the requests that clients send directly to S3 with presigned URLs.
	ClientPuts int64 `json:"client_puts"`
	ClientGets int64 `json:"client_gets"`
}

const (
	topicName = "t"
	delayTime = time.Minute
	// groupBytes is the amount of body data that fills one compacted object. A run also caps a group at groupPages
	// pages, because small messages would take too long otherwise. That overcounts per-object work, by less than 1%.
	groupBytes = compact.DefaultTargetBytes
	groupPages = (1500 + queue.RollRefs - 1) / queue.RollRefs
	// If a group has fewer than minRolls pages, a run repeats it up to minRolls rolls per segment to smooth the counts,
	// as long as the bodies stay within runBytes.
	minRolls = 8
	runBytes = 64 << 20
	// runWork bounds the work of a run. maxWork bounds the shortest possible run of a workload, to about ten seconds.
	runWork   = 1_000_000
	maxWork   = 4_000_000
	claimWork = 300
	callWork  = 200
	// cacheBytes is the size of the smallest cache that functions/internal/host gives a function.
	cacheBytes = 8 << 20
	// maxGap bounds the simulated time between two produce calls. No cache entry or delay in a run lasts longer.
	maxGap = 2 * delayTime
	// apiUnit is the number of bytes that API Gateway bills as one request.
	apiUnit = 512 << 10
	// callOverhead approximates the bytes of a call's headers and of a response without bodies. perMessage approximates
	// the overhead of one message.
	callOverhead = 500
	perMessage   = 40
)

// function is one simulated Lambda function or server process, with its own meter.
type function struct {
	*system.System
	meter  *meter.Meter
	table  *table
	bucket *bucket
	usage  FunctionUsage
	// gateMeter counts the deletion gate's share of the requests.
	gateMeter *meter.Meter
	// sqs serves the SQS API, if the workload uses it.
	sqs http.Handler
	// compactorCheckedAt is when a leader has last checked the compactor.
	compactorCheckedAt time.Time
}

func (f *function) countCall(in, out int) {
	f.usage.Calls++
	f.usage.APIUnits += units(max(in, out), apiUnit)
	f.usage.CallBytes += int64(in + out)
}

// countDeliveries counts the downloads that the deliveries cause, and returns the number of their messages.
func (f *function) countDeliveries(deliveries []logview.Delivery) (messages int) {
	for i := range deliveries {
		if deliveries[i].Presigned != nil {
			f.usage.ClientGets += transferRequests(deliveries[i].Ref.Len)
		}
		messages += deliveries[i].Count
	}
	return messages
}

func (f *function) used() FunctionUsage {
	u := f.usage
	u.Meter, u.Extra = f.meter.Snapshot(), f.table.extraRequests()
	u.Extra.Puts = f.bucket.extra.Load()
	return u
}

// simulation is the deployment of one run: in-memory stores, a simulated clock and seeded IDs.
type simulation struct {
	Workload
	now     time.Time
	ids     *queue.IDs
	records meta.Store
	memory  *memmeta.Store
	objects *objects
	stale   *staleEntries
	// owner has the unmetered stores of the deletion gate.
	owner *bucketowner.Stores
	// storedRecords tracks the storage of the records that the metered functions write.
	storedRecords *ledger[meta.Key]
	// started is when the run began, and nextCompaction when the compactor is next scheduled.
	started, nextCompaction time.Time
	// fixedCommits, if not 0, replaces the number of commits that the run would choose.
	fixedCommits int

	produce, consume, compact *function
	// unmetered runs the calls that are not billed.
	unmetered *system.System
	topic     *catalog.Map
	messages  int64
	// ready counts the messages that each group has yet to claim; later holds the delayed ones.
	ready []int
	later []delayed
	// unacked are the receipts that each group's next claim carries.
	unacked [][]queue.Receipt
	// onClaim is called when a claim of group g has received messages, before they are acknowledged.
	onClaim func(g int)
}

type delayed struct {
	at time.Time
	n  int
}

func newSimulation(w Workload) *simulation {
	v := &simulation{
		Workload: w, now: time.Date(2026, 11, 1, 0, 0, 0, 0, time.UTC), ids: queue.NewIDs(rand.NewChaCha8([32]byte{1})),
		memory: memmeta.New(nil), stale: &staleEntries{entries: make(map[meta.Key]int)},
		ready: make([]int, w.Groups), unacked: make([][]queue.Receipt, w.Groups), onClaim: func(int) {},
	}
	v.started, v.records, v.storedRecords = v.now, v.memory, newLedger[meta.Key](v.clock)
	v.objects = &objects{
		Store: memblob.New(nil, v.clock, memblob.Options{IDs: v.ids}), uploadBytes: int64(w.Size),
		stored: newLedger[string](v.clock), listed: newLedger[string](v.clock),
	}
	if w.byReference() && w.Size <= maxCallBytes {
		v.objects.uploadCRC = blob.CRC32C(make([]byte, w.Size))
	}
	v.openGate()
	v.produce, v.consume, v.compact = v.function(), v.function(), v.function()
	if w.Server {
		v.consume = v.produce
	}
	v.unmetered = system.New(v.deps(v.records, v.objects))
	return v
}

func (v *simulation) clock() time.Time { return v.now }

func (v *simulation) function() *function {
	f := &function{
		meter: meter.New(), table: &table{Store: v.records, stale: v.stale, stored: v.storedRecords}, bucket: &bucket{Store: v.objects},
		gateMeter: meter.New(),
	}
	deps := v.deps(f.meter.Meta(f.table), f.meter.Blob(f.bucket))
	deps.Gate = v.gate(f)
	deps.Hold = copyhold.New(v.owner.Gate().CheckHold, v.clock) // unmetered: a short sample would overstate one read in the life of an instance
	f.System = system.New(deps)
	if v.API == SQS {
		f.sqs = rest.New(f.System, rest.Deps{SQS: sqsapi.ForSystem(f.System, sqsapi.Deps{Authenticate: sqsapi.Anyone})})
	}
	return f
}

func (v *simulation) deps(m meta.Store, b blob.Store) system.Deps {
	d := system.Deps{
		Meta: m, Blob: b, Presigner: v.objects, IDs: v.ids, Clock: v.clock, CacheBytes: cacheBytes, Profile: system.Lambda(),
		MaxInlineBytes: maxCallBytes, Compact: compact.Tuning{TargetBytes: int64(min(groupBytes, groupPages*v.page()))},
	}
	if v.Server {
		d.CacheBytes = serverCacheBytes
		d.Profile = system.AWSProcess().WithCommitInterval(v.CommitInterval)
	}
	return d
}

// Run simulates enough of a workload for rolls and compaction to appear in their true proportion, and returns the
// usage, without that of forwards. The workload must have passed Check.
func Run(ctx context.Context, w Workload) (*Usage, error) {
	u, err := newSimulation(w).run(ctx)
	if err != nil {
		return nil, err
	}
	return u, measureSingleCall(ctx, w, u)
}

func (v *simulation) run(ctx context.Context) (*Usage, error) {
	if err := v.prepare(ctx); err != nil {
		return nil, fmt.Errorf("prepare the run: %w", err)
	}
	serve := v.serveSequentially
	if v.Server {
		serve = v.serveConcurrently
	}
	if err := serve(ctx); err != nil {
		return nil, err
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
	u := &Usage{Messages: v.messages}
	if v.Server {
		u.Server = v.produce.used()
	} else {
		u.Produce, u.Consume = v.produce.used(), v.consume.used()
	}
	return u, v.ageMessages(ctx, u)
}

// perRoll returns the number of commits after which each segment has rolled at least once, and the body bytes per ref.
func (w *Workload) perRoll() (commits, refBytes int) {
	messages := w.commitCalls() * w.callMessages()
	if w.Keyed && messages >= w.Segments || w.commitCalls() >= w.Segments {
		return queue.RollRefs, messages * w.Size / w.Segments
	}
	return queue.RollRefs * w.Segments, messages * w.Size
}

// commits returns the number of commits in the run: enough for each segment to fill whole pages, and for the pages
// to fill whole compaction groups, so that rolls and compaction are neither over- nor undercounted. If large batches or
// small claims would make that take minutes, it returns fewer, but at least one page per segment.
func (v *simulation) commits() int {
	if v.fixedCommits > 0 {
		return v.fixedCommits
	}
	perRoll, _ := v.perRoll()
	page := v.page()
	group := min((groupBytes+page-1)/page, groupPages)
	rolls := group * max(1, min(minRolls/group, runBytes/(page*group)))
	return perRoll * min(rolls, max(1, runWork/(perRoll*v.work())))
}

// page returns the body bytes that one page references.
func (w *Workload) page() int {
	_, commit := w.perRoll()
	return max(1, queue.RollRefs*commit)
}

// work estimates the simulation's effort for one commit, in units of one message.
func (w *Workload) work() int {
	claims := int(units(w.callMessages(), cmp.Or(w.Claim, w.Batch))) // the few claims of defaultMaxMessages add little
	perMessage := 1
	if w.byReference() || w.API == SQS { // each message has its own store requests or receipt
		perMessage = callWork
	}
	perCall := w.callMessages()*(1+w.Groups)*perMessage + claims*w.Groups*claimWork + callWork
	return perCall * max(1, w.commitCalls()/coalescedWorkRatio)
}

func (v *simulation) prepare(ctx context.Context) error {
	if v.API == SQS {
		return v.createQueue(ctx)
	}
	if v.JobQueue {
		return v.createJobQueue(ctx)
	}
	config := topics.Config{MinSegments: v.Segments, Retention: v.retention()}
	if v.Delayed > 0 {
		config.DefaultDelay = delayTime
	}
	if _, _, err := v.unmetered.Topics.Create(ctx, topicName, config); err != nil {
		return err
	}
	limited := topics.SubscriptionConfig{MaxInFlightPerKey: v.LimitPerKey}
	for g := range v.Groups {
		if _, _, err := v.unmetered.Topics.CreateSubscription(ctx, topicName, groupName(g), limited, topics.Start{}); err != nil {
			return err
		}
	}
	var err error
	v.topic, err = v.unmetered.Catalog.Reload(ctx, topicName)
	return err
}

// createSubscribed creates a topic with one subscription, and returns the subscription.
func (v *simulation) createSubscribed(
	ctx context.Context, topic string, topicConfig topics.Config, subscription string, config topics.SubscriptionConfig,
) (*record.Subscription, error) {
	if _, _, err := v.unmetered.Topics.Create(ctx, topic, topicConfig); err != nil {
		return nil, err
	}
	sub, _, err := v.unmetered.Topics.CreateSubscription(ctx, topic, subscription, config, topics.Start{})
	return sub, err
}

func groupName(g int) string { return fmt.Sprintf("group-%d", g) }

// serveSequentially performs the run's produce calls one after another, as functions never coalesce requests. A head may
// roll before it has queue.RollRefs refs, so the run continues to the next roll, and every call bears its share of one.
func (v *simulation) serveSequentially(ctx context.Context) error {
	perRoll, _ := v.perRoll()
	commits := v.commits()
	for i := range commits + perRoll {
		rolls := v.produce.meter.Snapshot().Ops("trim")
		if err := v.step(ctx, i); err != nil {
			return err
		}
		if err := v.compactOnSchedule(ctx); err != nil {
			return fmt.Errorf("compact: %w", err)
		}
		if i+1 >= commits && (v.fixedCommits > 0 || v.produce.meter.Snapshot().Ops("trim") > rolls) {
			break
		}
	}
	return nil
}

// send performs produce call i.
func (v *simulation) send(ctx context.Context, i int) error {
	send := v.sendBatch
	if v.API == SQS {
		send = v.sendSQS
	} else if v.byReference() {
		send = v.sendReferences
	}
	if err := send(ctx, i); err != nil {
		return fmt.Errorf("produce: %w", err)
	}
	return nil
}

// step performs one produce call and the claims that it enables.
func (v *simulation) step(ctx context.Context, i int) error {
	if err := v.send(ctx, i); err != nil {
		return err
	}
	n := v.callMessages()
	late := v.delayedAmong((i+1)*n) - v.delayedAmong(i*n)
	v.messages += int64(n)
	for g := range v.ready {
		v.ready[g] += n - late
	}
	if late > 0 {
		v.later = append(v.later, delayed{v.now.Add(delayTime), late})
	}
	v.now = v.now.Add(v.gap())
	if v.pollsAfter(i) {
		return v.drain(ctx, 1)
	}
	return v.drain(ctx, v.claimMessages())
}

// pollsAfter reports whether workers with adaptive claims take all ready messages after produce call i.
func (w *Workload) pollsAfter(i int) bool {
	return w.batchesPerClaim > 0 && int(float64(i+1)/w.batchesPerClaim) > int(float64(i)/w.batchesPerClaim)
}

// gap is the time between two produce calls of a run, and realGap that of the workload.
func (w *Workload) gap() time.Duration { return min(w.realGap(), maxGap) }

func (w *Workload) realGap() time.Duration {
	return time.Duration(min(float64(w.callMessages())/w.Rate, maxKeep.Seconds()) * float64(time.Second))
}

// delayedAmong returns how many of the run's first n messages are delayed. They are spread evenly.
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
	if w.keys > 0 {
		k %= w.keys
	}
	return binary.BigEndian.AppendUint64(nil, uint64(k))
}

// idempotency returns the producer ID and sequence of call i.
func (w *Workload) idempotency(i int) produce.Idempotency {
	if w.Producers == 0 {
		return produce.Idempotency{}
	}
	return produce.Idempotency{ProducerID: fmt.Sprintf("producer-%08d", i%w.Producers), Sequence: uint64(i/w.Producers) + 1}
}

// sendBatch performs call i with an encoded batch. Calls without keys go to the segments round-robin.
func (v *simulation) sendBatch(ctx context.Context, i int) error {
	enc := batch.NewEncoder(batch.Options{})
	seg := v.topic.Open[i%len(v.topic.Open)]
	for k := i * v.callMessages(); k < (i+1)*v.callMessages(); k++ {
		rec := batch.Record{Slot: queue.Slot(seg.Range.Lo), Key: v.keyOf(k), Body: v.bodyOf(k), HasDelay: v.Delayed > 0, Delay: v.delayOf(k)}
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
	v.produce.countCall(callOverhead+len(data), callOverhead)
	result, err := v.produce.Produce.ProduceBatch(ctx, produce.BatchRequest{Topic: topicName, Data: data, Idempotency: v.idempotency(i)})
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
