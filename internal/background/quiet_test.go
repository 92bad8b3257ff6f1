package background_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background"
	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func queueName(i int) string { return fmt.Sprint("queue-", i) }

// createQueues creates n topics with the retention and the one subscription of an SQS queue.
func (p *process) createQueues(t *testing.T, n int) {
	t.Helper()
	for i := range n {
		p.createTopic(t, queueName(i), topics.Config{Retention: topics.Retention{Age: 96 * time.Hour, Consumed: time.Hour}})
		if _, _, err := p.Topics.CreateSubscription(t.Context(), queueName(i), "sub", topics.SubscriptionConfig{}, topics.Start{}); err != nil {
			t.Fatal(err)
		}
	}
}

func (p *process) send(t *testing.T, topic string) {
	t.Helper()
	if _, err := p.Produce.Produce(t.Context(), produce.Request{Topic: topic, Messages: []produce.Message{{Body: []byte("x")}}}); err != nil {
		t.Fatal(err)
	}
}

func (p *process) consumeOne(t *testing.T, topic string) {
	t.Helper()
	got, err := p.Consume.Claim(t.Context(), consume.ClaimRequest{Topic: topic, Subscription: "sub"})
	if err != nil || len(got.Deliveries) != 1 {
		t.Fatalf("claim: %+v, %v", got, err)
	}
	d := got.Deliveries[0]
	receipt := queue.Receipt{Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: d.Offset + 1}
	if errs, err := p.Consume.Ack(t.Context(), topic, "sub", []queue.Receipt{receipt}); err != nil || errs[0] != nil {
		t.Fatal(errs, err)
	}
}

func (p *process) callsOf(work func()) meter.Snapshot {
	before := p.meter.Snapshot()
	work()
	return p.meter.Snapshot().Sub(before)
}

func writesIn(calls meter.Snapshot) (n int64) {
	for _, row := range calls.Rows {
		if row.WriteUnits > 0 || row.Op == "transact" {
			n += row.Calls
		}
	}
	return n
}

// The hour includes the first round of repacking. A tenth of the queues have had a message, and half of those keep it.
func TestStoreCallsOfTenThousandQuietQueues_Slow(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		fleet := startFleet(t, 1, true)
		defer stopAll(fleet)
		p := fleet[0]
		p.createQueues(t, 10_000)
		for i := range 1000 {
			p.send(t, queueName(i))
			if i%2 == 0 {
				p.consumeOne(t, queueName(i))
			}
		}
		calls := p.callsOf(func() { time.Sleep(time.Hour) })
		all, writes := float64(calls.Calls())/3600, float64(writesIn(calls))/3600
		t.Logf("%.1f calls and %.2f writes a second:\n%v", all, writes, calls)
		// The leader checks each of the 500 queues with a message about 13 times, and renews its entry 6 times.
		if all > 23 || writes > 1.7 {
			t.Error("want at most 23 calls and 1.7 writes a second")
		}
		for op, want := range map[string]int64{"put retention work": 1000, "query segment": 1000, "query retention work": 0} {
			if got := calls.Ops(op); got != want {
				t.Errorf("%s: %d ops, want %d: one pass scheduled, one round of repacking and no pass for each message", op, got, want)
			}
		}

		time.Sleep(time.Hour) // the consumed messages are dropped
		calls = p.callsOf(func() { time.Sleep(time.Hour) })
		if all, renewals := calls.Calls()/3600, calls.Ops("put activity")/500; all > 10 || renewals != 6 {
			t.Errorf("want at most 10 calls a second in the third hour, and 6 renewals of each entry:\n%v", calls)
		}
	})
}

// Each of 100 queues has a message that nobody receives.
func TestCompactorStoreCallsForQuietQueues(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		fleet := startFleet(t, 1, true)
		stopAll(fleet)
		p, ctx := fleet[0], t.Context()
		p.createQueues(t, 100)
		for i := range 100 {
			p.send(t, queueName(i))
		}
		must := func(_ any, err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		var run, repack meter.Snapshot
		for range 3 {
			time.Sleep(5 * time.Minute)
			must(p.Maintenance.Run(ctx, maintenance.Options{}))
			run = p.callsOf(func() { must(p.Compact.Run(ctx)) })
			repack = p.callsOf(func() { must(nil, p.Compact.Repack(ctx)) })
		}
		if run.Calls() != 1 {
			t.Errorf("want one query for a run:\n%v", run)
		}
		if repack.Calls() != 0 {
			t.Errorf("want no call for repacking:\n%v", repack)
		}
		time.Sleep(3 * time.Hour)
		if sweep := p.callsOf(func() { must(p.Compact.Sweep(ctx)) }); writesIn(sweep) != 2+2 {
			t.Errorf("want a sweep without orphans to write only 2 positions and 2 checks for renames:\n%v", sweep)
		}
	})
}

// A queue has no pass until it can drop its message. The leader notices a late ack at its next check, within ten minutes.
func TestQuietQueueDropsItsMessageInTheNextRun(t *testing.T) {
	for name, tc := range map[string]struct{ ackAfter, noticed time.Duration }{
		"it becomes old enough": {}, "it is acknowledged": {90 * time.Minute, 10 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				fleet := newFleet(t, 2)
				defer stopAll(fleet)
				p, topic := fleet[1], queueName(0)
				p.createQueues(t, 1)
				p.send(t, topic)
				time.Sleep(tc.ackAfter)
				p.consumeOne(t, topic)
				time.Sleep(time.Hour - tc.ackAfter)
				for _, want := range []uint64{1, 0} {
					if st, err := p.Topics.Status(t.Context(), topic); err != nil || st.Bytes != want {
						t.Fatalf("%d bytes are stored, want %d: %v", st.Bytes, want, err)
					}
					time.Sleep(tc.noticed + background.CompactInterval)
				}
			})
		})
	}
}
