package consume_test

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// dispatched is a claim of three messages that a dispatcher has passed to its handler.
type dispatched struct {
	*consumetest.Fixture
	held []consumetest.Received
	// own has the expiry of the claim, and that of its extension to one minute.
	own []queue.Millis
}

func newDispatched(t *testing.T, plan *fault.Plan, maxDeliveries int, inLeaf bool) *dispatched {
	f := consumetest.New(t, consumetest.Options{Plan: plan})
	f.UseBareProcess()
	m, _ := f.CreateWithDeadLetters(maxDeliveries, 1)
	f.Add(m.Open[0], false, consumetest.Numbered(3)...)
	held := f.ClaimWith(consume.ClaimRequest{Topic: "a", Subscription: "sub", Visibility: 30 * time.Second})
	if inLeaf {
		splitRecord(f, m.Subscriptions["sub"], f.Cursor(m, m.Open[0]), 1000)
	}
	return &dispatched{f, held, []queue.Millis{f.Millis().Add(30 * time.Second), f.Millis().Add(time.Minute)}}
}

// handle deletes the first message, and hides the second for ten minutes.
func (d *dispatched) handle() {
	d.Ack("a", d.held[:1])
	errs, err := d.Service.Extend(d.T.Context(), "a", "sub", consumetest.Receipts(d.held[1:2]), 10*time.Minute)
	d.WantNoErrors("extend", errs, err)
}

func (d *dispatched) dispatcher(store meta.Store) *consume.TriggerService {
	return consume.NewTriggerService(consume.New(d.DepsOn(store, d.Objects)), d.Registry, true)
}

// The results of extend and release are ignored, because the tests check when the messages return.
func (d *dispatched) extend(store meta.Store) {
	_, _ = d.dispatcher(store).ExtendUnlessChanged(d.T.Context(), "a", "sub", consumetest.Receipts(d.held), d.own[1], d.own, 0)
}

func (d *dispatched) release(store meta.Store) {
	_, _ = d.dispatcher(store).ReleaseKeepingChanges(d.T.Context(), "a", "sub", consumetest.Receipts(d.held), consumetest.FailFor(time.Second, "why"), d.own)
}

// wantReturns checks that the third message returns after the given time, and the second after the handler's timeout.
func (d *dispatched) wantReturns(third time.Duration) {
	d.T.Helper()
	for i, wait := range []time.Duration{third, 10*time.Minute - third} {
		d.Advance(wait - time.Millisecond)
		consumetest.WantOffsets(d.T, "too early", d.Claim("a", 10))
		d.Advance(time.Millisecond)
		got := d.Claim("a", 10)
		consumetest.WantOffsets(d.T, "when due", got, queue.Offset(2-i))
		d.Ack("a", got)
	}
}

// The handler acts between the dispatcher's read and its write.
func TestHandlerWinsARaceWithItsDispatcher(t *testing.T) {
	for _, inLeaf := range []bool{false, true} {
		for wait, action := range map[time.Duration]func(*dispatched, meta.Store){time.Minute: (*dispatched).extend, time.Second: (*dispatched).release} {
			t.Run(fmt.Sprintf("for %v, in a leaf: %v", wait, inLeaf), func(t *testing.T) {
				d := newDispatched(t, nil, 9, inLeaf)
				action(d, consumetest.RacedStore{Store: d.Bare, Before: sync.OnceFunc(d.handle)})
				d.wantReturns(wait)
			})
		}
	}
}

func TestHandlerTimeoutSurvivesFaultsOfItsDispatcher(t *testing.T) {
	consumetest.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		d := newDispatched(t, plan, 9, false)
		d.handle()
		d.extend(d.Deps.Meta)
		d.release(d.Deps.Meta)
		d.release(d.Bare) // the dispatcher's next attempt
		d.wantReturns(time.Second)
	})
}

func TestHandlerTimeoutPostponesDeadLettering(t *testing.T) {
	d := newDispatched(t, nil, 1, false)
	d.handle()
	d.release(d.Bare)
	for _, body := range []string{"m2", "m1"} {
		consumetest.WantOffsets(t, "redelivered", d.Claim("a", 10))
		letters := d.Claim("dead", 10)
		if len(letters) != 1 || letters[0].Body != body {
			t.Fatalf("dead letters = %v, want %s", letters, body)
		}
		d.Ack("dead", letters)
		d.Advance(10 * time.Minute)
	}
}

func TestDispatcherVisibilityCost(t *testing.T) {
	d := newDispatched(t, nil, 9, false)
	d.handle()
	for _, action := range []func(meta.Store){d.extend, d.release} {
		before := d.Meter.Snapshot()
		action(d.Deps.Meta)
		if got, want := teststore.Ops(d.Meter.Snapshot().Sub(before)), "get cursor 1, take 1"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
