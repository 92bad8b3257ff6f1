package consume_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// ackInTransaction acknowledges messages in a transaction that has no other op.
func (f *cursorFixture) ackInTransaction(s *consume.Service, ms []consumetest.Received, undelivered consume.Undelivered) error {
	ctx := f.T.Context()
	return consume.NewTriggerService(s, f.Registry, true).AckInTransaction(ctx, f.m, f.sub, consumetest.Receipts(ms), undelivered,
		func(ack []meta.Op) ([]meta.Result, error) { return s.Meta.Transact(ctx, ack) })
}

func TestAckInTransactionInEachLayout(t *testing.T) {
	eachLayout(t, func(t *testing.T, l layout) {
		eachFailure(t, func(t *testing.T, plan *fault.Plan) {
			f := l.build(t)
			err := f.ackInTransaction(f.process(plan), f.held[:1], consume.Undelivered{})
			f.Ack("a", f.held[1:])
			fired := plan.Fired()
			if queue.Is(err, queue.KindUnavailable) {
				f.Advance(time.Minute)
			}
			switch {
			case queue.Is(err, queue.KindUnavailable):
				f.wantDrained("a0 a1 b1 c1")
			case err == nil:
				f.wantDrained("a1 b1 c1")
			case len(fired) > 0 && fired[0].Fault == fault.FailAfter && (l.split || l.distributed):
				teststore.WantCode(t, err, queue.CodeClaimLost) // only the first record confirms an ack whose response was lost
				f.wantDrained("a1 b1 c1")
			default:
				t.Fatal(err)
			}
		})
	})
}

func TestAckInTransactionCountsEachOutcome(t *testing.T) {
	for want, undelivered := range map[string]consume.Undelivered{
		"finished 3+0":                                  {},
		"finished 2+1, dead 1":                          {DeadLettered: 1},
		"finished 2+0, dropped 1":                       {Dropped: 1},
		"finished 1+1, dead 1, dropped 1, duplicates 1": {Dropped: 1, DeadLettered: 1, Duplicates: 1},
	} {
		f := layout{}.build(t)
		var calls []string
		deps := f.Deps
		deps.Finished = func(_ *record.Subscription, a, d int) { calls = append(calls, fmt.Sprintf("finished %d+%d", a, d)) }
		deps.DeadLettered = func(n int) { calls = append(calls, fmt.Sprint("dead ", n)) }
		deps.Dropped = func(_ map[record.DropReason]record.Dropped, n uint64) {
			calls = append(calls, fmt.Sprint("dropped ", n))
		}
		deps.Deduplicated = func(_ *record.Subscription, n int) { calls = append(calls, fmt.Sprint("duplicates ", n)) }
		for range 2 { // the repetition counts nothing
			f.Must(f.ackInTransaction(consume.New(deps), f.held, undelivered))
		}
		if got := strings.Join(calls, ", "); got != want {
			t.Errorf("counted %q, want %q", got, want)
		}
		f.Must(f.ackInTransaction(f.Service, f.Claim("a", 3), undelivered)) // the callbacks are optional
	}
}

func TestAckInTransactionIsAllOrNothing(t *testing.T) {
	for name, c := range map[string]struct {
		layout layout
		change func(*cursorFixture)
		want   queue.Kind
	}{
		"two claims":         {change: func(f *cursorFixture) { f.held = append(f.held, f.Claim("a", 1)...) }, want: queue.KindConflict},
		"an unknown segment": {change: func(f *cursorFixture) { f.held[2].Segment = f.IDs.Segment() }, want: queue.KindConflict},
		"a released message": {change: func(f *cursorFixture) { f.Release("a", f.held[:1], consume.ReleaseOptions{}) }, want: queue.KindConflict},
		"several chains":     {layout: layout{ordered: true, split: true}, change: func(*cursorFixture) {}, want: queue.KindTooLarge},
		"a deleted leaf":     {layout: layout{split: true}, change: func(f *cursorFixture) { f.held[0].Offset = 0 }, want: queue.KindConflict},
		"no response": {change: func(f *cursorFixture) {
			f.Service = f.process(fault.NewPlan(fault.Options{}, fault.Rule{Op: "transact", Fault: fault.Late}))
		}, want: queue.KindOutcomeUnknown},
	} {
		t.Run(name, func(t *testing.T) {
			f := c.layout.build(t)
			c.change(f)
			if err := f.ackInTransaction(f.Service, f.held, consume.Undelivered{}); !queue.Is(err, c.want) {
				t.Errorf("got %v, want %v", err, c.want)
			}
			f.UseBareProcess()
			f.Advance(time.Minute)
			f.wantDrained("a0 a1 b0 b1 c0 c1")
		})
	}
}

func TestAckInTransactionReturnsTheCallersFailedCondition(t *testing.T) {
	f := layout{}.build(t)
	s := consume.NewTriggerService(f.Service, f.Registry, true)
	err := s.AckInTransaction(t.Context(), f.m, f.sub, consumetest.Receipts(f.held), consume.Undelivered{}, func(ack []meta.Op) ([]meta.Result, error) {
		return f.Meta.Transact(t.Context(), append(ack, f.putMark(1, true)))
	})
	if conflict, ok := meta.AsConditionFailed(err); !ok || conflict.Index != 1 {
		t.Errorf("got %v, want the failed condition of the second op", err)
	}
}
