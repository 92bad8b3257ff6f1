package compact_test

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/delay"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/compact"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// storeLead is how far the clock of the store that removes expired records may be ahead of all others, which differ by
// queue.ClockSlack at most.
const storeLead = queue.GracePeriod - 2*queue.ClockSlack

// aging is processes whose clocks differ, on stores that remove a record as soon as they may. It knows until when each message
// must be readable.
type aging struct {
	*rig
	rng   *rand.Rand
	procs []process
	ages  map[string]time.Duration
	sent  []*kept
	// merged counts the refs whose bytes a compactor has moved.
	merged int
}

type process struct {
	*system.System
	compactor *compact.Service
}

// kept is a message; until is 0 if it is kept for ever.
type kept struct {
	topic, body    string
	visible, until queue.Millis
}

func (k *kept) keep(age time.Duration) {
	if at := k.visible.Add(age); age > 0 && (k.until == 0 || at < k.until) {
		k.until = at
	}
}

// stays reports whether no clock can take the message for too old.
func (k *kept) stays(now queue.Millis) bool {
	return k.until == 0 || now.Add(queue.ClockSlack) < k.until
}

// TestNoneExpiresEarly lets payload records expire at the first moment at which a store may remove them, whatever is done to
// their messages and the topics' configs: until its time each message is read, once, and no process finds a record missing.
func TestNoneExpiresEarly(t *testing.T) {
	merged := 0
	for seed := range uint64(15) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			a := newAging(t, seed)
			for range 80 {
				a.step()
				a.meta.Sweep(queue.MillisOf(a.clock()).Add(storeLead))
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

func newAging(t *testing.T, seed uint64) *aging {
	a := &aging{rig: newRig(t), rng: rand.New(rand.NewPCG(seed, 13)), ages: map[string]time.Duration{"a": 0, "dead": 0}}
	for i := range 3 {
		skew := time.Duration(i) * queue.ClockSlack / 2
		clock := func() time.Time { return a.clock().Add(skew) }
		logger := slog.New(loud{slog.DiscardHandler, t})
		lock := lease.New(a.meta, a.ids, clock)
		log := segment.New(segment.Deps{Meta: a.meta, Blob: a.blob, IDs: a.ids, Clock: clock, CacheBytes: 1 << 20})
		a.procs = append(a.procs, process{
			system.New(system.Deps{Meta: a.meta, Blob: a.blob, Presigner: signer{}, IDs: a.ids, Clock: clock, Logger: logger, PayloadTTL: true}),
			compact.New(compact.Deps{
				Meta: a.meta, Blob: a.blob, Lease: lock, Log: log, IDs: a.ids, Clock: clock, Logger: logger,
				PaidRequests: i > 0, Tuning: compact.Tuning{TargetBytes: 200},
			}),
		})
	}
	a.create("dead", topics.Config{})
	a.create("a", topics.Config{Delays: record.DelaysAllowed, MaxDelay: 3 * day, MinSegments: 2})
	sub := topics.SubscriptionConfig{MaxDeliveries: 100, DeadLetterTopic: "dead"}
	_, _, err := a.sys.Topics.CreateSubscription(t.Context(), "a", "sub", sub, topics.Start{})
	a.must(err)
	return a
}

// loud fails the test for errors that are only logged: a payload record that is missing, for one.
type loud struct {
	slog.Handler
	t *testing.T
}

func (l loud) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelError }

func (l loud) Handle(_ context.Context, r slog.Record) error {
	l.t.Errorf("logged: %s", r.Message)
	return nil
}

func (a *aging) must(err error) {
	a.t.Helper()
	if err != nil {
		a.t.Fatal(err)
	}
}

func (a *aging) any() process { return a.procs[a.rng.IntN(len(a.procs))] }

func (a *aging) step() {
	a.t.Helper()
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
			a.note(topic)
		}
		p := a.any()
		did, err := p.compactor.Run(a.t.Context())
		a.must(err)
		a.merged += did.Refs
		_, err = p.compactor.Sweep(a.t.Context())
		a.must(err)
	case n < 17 && len(a.sent) > 0:
		// The last moments of a message.
		if k := a.sent[a.rng.IntN(len(a.sent))]; k.until > queue.MillisOf(a.clock()) {
			a.pass(max(0, k.until.Sub(queue.MillisOf(a.clock()))-3*queue.ClockSlack))
			a.check()
		}
	default:
		a.pass(time.Duration(a.rng.Int64N(int64([]time.Duration{time.Minute, 2 * time.Hour, day}[a.rng.IntN(3)]))))
	}
}

// configure changes how long a topic keeps messages. The new time holds for all messages that are still kept, if a compactor
// runs as often as on AWS.
func (a *aging) configure(topic string) {
	a.t.Helper()
	age := []time.Duration{0, time.Minute, time.Hour, day, 5 * day, 100 * day}[a.rng.IntN(6)]
	_, err := a.any().Topics.Update(a.t.Context(), topic, wire.TopicPatch{Retention: &wire.Retention{Age: new(age.Seconds())}})
	a.must(err)
	a.ages[topic] = age
	now := queue.MillisOf(a.clock())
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
		a.pass(5 * time.Minute)
		did, err := a.any().compactor.Run(a.t.Context())
		a.must(err)
		a.merged += did.Refs
	}
}

// add notes a message that is in a topic from now on.
func (a *aging) add(topic, body string, visible queue.Millis) {
	k := &kept{topic: topic, body: body, visible: visible}
	k.keep(a.ages[topic])
	a.sent = append(a.sent, k)
}

func (a *aging) send() {
	a.t.Helper()
	p, req := a.any(), produce.Request{Topic: "a"}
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
	answer, err := p.Produce.Produce(a.t.Context(), req)
	a.must(err)
	for _, run := range answer.Runs {
		a.must(run.Err)
		for i := run.First; i < run.First+run.Count; i++ {
			visible := run.Visible
			if run.Delayed != nil && run.Count == 1 && a.rng.IntN(3) == 0 {
				later := time.Duration(a.rng.Int64N(int64(3 * day)))
				edited, err := p.Delay.Edit(a.t.Context(), "a", *run.Delayed, delay.Edit{Delay: &later})
				a.must(err)
				visible = edited.Visible
			}
			a.add("a", string(req.Messages[i].Body), visible)
		}
	}
}

// consume claims some messages, and acknowledges them, forgets them or moves them to the dead-letter topic.
func (a *aging) consume() {
	a.t.Helper()
	p := a.any()
	claimed, err := p.Consume.Claim(a.t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1 + a.rng.IntN(60)})
	a.must(err)
	got := make(map[queue.MessageID]seen)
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
		errs, err = p.Consume.Ack(a.t.Context(), "a", "sub", receipts)
	case 1:
		errs, err = p.Consume.Release(a.t.Context(), "a", "sub", receipts, consume.ReleaseOptions{DeadLetter: true})
		now := queue.MillisOf(a.clock())
		for _, m := range got {
			from := a.sent[slices.IndexFunc(a.sent, func(k *kept) bool { return k.topic == "a" && k.body == m.body })]
			if from.stays(now) { // else it may have been dropped since the claim
				a.add("dead", m.body, now)
			}
		}
	}
	a.must(err)
	for _, err := range errs {
		a.must(err)
	}
}

// check reads everything by one process.
func (a *aging) check() {
	a.t.Helper()
	p := a.any()
	_, _, err := p.Delay.PromoteAll(a.t.Context())
	a.must(err)
	have := make(map[string]int)
	for topic := range a.ages {
		for _, m := range a.readBy(p.System, topic) {
			have[topic+" "+m.body]++
		}
	}
	now := queue.MillisOf(a.clock())
	for _, k := range a.sent {
		n := have[k.topic+" "+k.body]
		due := k.visible.Add(queue.ClockSlack) < now && k.stays(now)
		if due && n != 1 || n > 1 {
			a.t.Fatalf("%s of %s is there %d times at %v; it became visible at %v and is kept until %q", k.body, k.topic, n, now, k.visible, k.until)
		}
	}
}
