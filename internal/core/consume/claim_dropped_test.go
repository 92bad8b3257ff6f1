package consume_test

import (
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// tests/system/engine has the table of all ways of dropping, states and layouts. These are the cases that need a busy or a slow cursor.

// While one distribution follows another, ordinary claims leave the sweep to the claim that distributes.
func TestDroppedMessageIsFinishedDuringDistributions(t *testing.T) {
	withDistribution(t, orderByKey, eachKey(3000, "#key"), func(t *testing.T, b *contendedBacklog) {
		victim := b.Claim("a", 1)
		b.Release("a", victim, consumetest.FailFor(time.Hour, "failed"))
		b.Truncate(b.seg, victim[0].Offset+1)
		b.m.Topic = b.m.Topic.Revised(b.Millis())
		isRecorded := func() bool {
			for leaf, err := range b.Service.Cursors.AllLeaves(t.Context(), b.Cursor(b.m, b.seg)) {
				b.Must(err)
				if slices.ContainsFunc(leaf.Retries, func(r record.Retry) bool { return r.Reason == "failed" }) {
					return true
				}
			}
			return false
		}
		for first := b.Cursor(b.m, b.seg).Leaves.Distribution; b.Cursor(b.m, b.seg).Leaves.Distribution == first; b.Advance(100 * time.Millisecond) {
			if !isRecorded() {
				t.Fatal("the retry is gone before the next distribution")
			}
			b.Ack("a", b.Claim("a", 8))
		}
		if b.state() != record.DistributionWritten || isRecorded() {
			t.Errorf("the distribution has the state %d, and the retry is left: %v", b.state(), isRecorded())
		}
	})
}

// No claim takes long, although the sweep does, and no response says that there are no messages.
func TestSweepOfManyChainsTakesSeveralClaims(t *testing.T) {
	const keys = 60
	faketime.Test(t, func(t *testing.T) {
		f := &cursorFixture{Fixture: consumetest.New(t, consumetest.Options{RealTime: true})}
		f.m, f.seg = f.CreateOrdered(nil)
		f.sub = f.m.Subscriptions["sub"]
		f.AddKeys(f.seg, true, eachKey(keys, "#key"))
		f.Release("a", f.Claim("a", keys), consumetest.FailFor(time.Hour, "failed"))
		for len(f.first().Retries) > 0 {
			f.Must(f.split(fault.NewPlan(fault.Options{}), 1, cursors.SplitOptions{}))
		}
		f.Truncate(f.seg, keys)
		f.AddKeys(f.seg, true, eachKey(keys, "#key"))
		f.Advance(time.Minute)

		s := consume.New(f.DepsOn(consumetest.RacedStore{Store: f.Meta, Before: func() { f.Advance(10 * time.Millisecond) }}, f.Blob))
		var got []consumetest.Received
		for claims := 1; len(got) < keys; claims++ {
			began := f.Now()
			claimed, err := s.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: keys})
			f.Must(err)
			if took := f.Now().Sub(began); took > time.Second || len(claimed.Deliveries) == 0 && !claimed.More || claims > keys {
				t.Fatalf("claim %d took %s and returned %+v", claims, took, claimed)
			}
			got = append(got, consumetest.Messages(t, claimed.Deliveries)...)
		}
		slices.SortFunc(got, func(a, b consumetest.Received) int { return int(a.Offset) - int(b.Offset) })
		consumetest.WantOffsets(t, "the successors", got, consumetest.Span(keys, 2*queue.Offset(keys))...)
	})
}
