package bucketowner_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/copyhold"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// wantHeld checks the verdict of a process that has just started, and returns it.
func (s *site) wantHeld(when string, want bool) copyhold.Verdict {
	s.T.Helper()
	verdict, err := s.owner.Gate().CheckHold(s.T.Context())
	s.Must(err)
	status, err := s.owner.Gate().Check(s.T.Context())
	s.Must(err)
	if verdict.Holds() != want || status.HoldsDeliveries != want {
		s.T.Errorf("%s: table %s, run %s, has %+v and %+v; want it to hold back deliveries: %t", when, s.owner.Table, s.owner.Identity.Run, verdict, status, want)
	}
	return verdict
}

// leftBehind returns a deployment, and a copy of it on which nothing has run since the original's next token.
func leftBehind(t *testing.T) (original, staging *site) {
	original = live(t)
	staging = original.copyAs("staging", "first")
	original.runFor(bucketowner.RotationInterval, original)
	return original, staging
}

func TestCopyHoldsBackOnceItsOriginalHasContinued(t *testing.T) {
	for name, c := range map[string]struct {
		table, run string
		after      time.Duration
	}{
		"dump":     {"staging", "first", bucketowner.RotationInterval},
		"snapshot": {"live", "second", 2 * bucketowner.RotationInterval}, // it knows the next token, as after a failover
	} {
		t.Run(name, func(t *testing.T) {
			original := live(t)
			copied := original.copyAs(c.table, c.run)
			copied.wantHeld("at first", false)
			original.runFor(c.after, original)
			if got, want := copied.wantHeld("later", true).Command, "spillway resume-copy --aws --table "+c.table+" --bucket shared"; got != want {
				t.Errorf("got the command %q, want %q", got, want)
			}
			original.runFor(time.Hour, original, copied)
			original.wantHeld("beside the copy", false)

			original.Must(original.gate.Suspend(t.Context(), "a restore", ""))
			copied.wantHeld("during a restore of the original", true)
			original.Must(original.gate.TakeOver(t.Context()))
			copied.wantHeld("after a takeover by the original", true)

			copied.Must(copied.gate.TakeOver(t.Context()))
			copied.wantHeld("after its own takeover", false)
			original.runFor(time.Hour, original, copied)
			original.wantHeld("after a takeover by the copy", false)
		})
	}
}

func TestStoreInDoubtDelivers(t *testing.T) {
	for name, arrange := range map[string]func(original *site) []*site{
		"a restore whose original is gone": func(original *site) []*site {
			restored := original.copyAs("restored", "first")
			original.runFor(time.Hour, restored)
			return []*site{restored}
		},
		"a failover that has lost the last token": func(original *site) []*site {
			promoted := original.copyAs("live", "second")
			original.runFor(bucketowner.RotationInterval, original)
			return []*site{promoted}
		},
		"a contest": func(original *site) []*site {
			snapshot := original.copyAs("live", "second")
			original.runFor(time.Hour, original, snapshot)
			return []*site{original, snapshot}
		},
		"a restarted original in whose place a snapshot has continued": func(original *site) []*site {
			original.runFor(time.Hour, original.copyAs("live", "snapshot"))
			return []*site{original.copyAs("live", "restarted")}
		},
		"a restarted original from which a snapshot has taken over": func(original *site) []*site {
			original.Must(original.copyAs("live", "snapshot").gate.TakeOver(original.T.Context()))
			return []*site{original.copyAs("live", "restarted")}
		},
		"the new table of an unfinished restore": func(original *site) []*site {
			restored := original.copyAs("restored", "first")
			original.runFor(time.Hour, original)
			original.Must(original.gate.Suspend(original.T.Context(), "a restore", ""))
			return []*site{original, restored}
		},
	} {
		t.Run(name, func(t *testing.T) {
			for _, s := range arrange(live(t)) {
				s.wantHeld(name, false)
			}
		})
	}
}

func TestChosenStoreChecksItsHoldWithOneRead(t *testing.T) {
	s, calls := live(t), meter.New()
	hold := copyhold.New(s.owner.With(calls.Meta(s.records), calls.Blob(s.owner.Blob)).Gate().CheckHold, s.Now)
	for range 3 {
		if held, err := hold.Holds(t.Context()); held || err != nil {
			t.Fatalf("got %t, %v; want deliveries", held, err)
		}
		s.Advance(time.Hour)
	}
	if got := calls.Snapshot(); got.Calls() != 1 {
		t.Errorf("got the calls %s, want one read", teststore.Ops(got))
	}
}

func TestHoldOutlastsAnOutageOfTheBucket(t *testing.T) {
	_, staging := leftBehind(t)
	bucket := &failingBucket{Store: staging.owner.Blob, down: true}
	hold := copyhold.New(staging.owner.With(staging.records, bucket).Gate().CheckHold, staging.Now)
	for i, step := range []struct{ down, held bool }{{true, false}, {false, true}, {true, true}} {
		bucket.down = step.down
		staging.Advance(copyhold.RecheckInterval)
		if held, err := hold.Holds(t.Context()); held != step.held || err != nil {
			t.Errorf("step %d: got %t, %v; want %+v", i, held, err, step)
		}
	}
}

type failingBucket struct {
	blob.Store
	down bool
}

func (b *failingBucket) List(ctx context.Context, prefix, after string, limit int) (blob.Page, error) {
	if b.down {
		return blob.Page{}, &queue.Error{Op: "list", Kind: queue.KindUnavailable}
	}
	return b.Store.List(ctx, prefix, after, limit)
}

func TestResumedCopyDeliversAndDeletesNothing(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		original, staging := leftBehind(t)
		tokens := original.tokens()
		_, _ = staging.faulty(plan).ResumeDeliveries(t.Context()) // an interrupted command is repeated
		if resumed, err := staging.gate.ResumeDeliveries(t.Context()); !resumed || err != nil || !slices.Equal(original.tokens(), tokens) {
			t.Fatalf("got %t, %v and the tokens %q; want a resumed copy and %q", resumed, err, original.tokens(), tokens)
		}
		wantMinutes(t, original.runFor(time.Hour, original, staging), 60, 0)
		staging.wantHeld("after the command", false)
		staging.copyAs("copy-of-staging", "first").wantHeld("a further copy", true)
	})
}

func TestCopyCanBeResumedBeforeItHoldsBack(t *testing.T) {
	original := live(t)
	staging := original.copyAs("staging", "first")
	for s, want := range map[*site]bool{original: false, staging: true} {
		if resumed, err := s.gate.ResumeDeliveries(t.Context()); resumed != want || err != nil {
			t.Errorf("table %s: got %t, %v; want %t", s.owner.Table, resumed, err, want)
		}
	}
	snapshot := original.copyAs("live", "second")
	original.runFor(time.Hour, original, staging)
	staging.wantHeld("resumed early", false)
	snapshot.wantHeld("a snapshot of the original", true)
}
