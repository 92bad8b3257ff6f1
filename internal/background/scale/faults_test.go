package scale_test

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// allFaults returns the default faults, plus throttling and store calls that arrive late or twice.
func allFaults() []fault.Fault {
	return append(fault.DefaultFaults(), fault.Throttle, fault.Late, fault.Repeat)
}

// A split and then a merge are interrupted at each store call by each fault. The topic stays consistent, and the next
// process can produce to it and split it.
func TestManualChangesAtEachFault(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		f.CreateTopic("t", topics.Config{})
		f.send("t", produce.Idempotency{}, keys("k", 60)...)
		seg := f.Topic("t").Open[0].ID
		f.Restart(testsys.WithMeta(fault.Meta(f.Records, plan)))
		made, err := f.Scale.Split(t.Context(), scale.SplitRequest{Topic: "t", Segment: seg, Into: 3})
		if err == nil {
			_, err = f.Scale.Merge(t.Context(), scale.MergeRequest{Topic: "t", Segments: made.Successors[:2]})
		}
		plan.Release() // delivers the late store calls
		f.Restart()
		f.checkTiling("t")
		switch n := len(f.Topic("t").Open); {
		case err == nil && n != 2:
			t.Errorf("got %d open segments, want 2", n)
		case len(made.Successors) > 0 && n == 1:
			t.Error("the split was reported as made, but the topic has one segment")
		}
		f.send("t", produce.Idempotency{}, keys("k", 60)...)
		if _, err := f.Scale.Split(t.Context(), scale.SplitRequest{Topic: "t", Segment: f.Topic("t").Open[0].ID}); err != nil {
			t.Errorf("the next split: %v", err)
		}
		f.checkTiling("t")
		if n := f.countMessages("t"); n != 120 {
			t.Errorf("%d messages, want 120", n)
		}
	}, allFaults()...)
}

// createOverloaded creates the topic "t" with enough load to call for a split.
func (f *fixture) createOverloaded() {
	f.T.Helper()
	f.CreateTopic("t", topics.Config{TargetMessages: 10})
	for range 90 {
		f.send("t", produce.Idempotency{}, keys("k", 200)...)
		f.Advance(time.Second)
	}
}

// The leader is interrupted at each store call by each fault. The next leader finishes the work, at the latest once the
// lease has expired.
func TestLeaderAtEachFault_Slow(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		f.createOverloaded()
		f.Restart(testsys.WithMeta(fault.Meta(f.Records, plan)))
		_, _ = f.Scale.Run(t.Context()) // the next leader does whatever fails here
		plan.Release()
		f.Restart()
		f.checkTiling("t")
		sent := uint64(90 * 200)
		f.Must(plan.Recover(func(plan *fault.Plan) error {
			leader := f.NewProcess(testsys.WithFaults(plan))
			for range 3 {
				f.send("t", produce.Idempotency{}, keys("k", 1000)...)
				sent += 1000
				if _, err := leader.Scale.Run(t.Context()); err != nil {
					return err
				}
				f.Advance(scale.LeaderTTL + time.Second)
			}
			return nil
		}, fault.CrashAfter))
		f.checkTiling("t")
		if n := len(f.Topic("t").Open); n < 8 {
			t.Errorf("got %d open segments, want at least 8", n)
		}
		if n := f.countMessages("t"); n != sent {
			t.Errorf("got %d messages, want all that were sent", n)
		}
	}, allFaults()...)
}

// stallingStore blocks the first transaction of a change until hold is closed, like a leader that is frozen.
type stallingStore struct {
	meta.Store
	hold, reached chan struct{}
}

func (s *stallingStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	for _, op := range ops {
		if put, ok := op.(meta.Put); ok && put.Record.Kind() == meta.KindSegment {
			select {
			case s.reached <- struct{}{}:
				<-s.hold
			default:
			}
		}
	}
	return s.Store.Transact(ctx, ops)
}

// A leader is frozen just before its change, and another takes over and makes its own. When the first one resumes, it
// must change nothing.
func TestDeposedLeaderChangesNothing(t *testing.T) {
	f := newFixture(t)
	f.createOverloaded()
	st := &stallingStore{Store: f.Records, hold: make(chan struct{}), reached: make(chan struct{}, 1)}
	f.Restart(testsys.WithMeta(st))
	old := f.Scale
	done := make(chan error, 1)
	go func() { _, err := old.Run(context.Background()); done <- err }()
	select {
	case <-st.reached:
	case err := <-done:
		t.Fatalf("the first leader changed nothing: %v", err)
	}
	f.Restart()
	f.runLeader() // observes the first leader's lease
	f.Advance(scale.LeaderTTL + time.Second)
	if rep := f.runLeader(); rep.Splits != 1 {
		t.Fatalf("second leader: got report %+v, want one split", rep)
	}
	epoch := f.Topic("t").Topic.Epoch
	close(st.hold)
	if err := <-done; !queue.Is(err, queue.KindFenced) {
		t.Errorf("first leader: got %v, want Fenced", err)
	}
	if got := f.Topic("t").Topic.Epoch; got != epoch {
		t.Errorf("the topic's epoch changed from %d to %d", epoch, got)
	}
	f.checkTiling("t")
}

// overtakingStore commits the first change, calls then with one of the new segments, and loses the response.
type overtakingStore struct {
	meta.Store
	then func(made queue.SegmentID)
}

func (o *overtakingStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	results, err := o.Store.Transact(ctx, ops)
	for _, op := range ops {
		put, ok := op.(meta.Put)
		if !ok || o.then == nil {
			continue
		}
		if seg, ok := put.Record.(*record.Segment); ok {
			then := o.then
			o.then = nil
			then(seg.ID)
			return nil, &queue.Error{Op: "transact", Kind: queue.KindOutcomeUnknown}
		}
	}
	return results, err
}

// A change whose response is lost is reported as made, even if another change has replaced its children before the
// outcome is checked.
func TestLostResponseIsResolvedAfterALaterChange(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("t", topics.Config{})
	f.Restart()
	other := f.Scale
	f.Restart(testsys.WithMeta(&overtakingStore{Store: f.Records, then: func(made queue.SegmentID) {
		if _, err := other.Split(t.Context(), scale.SplitRequest{Topic: "t", Segment: made}); err != nil {
			t.Errorf("the second split: %v", err)
		}
	}}))
	made, err := f.Scale.Split(t.Context(), scale.SplitRequest{Topic: "t", Segment: f.Topic("t").Open[0].ID})
	if err != nil || len(made.Successors) != 2 {
		t.Errorf("Split = %+v, %v; want two new segments", made, err)
	}
	f.checkTiling("t")
	if n := len(f.Topic("t").Open); n != 3 {
		t.Errorf("%d open segments, want 3", n)
	}
}

// cancelingStore cancels the caller's context once it has committed a change.
type cancelingStore struct {
	meta.Store
	end context.CancelFunc
}

func (h *cancelingStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	results, err := h.Store.Transact(ctx, ops)
	for _, op := range ops {
		if put, ok := op.(meta.Put); ok && put.Record.Kind() == meta.KindSegment {
			h.end()
		}
	}
	return results, err
}

// A run that is canceled between its changes saves its samples, so that the new segments have their parents' rates. It
// also releases the lease, so that the next leader can start at once.
func TestCanceledRunSavesSamplesAndReleasesTheLease(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("t", topics.Config{TargetMessages: 3, MinSegments: 4})
	for range 90 {
		f.send("t", produce.Idempotency{}, keys("k", 200)...)
		f.Advance(time.Second)
	}
	ctx, end := context.WithCancel(t.Context())
	f.Restart(testsys.WithMeta(&cancelingStore{f.Records, end}))
	rep, err := f.Scale.Run(ctx)
	if err != nil || rep.Splits != 1 {
		t.Fatalf("Run = %+v, %v; want one split", rep, err)
	}
	v, err := f.Scale.SegmentsPage(t.Context(), "t", scale.Page{})
	if err != nil {
		t.Fatal(err)
	}
	for _, seg := range v.Segments {
		if seg.Sealed == 0 && (!seg.Measured || seg.Score == 0) {
			t.Errorf("segment %s of epoch %d has no measured load", seg.ID, seg.Epoch)
		}
	}
	f.Restart()
	if rep := f.runLeader(); rep.Splits != 3 {
		t.Errorf("next leader: got report %+v, want 3 splits", rep)
	}
}

// lateFirstWrite loses the response to the first transaction, and applies it just before the second one. After that,
// its reads fail.
type lateFirstWrite struct {
	meta.Store
	writes int
}

func (s *lateFirstWrite) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	s.writes++
	if s.writes == 1 {
		return nil, &queue.Error{Op: "transact", Kind: queue.KindOutcomeUnknown}
	}
	if _, err := s.Store.Transact(ctx, ops); err != nil {
		return nil, err
	}
	return s.Store.Transact(ctx, ops)
}

func (s *lateFirstWrite) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	if s.writes > 1 {
		return meta.Item{}, &queue.Error{Op: "get", Kind: queue.KindUnavailable}
	}
	return s.Store.Get(ctx, key)
}

// A conflict would tell the caller that nothing was changed.
func TestSplitThatCannotBeConfirmedHasUnknownOutcome(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("t", topics.Config{})
	seg := f.Topic("t").Open[0].ID
	f.Restart(testsys.WithMeta(&lateFirstWrite{Store: f.Records}))
	if _, err := f.Scale.Split(t.Context(), scale.SplitRequest{Topic: "t", Segment: seg}); !queue.Is(err, queue.KindOutcomeUnknown) {
		t.Errorf("got error %v, want an unknown outcome", err)
	}
	f.Restart()
	if n := len(f.Topic("t").Open); n != 2 {
		t.Errorf("got %d open segments, want 2", n)
	}
}
