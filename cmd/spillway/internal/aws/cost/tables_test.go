package cost_test

import (
	"flag"
	"fmt"
	"math"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/cost"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/doctable"
)

var update = flag.Bool("update", false, "write the tables of the docs")

const secondsPerMonth = 730 * 3600

func usd(v float64) string {
	switch {
	case v >= 100:
		return fmt.Sprintf("%.0f", v)
	case v >= 0.1:
		return fmt.Sprintf("%.2f", v)
	case v >= 0.001:
		return fmt.Sprintf("%.3f", v)
	}
	return "0"
}

// TestTables compares the tables in docs/internals/performance.md with the model.
func TestTables(t *testing.T) {
	const page = "../../../../../docs/internals/performance.md"
	w := cost.Workload{Size: 1000, Segments: 1, Groups: 1, Producers: 1, Rate: 100, Keep: week, RecoveryDays: cost.DefaultRecoveryDays}
	byBatch := [][]string{{"messages a call"}, {"**Spillway**"}}
	for _, r := range cost.Rivals(workload(1, 1)) {
		byBatch = append(byBatch, []string{r.Name})
	}
	byTrigger := [][]string{
		{"messages a batch"}, {"store requests and invocations"}, {"the dispatcher's time, with a handler of 10 ms"}, {"of 100 ms"}, {"of 1 s"},
	}
	var hundred *cost.Bill
	for _, w.Batch = range []int{1, 10, 100, 1000} {
		b := bill(t, w)
		byBatch[0] = append(byBatch[0], fmt.Sprint(w.Batch))
		byBatch[1] = append(byBatch[1], usd(b.PerMillion))
		for i, r := range b.Rivals {
			byBatch[i+2] = append(byBatch[i+2], usd(r.PerMillion))
		}
		byTrigger[0], byTrigger[1] = append(byTrigger[0], fmt.Sprint(w.Batch)), append(byTrigger[1], usd(b.Triggered.Requests))
		for i, waits := range b.Triggered.Time {
			byTrigger[i+2] = append(byTrigger[i+2], usd(waits.PerMillion))
		}
		if most, ok := map[int]float64{1: 2.50, 100: 0.05}[w.Batch]; ok && b.Triggered.Requests > most {
			t.Errorf("a trigger costs $%.3f a million in batches of %d, more than $%.2f", b.Triggered.Requests, w.Batch, most)
		}
		if w.Batch == 100 {
			hundred = b
		}
	}
	doctable.Check(t, page, "cost by batch", doctable.Render(byBatch), *update)
	doctable.Check(t, page, "cost by trigger", doctable.Render(byTrigger), *update)

	idle, w := hundred.Idle, hundred.Workload
	byRate := [][]string{{"messages a second"}, {"**Spillway**, polled every 10 s"}, {"**Spillway**, with a long poll"}}
	for _, r := range hundred.Rivals {
		byRate = append(byRate, []string{r.Name})
	}
	for _, rate := range []float64{0, 1, 10, 100, 1000} {
		w.Rate = max(rate, 0.001)
		millions := w.Rate * secondsPerMonth / 1e6
		byRate[0] = append(byRate[0], fmt.Sprint(rate))
		fixed := idle.Total + hundred.InUse // an empty poll is a request, too
		if rate == 0 {
			fixed -= hundred.InUse / 2 // nobody produces
		}
		byRate[1] = append(byRate[1], usd(fixed+idle.Poller+hundred.PerMillion*millions))
		byRate[2] = append(byRate[2], usd(fixed+idle.Waiter+hundred.PerMillion*millions))
		for i, r := range cost.Rivals(w) {
			byRate[i+3] = append(byRate[i+3], usd(r.PerMillion*millions))
		}
	}
	doctable.Check(t, page, "cost by rate", doctable.Render(byRate), *update)
}

// TestTableWorkloads checks the table of other message sizes and call patterns.
func TestTableWorkloads(t *testing.T) {
	rows := [][]string{{"workload", "flags of `spillway cost`", "Spillway", "with `recoveryDays=1`", "SQS standard"}}
	for _, c := range []struct {
		name, flags string
		batch, size int
		change      func(*cost.Workload)
	}{
		{"1 KB, one a call, acks with claims", "--batch 1 --piggyback-acks", 1, 1000, func(w *cost.Workload) { w.PiggybackAcks = true }},
		{"1 KB, one a call, SQS clients", "--batch 1 --api sqs", 1, 1000, func(w *cost.Workload) { w.API, w.Keep = cost.SQS, cost.QueueKeep }},
		{"1 KB, 300 a call", "--batch 300", 300, 1000, nil},
		{"1 KB, 100 a call, 4 subscriptions", "--batch 100 --groups 4", 100, 1000, func(w *cost.Workload) { w.Groups = 4 }},
		{"2 KB, 1,000 a call", "--batch 1000 --size 2KB", 1000, 2000, nil},
		{"100 KB, 31 a call", "--batch 31 --size 100KB", 31, 100_000, nil},
		{"10 MB by reference", "--batch 1 --size 10MB", 1, 10_000_000, nil},
	} {
		w := workload(c.batch, c.size)
		if w.Producers = 1; c.change != nil {
			c.change(&w)
		}
		b := bill(t, w)
		oneDay := b.PerMillion - part(t, b, "deleted versions").Total*(1-1.0/cost.DefaultRecoveryDays)
		rows = append(rows, []string{c.name, "`" + c.flags + "`", usd(b.PerMillion), usd(oneDay), usd(b.Rivals[0].PerMillion)})
	}
	doctable.Check(t, "../../../../../docs/internals/performance.md", "cost by workload", doctable.Render(rows), *update)
}

// TestTablePartitions checks the table in docs/guides/scaling.md: the call rate that reaches DynamoDB's limit for one
// partition key.
func TestTablePartitions(t *testing.T) {
	w := cost.Workload{Batch: 1, Size: 300, Segments: 1, Groups: 1, Rate: 100, Keep: week}
	plain := cost.UnitsByPartition(t, w)
	w.Producers = 256
	guarded := cost.UnitsByPartition(t, w)
	w.Producers, w.Delayed = 0, 1
	delayed := cost.UnitsByPartition(t, w)
	changed, cancelled := cost.UnitsOfDelayed(t, false), cost.UnitsOfDelayed(t, true)
	// about rounds down to two digits.
	about := func(n float64) string {
		digits := math.Pow10(int(math.Log10(n)) - 1)
		return fmt.Sprint(int(math.Floor(n/digits) * digits))
	}
	const writeUnits, readUnits = 1000, 3000 // a second, for one partition key
	calls := func(units float64) string { return about(writeUnits/units) + " a second" }
	// Each process reads all segments of the topics that it uses: the open ones, and the newest that are sealed.
	const open, sealed, every = 256, 100, 2
	segment, err := dynamometa.SizeOf(&meta.Item{Record: &record.Segment{
		Topic: "0123456789abcdef", ID: "0123456789abcdef", Range: queue.Ring(), Created: 1 << 40, Epoch: 100, Predecessors: []queue.SegmentID{"0123456789abcdef"},
	}, Version: 1})
	if err != nil {
		t.Fatal(err)
	}
	readers := readUnits * every / math.Ceil(float64((open+sealed)*segment)/(4<<10))
	doctable.Check(t, "../../../../../docs/guides/scaling.md", "partitions", doctable.Render([][]string{
		{"what shares a partition key", "limit", "beyond that"},
		{"produce calls to a segment", calls(plain["s"]), "the segment is split"},
		{"the same, by more than 100 idempotent producers", calls(max(guarded["s"], guarded["q"])), "the segment is split"},
		{"claims of a subscription from a segment, each with its acknowledgement", calls(plain["c"]), "the segment is split. One that is sealed already cannot be, and claims are `throttled`: claim more messages at once"},
		{"delayed produce calls to a shard of the topic's index", calls(delayed["d"]), "the index gets more shards, up to 16"},
		{"edits and cancellations of delayed messages, in the whole table", calls(max(changed["w"], cancelled["w"])), "they are `throttled`"},
		{"produce calls, in the whole table", calls(max(plain["w"], delayed["w"])), "compaction falls behind, which costs storage"},
		{fmt.Sprintf("processes or functions that use a topic of %d segments", open), about(readers) + " at once", "calls are `throttled`: use several topics, or larger calls and fewer segments"},
	}), *update)
}
