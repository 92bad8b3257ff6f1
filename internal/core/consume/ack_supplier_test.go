package consume_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// commitLog has the offsets of the AckWith transactions that have taken effect, whatever their caller was told.
type commitLog struct {
	mu      sync.Mutex
	offsets []queue.Offset
}

type ackKey struct{}

// commitWith is a consume.Supplier that only sets Commit.
type commitWith func(ctx context.Context, t *consume.Transaction, ops []meta.Op) ([]meta.Result, error)

func (commit commitWith) Supply(ctx context.Context, t *consume.Transaction) error {
	t.Commit = func(ops []meta.Op) ([]meta.Result, error) { return commit(ctx, t, ops) }
	return nil
}

// loggedStore adds to a commitLog. It belongs below the faults.
type loggedStore struct {
	meta.Store
	log *commitLog
}

func (s loggedStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	results, err := s.Store.Transact(ctx, ops)
	if ack, ok := ctx.Value(ackKey{}).(*consume.Transaction); ok && err == nil {
		s.log.mu.Lock()
		defer s.log.mu.Unlock()
		for _, r := range ack.Offsets {
			for offset := r.Lo; offset < r.Hi; offset++ {
				s.log.offsets = append(s.log.offsets, offset)
			}
		}
	}
	return results, err
}

func (f *cursorFixture) ackWith(plan *fault.Plan, log *commitLog, ms []consumetest.Received) error {
	store := fault.Meta(loggedStore{f.Meta, log}, plan)
	errs, err := f.process(plan).AckWith(f.T.Context(), "a", "sub", consumetest.Receipts(ms),
		commitWith(func(ctx context.Context, ack *consume.Transaction, ops []meta.Op) ([]meta.Result, error) {
			return store.Transact(context.WithValue(ctx, ackKey{}, ack), ops)
		}))
	return errors.Join(append(errs, err)...)
}

func (log *commitLog) want(t *testing.T, want ...queue.Offset) {
	t.Helper()
	slices.Sort(log.offsets)
	if !slices.Equal(log.offsets, want) {
		t.Errorf("the transactions have the offsets %v, want %v", log.offsets, want)
	}
}

func TestAckWithCommitsEachMessageOnceInEachLayout(t *testing.T) {
	eachLayout(t, func(t *testing.T, l layout) {
		eachFailure(t, func(t *testing.T, plan *fault.Plan) {
			f, log := l.build(t), new(commitLog)
			if err := f.ackWith(plan, log, f.held[:2]); err != nil && (len(plan.Fired()) == 0 || queue.CodeOf(err) == queue.CodeClaimLost) {
				t.Fatal(err)
			}
			for range 2 { // first with a message that is still held, and then with none
				f.Must(f.ackWith(fault.NewPlan(fault.Options{}), log, f.held))
			}
			log.want(t, 1, 2, 3)
			f.wantDrained("a1 b1 c1")
		})
	})
}

func TestAckWithCommitsNothingForALostClaim(t *testing.T) {
	eachLayout(t, func(t *testing.T, l layout) {
		f, log := l.build(t), new(commitLog)
		f.Must(f.Service.Release(t.Context(), "a", "sub", consumetest.Receipts(f.held[1:2]), consume.ReleaseOptions{HasDelay: true}))
		teststore.WantCode(t, f.ackWith(fault.NewPlan(fault.Options{}), log, f.held), queue.CodeClaimLost)
		log.want(t, 1, 3)
		f.wantDrained("a1 b0 b1 c1")
	})
}

func TestAckWithReportsARefusalOnlyForHeldMessages(t *testing.T) {
	refusal := queue.Invalid("body", nil, "is refused")
	eachLayout(t, func(t *testing.T, l layout) {
		f := l.build(t)
		f.Ack("a", f.held[:1])
		for i, want := range []error{nil, refusal} {
			errs, err := f.Service.AckWith(t.Context(), "a", "sub", consumetest.Receipts(f.held[i:i+1]),
				commitWith(func(context.Context, *consume.Transaction, []meta.Op) ([]meta.Result, error) { return nil, refusal }))
			f.Must(err)
			if !errors.Is(errs[0], want) {
				t.Errorf("message %d: %v, want %v", i, errs[0], want)
			}
		}
	})
}

// The owner would make a plain ack, and so lose what the transaction adds.
func TestAckWithIsNotForwardedToTheOwner(t *testing.T) {
	f := layout{}.build(t)
	router, commits := useSender(f.Fixture), 0
	errs, err := f.Service.AckWith(t.Context(), "a", "sub", consumetest.Receipts(f.held),
		commitWith(func(ctx context.Context, _ *consume.Transaction, ops []meta.Op) ([]meta.Result, error) {
			commits++
			return f.Meta.Transact(ctx, ops)
		}))
	f.Must(errors.Join(append(errs, err)...))
	if commits != 1 || router.calls.Load() != 0 {
		t.Errorf("%d commits and %d calls to the owner, want 1 and 0", commits, router.calls.Load())
	}
	f.wantDrained("a1 b1 c1")
}
