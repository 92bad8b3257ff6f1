package cost_test

import (
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/cost"
	"github.com/spillway-mq/spillway/internal/aws/preset"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

const week = 7 * 24 * time.Hour

func workload(batch, size int) cost.Workload {
	return cost.Workload{Batch: batch, Size: size, Segments: 1, Groups: 1, Rate: 100, Keep: week, RecoveryDays: preset.MaxRecoveryDays}
}

// merged returns a workload that is kept so long that the compactor merges its batches and deletes its payload records.
func merged(batch, size int) cost.Workload {
	w := workload(batch, size)
	w.Keep = 10 * week
	return w
}

func near(t *testing.T, what string, got, want float64) {
	t.Helper()
	if math.Abs(got-want) > 1e-9*math.Max(1, math.Abs(want)) {
		t.Errorf("%s: %.12g, want %.12g", what, got, want)
	}
}

// estimator is shared, so that the tests run each workload only once.
var estimator cost.Estimator

func bill(t *testing.T, w cost.Workload) *cost.Bill {
	t.Helper()
	if err := w.Check(); err != nil {
		t.Fatal(err)
	}
	b, err := estimator.Of(t.Context(), w)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func part(t *testing.T, b *cost.Bill, name string) cost.Part {
	t.Helper()
	for _, p := range b.Parts {
		if p.Name == name {
			return p
		}
	}
	t.Fatalf("no part %q", name)
	return cost.Part{}
}

// The workload is one 1,000-byte message per call, without a producer ID, consumed once.
func TestBillMatchesHandCalculation(t *testing.T) {
	b := bill(t, merged(1, 1000))
	// 1,500 refs fill a group of the compactor, and a head rolls at 13 refs.
	const pages, calls = 116, 116 * 13
	u := b.Usage
	for what, pair := range map[string][2]int64{
		"messages":      {u.Messages, calls},
		"produce calls": {u.Produce.Calls, calls},     // POST messages
		"consume calls": {u.Consume.Calls, 2 * calls}, // POST claims, POST ack
		"API units":     {u.Produce.APIUnits + u.Consume.APIUnits, 3 * calls},
		// A batch of one message of 1,000 bytes and its key are 1,113 bytes: 2 units.
		"payload units":        {u.Produce.Meter.Row("put payload").WriteUnits, 2 * calls},
		"payload read units":   {u.Consume.Meter.Row("get payload").ReadUnits, calls},
		"payload delete units": {u.Compact.Meter.Row("delete payload").WriteUnits, 2 * calls},
		"appends":              {u.Produce.Meter.Row("append").Ops, calls},
		"takes":                {u.Consume.Meter.Row("take").WriteUnits, calls},
		"settles":              {u.Consume.Meter.Row("settle").WriteUnits, calls},
		"rolls":                {u.Produce.Meter.Row("transact").Calls, pages},
		// A page, and the head that it leaves, are within 1 KB: 1 unit, twice in a transaction.
		"page units": {u.Produce.Meter.Row("put page").WriteUnits, pages * 2},
		"trim units": {u.Produce.Meter.Row("trim").WriteUnits, pages * 2},
		"trim reads": {u.Produce.Extra.Reads, pages},
		// An ack leaves two stale entries and the driver clears them past 16: every 7 acks.
		"clears": {u.Consume.Extra.Writes, calls / 7},
		"puts":   {u.Compact.Meter.Total().Puts, 1},
	} {
		if pair[0] != pair[1] {
			t.Errorf("%s: %d, want %d\n%s", what, pair[0], pair[1], u.Produce.Meter)
		}
	}
	near(t, "API", part(t, b, "API Gateway requests").Total, 3*1.00)
	near(t, "Lambda calls", part(t, b, "Lambda calls").Total, 3*0.20)
	near(t, "consume writes", part(t, b, "DynamoDB writes").Consume, (2+float64(calls/7)/calls)*0.625)
	near(t, "the merged object, and the lists of the gate's tokens and of what retention dropped", part(t, b, "S3 puts").Total, 3*5.00/calls)
	near(t, "floor", b.Floor, 5.00+0.625)
	near(t, "a GB of messages of 1,000 bytes is a million of them", b.PerGB, b.PerMillion)
}

// A batch of ten 1,000-byte messages goes to S3: one put and two gets, one of them by the compactor. The compactor also
// reads from each merged object which objects it replaced.
func TestObjectRequestsMatchHandCalculation(t *testing.T) {
	b := bill(t, merged(10, 1000))
	u := b.Usage
	calls := u.Produce.Calls
	if got := u.Produce.Meter.Total().Puts; got != calls {
		t.Errorf("%d puts of %d calls", got, calls)
	}
	if u.Messages != 10*calls || u.Consume.Meter.Total().Gets != calls || u.Compact.Meter.Total().Gets != calls+u.Compact.Meter.Total().Puts {
		t.Errorf("%d messages of %d calls:\n%s\n%s", u.Messages, calls, u.Consume.Meter, u.Compact.Meter)
	}
	near(t, "puts of produce", part(t, b, "S3 puts").Produce, 5.00/10)
	near(t, "gets of consume", part(t, b, "S3 gets").Consume, 0.40/10)
	near(t, "API", part(t, b, "API Gateway requests").Total, 3*1.00/10)
	near(t, "floor", b.Floor, 5.625/10)
}

// The bill for the stores equals what the meters priced plus the drivers' extra requests. Only the fixed cost of a
// retention pass may be shared with other messages.
func TestBillMatchesMeters(t *testing.T) {
	for _, w := range []cost.Workload{
		workload(1, 100), workload(7, 333),
		{Batch: 15, Size: 4000, Segments: 3, Keyed: true, Groups: 2, Claim: 9, Producers: 4, Delayed: 0.3, Rate: 2, Keep: week},
		{Batch: 20, Size: 50_000, Segments: 1, Groups: 1, Rate: 1000},
	} {
		b := bill(t, w)
		metered := func(usages ...cost.FunctionUsage) (dollars float64) {
			for _, f := range usages {
				dollars += f.Meter.Cost(meter.USEast1()).Total
				dollars += float64(f.Extra.WriteUnits)*0.625/1e6 + float64(f.Extra.ReadUnits)*0.125/1e6 + float64(f.Extra.Puts)*5/1e6
			}
			return dollars / float64(b.Usage.Messages) * 1e6
		}
		var serving, compactor, all float64
		for _, p := range b.Parts {
			all += p.Total
			if strings.HasPrefix(p.Name, "DynamoDB") || strings.HasPrefix(p.Name, "S3") {
				serving, compactor = serving+p.Produce+p.Consume, compactor+p.Compact
			}
		}
		near(t, fmt.Sprintf("%+v", w), serving, metered(b.Usage.Produce, b.Usage.Consume))
		most := metered(b.Usage.Compact, b.Usage.Retention)
		if least := most - metered(b.Usage.SingleCallCompact, b.Usage.SingleCallRetention); compactor < least-1e-9 || compactor > most+1e-9 {
			t.Errorf("%+v: the compactor's requests are billed at %g, want %g to %g", w, compactor, least, most)
		}
		near(t, "the sum", all, b.PerMillion)
		if n := b.Usage.Messages; n == 0 || b.Usage.Consume.Meter.Ops("settle") == 0 {
			t.Errorf("%+v: nothing was consumed:\n%s", w, b.Usage.Consume.Meter)
		}
	}
}

// A server that receives the same calls over HTTP makes the same store calls. It only rolls later, as its store is free.
func TestRunMatchesRealServer(t *testing.T) {
	const size, of, calls = 1000, 10, 64
	s, err := local.Start(t.Context(), local.Options{Dir: t.TempDir(), Listen: "127.0.0.1:0"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close(t.Context()) })
	c, err := client.New(s.URL(), client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	// The leader's checks of the topic would count as well. After its first run, the next is a minute away.
	wait.For(t, "the leader's first scan", func() bool { return s.Meter().Ops("put progress") > 0 })
	if _, err := c.CreateTopic(t.Context(), "t", client.TopicConfig{}); err != nil {
		t.Fatal(err)
	}
	if _, err := c.CreateSubscription(t.Context(), "t", "s", client.SubscriptionConfig{}); err != nil {
		t.Fatal(err)
	}
	before := s.Meter()
	for i := range calls {
		enc := batch.NewEncoder(batch.Options{})
		for range of {
			if err := enc.Add(&batch.Record{Body: make([]byte, size)}); err != nil {
				t.Fatal(err)
			}
		}
		data, err := enc.Finish(nil, [batch.NonceSize]byte{byte(i + 1)})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := c.ProduceBatch(t.Context(), "t", data, client.Guard{}); err != nil {
			t.Fatal(err)
		}
		got, err := c.Claim(t.Context(), "t", "s", client.ClaimOptions{MaxMessages: of})
		if err != nil || len(got) != of {
			t.Fatal(len(got), err)
		}
		receipts := make([]client.Receipt, len(got))
		for j := range got {
			receipts[j] = got[j].Receipt
		}
		if _, err := c.Ack(t.Context(), "t", "s", receipts); err != nil {
			t.Fatal(err)
		}
	}
	server := s.Meter().Sub(before)
	u := bill(t, workload(of, size)).Usage
	for op, f := range map[string]cost.FunctionUsage{
		"append": u.Produce, "create object": u.Produce, "put payload": u.Produce,
		"take": u.Consume, "settle": u.Consume, "get head": u.Consume,
	} {
		got, want := float64(f.Meter.Ops(op))/float64(u.Produce.Calls), float64(server.Ops(op))/calls
		near(t, op+" a call", got, want)
	}
}

func TestRivalsMatchHandCalculation(t *testing.T) {
	const gb = 1e9 / float64(1<<30) // a million messages of 1,000 bytes, in the gigabytes of AWS
	const sixDays = 0.10 * 6 * 24 / 730
	perMonth := 100.0 * 730 * 3600 / 1e6 // millions of messages at 100 a second
	for _, c := range []struct {
		name        string
		batch, size int
		want        float64
	}{
		{"SQS standard", 1, 1000, 3 * 0.40},
		{"SQS FIFO", 1, 1000, 3 * 0.50},
		{"SQS standard", 1000, 1000, 3 * 0.40 / 10},
		{"SQS standard", 10, 10_000, (2*2 + 1) * 0.40 / 10},   // 100,000 bytes are 2 chunks of 64 KB
		{"SQS standard", 10, 100_000, (2*16 + 1) * 0.40 / 10}, // 1,000,000 are 16
		{"SQS standard", 10, 1_000_000, (2*16 + 1) * 0.40},    // 10 would be over 1 MiB
		{"SQS standard", 1, 10_000_000, 3*0.40 + 5 + 0.40},    // through S3
		{"SNS with SQS", 1, 1000, 0.50 + 2*0.40},
		{"SNS with SQS", 10, 100_000, 4*0.50/2 + (16+1)*0.40/10}, // a publish takes two: 4 chunks
		{"SNS with SQS", 1, 300_000, 0.50 + 2*0.40 + 5 + 0.40},   // through S3
		{"Kinesis on demand", 1, 1000, 1.024*gb*(0.08+0.04+sixDays) + 0.04*730/perMonth},
		{"Kinesis on demand", 10, 1000, 1.024*gb*(0.08+0.04+sixDays) + 0.04*730/perMonth}, // 10,000 bytes are 10 KB of 1,024
		{"Kinesis provisioned", 1, 1000, 0.014 + 0.035*730/perMonth},
		{"Kinesis provisioned", 100, 1000, 4*0.014/100 + 0.035*730/perMonth}, // 100,000 bytes are 4 units of 25 KB
		{"Kinesis provisioned", 1, 100_000, 4*0.014 + 10*0.035*730/perMonth}, // 10 MB a second in are 10 shards
		{"MSK serverless", 1, 1000, gb*(0.10+0.05+0.10*168/730) + (0.75+0.0015)*730/perMonth},
		{"MSK, 2 x kafka.t3.small", 1, 100, 2 * (0.0456*730 + 0.10*10) / perMonth}, // 6 GB in a week: the least is 10
	} {
		for _, r := range cost.Rivals(workload(c.batch, c.size)) {
			if r.Name == c.name {
				near(t, fmt.Sprintf("%s, %d of %d", c.name, c.batch, c.size), r.PerMillion, c.want)
			}
		}
	}
	for _, r := range cost.Rivals(workload(1, 100_000)) {
		if got := r.Name == "MSK, 2 x kafka.t3.small"; got != r.Beyond {
			t.Errorf("10 MB a second: %+v", r)
		}
	}
	for topics, want := range map[int]int{300: 0, 301: 1, 2400: 1, 2401: 2} {
		w := workload(1, 100)
		w.Topics, w.Rate = topics, 0.001
		if beyond := slices.DeleteFunc(cost.Rivals(w), func(r cost.Rival) bool { return !r.Beyond }); len(beyond) != want {
			t.Errorf("%d topics exceed the limits of %+v, want %d kinds of MSK", topics, beyond, want)
		}
	}
}

func TestSQSChargesForMessagesThatNobodyReads(t *testing.T) {
	w := workload(10, 1000)
	w.Groups = 0
	near(t, "one send for ten messages", cost.Rivals(w)[0].PerMillion, 0.40/10)
}

func TestSQSWorkersReceiveWhatHasArrived(t *testing.T) {
	for name, c := range map[string]struct {
		rate, perReceive float64
		workers, claim   int
	}{
		"a quiet queue":         {rate: 1, workers: 1, perReceive: 1},
		"the messages of 60 ms": {rate: 100, workers: 1, perReceive: 6},
		"shared among workers":  {rate: 100, workers: 4, perReceive: 1.5},
		"at most ten":           {rate: 1000, workers: 1, perReceive: 10},
		"a fixed size":          {rate: 100, workers: 1, claim: 1, perReceive: 1},
	} {
		w := lean(1, 1000)
		w.Rate, w.Workers, w.Claim = c.rate, c.workers, c.claim
		near(t, name, cost.Rivals(w)[0].PerMillion, 0.40+0.80/c.perReceive)
	}
}

func TestBillIsDeterministic(t *testing.T) {
	w := cost.Workload{Batch: 12, Size: 5000, Segments: 2, Keyed: true, Groups: 2, Producers: 5, Delayed: 0.5, Rate: 1}
	var first string
	for range 2 {
		b, err := new(cost.Estimator).Of(t.Context(), w)
		if err != nil {
			t.Fatal(err)
		}
		data, err := json.Marshal(b)
		if err != nil {
			t.Fatal(err)
		}
		if first == "" {
			first = string(data)
		} else if string(data) != first {
			t.Fatalf("bills of the same workload differ:\n%s\n%s", first, data)
		}
	}
}

func TestCheck(t *testing.T) {
	good := workload(10, 1000)
	for name, change := range map[string]func(*cost.Workload){
		"--batch: must be 1 to 10000, not 0":                                func(w *cost.Workload) { w.Batch = 0 },
		"--batch: must be 1 to 10000, not 10001":                            func(w *cost.Workload) { w.Batch = queue.MaxBatchRecords + 1 },
		"--size: must be 1 to 5368709120, not -1":                           func(w *cost.Workload) { w.Size = -1 },
		"--segments: must be 1 to 64, not 65":                               func(w *cost.Workload) { w.Segments = 65 },
		"--groups: must be 0 to 32, not 33":                                 func(w *cost.Workload) { w.Groups = 33 },
		"--workers: must be 0 to 1000, not -1":                              func(w *cost.Workload) { w.Workers = -1 },
		"--claim: must be 0 to 10000, not -5":                               func(w *cost.Workload) { w.Claim = -5 },
		"--producers: must be 0 to 256, not 1000000":                        func(w *cost.Workload) { w.Producers = 1_000_000 },
		"--delayed: must be 0 to 1, not NaN":                                func(w *cost.Workload) { w.Delayed = math.NaN() },
		"--delayed: must be 0 to 1, not 1.5":                                func(w *cost.Workload) { w.Delayed = 1.5 },
		"--rate: must be 0.00001 to 10000000 messages a second, not +Inf":   func(w *cost.Workload) { w.Rate = math.Inf(1) },
		"--topics: must be 1 to 1000000, not -1":                            func(w *cost.Workload) { w.Topics = -1 },
		"--rate: must be 0.00001 to 10000000 messages a second, not 0":      func(w *cost.Workload) { w.Rate = 0 },
		"--recovery-days: must be 0 to 35, not 36":                          func(w *cost.Workload) { w.RecoveryDays = 36 },
		`--api: must be native or sqs, not "kafka"`:                         func(w *cost.Workload) { w.API = "kafka" },
		"--size: must be at most 1048576 bytes with --api sqs, not 2000000": func(w *cost.Workload) { w.API, w.Size = cost.SQS, 2_000_000 },
		"--keep: must be 0 to 10 years, not -1ns":                           func(w *cost.Workload) { w.Keep = -1 },
		"--keep-consumed: must be a minute to 10 years, not 1ms":            func(w *cost.Workload) { w.Consumed = time.Millisecond },
		"--keep-consumed: needs a subscription, but --groups is 0":          func(w *cost.Workload) { w.Consumed, w.Groups = time.Hour, 0 },
		"--keep-consumed: must be shorter than --keep (7d), not 7d":         func(w *cost.Workload) { w.Consumed = week },
		"--replays: must be 0 to 1000, not -1":                              func(w *cost.Workload) { w.Replays = -1 },
		"--replays: messages must be kept for at least 6 hours, not 1h":     func(w *cost.Workload) { w.Replays, w.Consumed = 1, time.Hour },
		"--batch, --claim, --groups, --segments: too large to simulate together; lower --batch or raise --claim": func(w *cost.Workload) {
			w.Batch, w.Size, w.Claim, w.Groups, w.Segments = queue.MaxBatchRecords, 1, 1, 32, 64
		},
	} {
		w := good
		change(&w)
		if err := w.Check(); err == nil || err.Error() != name {
			t.Errorf("%v, want %s", err, name)
		}
	}
	if err := good.Check(); err != nil {
		t.Error(err)
	}
}

// Workloads at the limits must terminate and produce valid numbers.
func TestExtremeWorkloadsTerminate(t *testing.T) {
	for _, w := range []cost.Workload{
		{Batch: 1, Size: 1, Segments: 1, Rate: 0.001},
		{Batch: 1, Size: 1 << 20, Segments: 1, Groups: 1, Rate: 1e7},
		{Batch: 10_000, Size: 1, Segments: 4, Keyed: true, Groups: 0, Rate: 1e7},
		{Batch: 200, Size: 5 << 30, Segments: 2, Keyed: true, Groups: 2, Delayed: 0.5, PiggybackAcks: true, Rate: 0.001, Keep: time.Minute},
		{Batch: 1000, Size: 1, Segments: 1, Groups: 1, Delayed: 0.5, API: cost.SQS, Rate: 0.001, Keep: cost.QueueKeep},
		{Batch: 10, Size: 50_000, Segments: 1, Groups: 1, Replays: 1000, Rate: 0.001, Consumed: 520 * week},
		{Batch: 20, Size: 9000, Segments: 1, Groups: 1, Claim: 1, Delayed: 1, Rate: 1},
	} {
		b := bill(t, w)
		if !(b.PerMillion > 0) || math.IsInf(b.PerMillion, 0) || !(b.PerGB > 0) {
			t.Errorf("%+v: %v a million, %v a GB", w, b.PerMillion, b.PerGB)
		}
		if _, err := json.Marshal(b); err != nil {
			t.Errorf("%+v: %v", w, err)
		}
	}
}

// Compaction, including deleting what it replaces, costs less than 15% of producing.
func TestCompactionShare(t *testing.T) {
	u := bill(t, merged(100, 1000)).Usage
	dollars := func(f *cost.FunctionUsage) float64 {
		return f.Meter.Cost(meter.USEast1()).Total + float64(f.Extra.WriteUnits)*0.625/1e6 + float64(f.Extra.ReadUnits)*0.125/1e6
	}
	share := dollars(&u.Compact) / dollars(&u.Produce)
	t.Logf("compaction costs %.1f%% of producing", 100*share)
	if share >= 0.15 || share < 0.05 {
		t.Errorf("compaction costs %.1f%% of producing:\n%s", 100*share, u.Compact.Meter)
	}
}
