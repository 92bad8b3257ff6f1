package compact_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const day = 24 * time.Hour

// countPayloads returns the number of payload records.
func (f *fixture) countPayloads() (n int) {
	for _, item := range f.Records.All() {
		if item.Record.Kind() == meta.KindPayload {
			n++
		}
	}
	return n
}

// Where store calls cost money, merged payload records that will soon expire are not deleted. They are deleted if calls
// are free, or if they would stay for long.
func TestPayloadsAreLeftToExpire(t *testing.T) {
	for name, tc := range map[string]struct {
		paid bool
		age  time.Duration
		left bool
	}{
		"a month, paid": {true, 30 * day, true}, "a week": {false, 7 * day, false},
		"a quarter, paid": {true, 90 * day, false}, "for ever, paid": {true, 0, false},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.paidCalls = tc.paid
			f.CreateTopic("one", topics.Config{MinSegments: 2, Retention: record.Retention{Age: tc.age}})
			f.fill("one", 200, 0)
			f.Advance(queue.CompactAge + time.Minute)
			want := f.read("one")
			before := f.countPayloads()
			f.scheduleMerge("one")
			merged := f.run()
			f.collectAll()
			after := f.countPayloads()
			if left := after == before; merged.Refs < 100 || left != tc.left || after > before-50 && !left {
				t.Errorf("%d payload records before and %d after; merged %+v", before, after, merged)
			}
			f.wantMessages("after the merge", f.read("one"), want)
			f.Audit()
			if tc.age == 0 {
				return
			}
			f.Advance(tc.age)
			f.Records.Sweep(f.Millis())
			if rest := f.countPayloads(); rest != 0 {
				t.Errorf("%d payload records never expire", rest)
			}
			f.Audit()
		})
	}
}

// This adds up the cost of store calls for single messages of 1 KB, from produce to deletion, on a topic that keeps
// them for a week. The cost is lower where payload records are left to expire, because neither they nor their
// bookkeeping need more calls.
func TestMessageLifetimeCost_Slow(t *testing.T) {
	const calls = 2048
	cost := func(paid bool) (all, compaction float64) {
		f := newFixture(t)
		f.paidCalls, f.targetBytes = paid, 1<<20
		use, compacted := meter.New(), meter.New()
		f.Restart(withMeter(use))
		compactor := f.compactor(compacted.Meta(f.Records), compacted.Blob(f.Objects))
		f.CreateTopic("one", topics.Config{Retention: record.Retention{Age: 7 * day}})
		f.Subscribe("one", "sub", topics.SubscriptionConfig{})
		for range calls {
			f.Send("one", produce.Message{Body: bytes.Repeat([]byte{'x'}, 1000)})
		}
		for range calls / 64 {
			f.Ack("one", "sub", testsys.Receipts(f.Claim("one", "sub", 64))...)
		}
		for range 24 * 8 { // an hour at a time
			f.Advance(time.Hour)
			f.Must(compactor.Run(t.Context()))
			f.Records.Sweep(f.Millis())
		}
		if payloads := f.countPayloads(); payloads+len(f.ObjectKeys()) != 0 {
			t.Errorf("%d payload records and %d objects are left", payloads, len(f.ObjectKeys()))
		}
		if got := compacted.Snapshot(); (got.Ops("delete payload") == 0) != paid {
			t.Errorf("paid %v: the compactor made\n%s", paid, got)
		}
		perMillion := func(m *meter.Meter) float64 { return m.Snapshot().Total().Cost(meter.USEast1()).Total / calls * 1e6 }
		return perMillion(use) + perMillion(compacted), perMillion(compacted)
	}
	deleted, compaction := cost(false)
	all, left := cost(true)
	t.Logf("a million messages cost $%.2f, of which compaction $%.2f; with deletes $%.2f and $%.2f", all, left, deleted, compaction)
	if all > 3.2 || left > compaction/2 {
		t.Error("want at most $3.20, and at most half the compaction cost with deletes")
	}
}

// storeLead is how far the clock by which the store deletes expired records may be ahead of the processes' clocks,
// which differ by at most queue.ClockSlack.
const storeLead = queue.GracePeriod - 2*queue.ClockSlack

// expiryModel runs processes with skewed clocks on a store that deletes records as early as it may. It tracks until
// when each message must be readable.
type expiryModel struct {
	*fixture
	rng   *rand.Rand
	procs []process
	ages  map[string]time.Duration
	sent  []*trackedMessage
	// merged counts the refs whose bytes a compactor has moved.
	merged int
}

type process struct {
	*testsys.Process
	compactor *compact.Service
}

// trackedMessage is a message in the model. until is 0 if it is kept forever.
type trackedMessage struct {
	topic, body    string
	visible, until queue.Millis
}

func (k *trackedMessage) keep(age time.Duration) {
	if at := k.visible.Add(age); age > 0 && (k.until == 0 || at < k.until) {
		k.until = at
	}
}

// stays reports whether the message is within its retention by every clock.
func (k *trackedMessage) stays(now queue.Millis) bool {
	return k.until == 0 || now.Add(queue.ClockSlack) < k.until
}

// The store deletes payload records at the earliest moment that it may, while messages and topic configs change at
// random. Each message is readable exactly once until its time is up, and no process finds a record missing.
func TestPayloadsNeverExpireEarly_Slow(t *testing.T) {
	merged := 0
	for run := range 15 {
		t.Run(fmt.Sprint("run ", run), func(t *testing.T) {
			a := newExpiryModel(t)
			for range 80 {
				a.step()
				a.Records.Sweep(a.Millis().Add(storeLead))
				if a.rng.IntN(3) == 0 {
					a.check()
				}
			}
			merged += a.merged
		})
	}
	if merged < 400 {
		t.Errorf("only %d refs were merged", merged)
	}
}

func newExpiryModel(t *testing.T) *expiryModel {
	a := &expiryModel{fixture: newFixture(t), rng: seed.Rand(t), ages: map[string]time.Duration{"a": 0, "dead": 0}}
	for i := range 3 {
		skew := time.Duration(i) * queue.ClockSlack / 2
		clock := func() time.Time { return a.Now().Add(skew) }
		logger := slog.New(failOnErrorLog{slog.DiscardHandler, t})
		lock := lease.New(a.Records, a.IDs, clock)
		log := segment.New(segment.Deps{Meta: a.Records, Blob: a.Objects, IDs: a.IDs, Clock: clock, CacheBytes: 1 << 20})
		a.procs = append(a.procs, process{
			a.NewProcess(func(d *system.Deps) { d.Clock, d.Logger = clock, logger }),
			compact.New(compact.Deps{
				Meta: a.Records, Blob: a.Objects, Lease: lock, Log: log, IDs: a.IDs, Clock: clock, Logger: logger,
				PaidCalls: i > 0, Tuning: compact.Tuning{TargetBytes: 200},
			}),
		})
	}
	a.CreateTopic("dead", topics.Config{})
	a.CreateTopic("a", topics.Config{Delays: record.DelaysAllowed, MaxDelay: 3 * day, MinSegments: 2})
	sub := topics.SubscriptionConfig{MaxDeliveries: 100, DeadLetterTopic: "dead"}
	_, _, err := a.Topics.CreateSubscription(t.Context(), "a", "sub", sub, topics.Start{})
	a.Must(err)
	return a
}

// failOnErrorLog fails the test for errors that are only logged, such as a missing payload record.
type failOnErrorLog struct {
	slog.Handler
	t *testing.T
}

func (l failOnErrorLog) Enabled(_ context.Context, level slog.Level) bool {
	return level >= slog.LevelError
}

func (l failOnErrorLog) Handle(_ context.Context, r slog.Record) error {
	l.t.Errorf("logged: %s", r.Message)
	return nil
}

func (a *expiryModel) randomProcess() process { return a.procs[a.rng.IntN(len(a.procs))] }

func (a *expiryModel) step() {
	a.T.Helper()
	switch n := a.rng.IntN(20); {
	case n < 7:
		for range 8 {
			a.send()
		}
	case n < 9:
		a.configure([]string{"a", "dead"}[a.rng.IntN(2)])
	case n < 13:
		a.consume()
	case n < 15:
		for _, topic := range []string{"a", "dead"} {
			a.scheduleMerge(topic)
		}
		p := a.randomProcess()
		report, err := p.compactor.Run(a.T.Context())
		a.Must(err)
		a.merged += report.Refs
		_, err = p.compactor.Sweep(a.T.Context())
		a.Must(err)
	case n < 17 && len(a.sent) > 0:
		// Advance to just before a message ages out.
		if k := a.sent[a.rng.IntN(len(a.sent))]; k.until > a.Millis() {
			a.Advance(max(0, k.until.Sub(a.Millis())-3*queue.ClockSlack))
			a.check()
		}
	default:
		a.Advance(time.Duration(a.rng.Int64N(int64([]time.Duration{time.Minute, 2 * time.Hour, day}[a.rng.IntN(3)]))))
	}
}

// configure changes a topic's retention age. The new age applies to all messages that are still kept, provided that the
// compactor runs as often as on AWS.
func (a *expiryModel) configure(topic string) {
	a.T.Helper()
	age := []time.Duration{0, time.Minute, time.Hour, day, 5 * day, 100 * day}[a.rng.IntN(6)]
	_, err := a.randomProcess().Topics.Update(a.T.Context(), topic, wire.TopicPatch{Retention: &wire.Retention{Age: new(age.Seconds())}})
	a.Must(err)
	a.ages[topic] = age
	now := a.Millis()
	for _, k := range a.sent {
		if k.topic != topic {
			continue
		}
		if k.stays(now) {
			k.until = 0
		}
		k.keep(age)
	}
	for range 6 {
		a.Advance(5 * time.Minute)
		report, err := a.randomProcess().compactor.Run(a.T.Context())
		a.Must(err)
		a.merged += report.Refs
	}
}

// add tracks a message that is in a topic from now on.
func (a *expiryModel) add(topic, body string, visible queue.Millis) {
	k := &trackedMessage{topic: topic, body: body, visible: visible}
	k.keep(a.ages[topic])
	a.sent = append(a.sent, k)
}

func (a *expiryModel) send() {
	a.T.Helper()
	p, req := a.randomProcess(), produce.Request{Topic: "a"}
	for i := range 1 + a.rng.IntN(4) {
		m := produce.Message{Key: fmt.Append(nil, a.rng.IntN(9)), Body: fmt.Appendf(nil, "%d/%d", len(a.sent), i)}
		if a.rng.IntN(6) == 0 {
			m.HasDelay, m.Delay = true, time.Duration(a.rng.Int64N(int64(3*day)))
		}
		req.Messages = append(req.Messages, m)
	}
	if a.rng.IntN(2) == 0 {
		req.Idempotency = produce.Idempotency{IdempotencyKey: fmt.Sprint(len(a.sent)), BodyHash: "h"}
	}
	result, err := p.Produce.Produce(a.T.Context(), req)
	a.Must(err)
	for _, run := range result.Runs {
		a.Must(run.Err)
		for i := run.First; i < run.First+run.Count; i++ {
			visible := run.Visible
			if run.Delayed != nil && run.Count == 1 && a.rng.IntN(3) == 0 {
				later := time.Duration(a.rng.Int64N(int64(3 * day)))
				edited, err := p.Delay.Edit(a.T.Context(), "a", *run.Delayed, delay.Edit{Delay: &later})
				a.Must(err)
				visible = edited.Visible
			}
			a.add("a", string(req.Messages[i].Body), visible)
		}
	}
}

// consume claims some messages, and acks, abandons or dead-letters them.
func (a *expiryModel) consume() {
	a.T.Helper()
	p := a.randomProcess()
	claimed, err := p.Consume.Claim(a.T.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1 + a.rng.IntN(60)})
	a.Must(err)
	got := make(map[queue.MessageID]readMessage)
	var receipts []queue.Receipt
	for _, d := range claimed.Deliveries {
		a.decode(d, got)
		receipts = append(receipts, queue.Receipt{Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: d.Offset + queue.Offset(d.Count)})
	}
	if len(receipts) == 0 {
		return
	}
	var errs []error
	switch a.rng.IntN(3) {
	case 0:
		errs, err = p.Consume.Ack(a.T.Context(), "a", "sub", receipts)
	case 1:
		errs, err = p.Consume.Release(a.T.Context(), "a", "sub", receipts, consume.ReleaseOptions{DeadLetter: true})
		now := a.Millis()
		for _, m := range got {
			from := a.sent[slices.IndexFunc(a.sent, func(k *trackedMessage) bool { return k.topic == "a" && k.body == m.body })]
			if from.stays(now) { // else it may have been dropped since the claim
				a.add("dead", m.body, now)
			}
		}
	}
	a.Must(err)
	for _, err := range errs {
		a.Must(err)
	}
}

// check reads all topics through one process, and compares them with the model.
func (a *expiryModel) check() {
	a.T.Helper()
	p := a.randomProcess()
	_, _, err := delaytest.PromoteAll(a.T.Context(), p.Delay)
	a.Must(err)
	have := make(map[string]int)
	for topic := range a.ages {
		for _, m := range a.readWith(p.Process, topic) {
			have[topic+" "+m.body]++
		}
	}
	now := a.Millis()
	for _, k := range a.sent {
		n := have[k.topic+" "+k.body]
		due := k.visible.Add(queue.ClockSlack) < now && k.stays(now)
		if due && n != 1 || n > 1 {
			a.T.Fatalf("%s of %s is there %d times at %v; it became visible at %v and is kept until %q", k.body, k.topic, n,
				now, k.visible, k.until)
		}
	}
}
