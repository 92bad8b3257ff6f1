package bucketowner_test

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/blobtest"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

const (
	open    = bucketowner.StateOpen
	waiting = bucketowner.StateWaiting
	closed  = bucketowner.StateClosed
)

// site is a metadata store with a process that keeps running.
type site struct {
	*fixture
	records *memmeta.Store
	owner   bucketowner.Stores
	gate    *bucketowner.Gate
}

// newSite returns empty stores.
func (f *fixture) newSite() *site {
	records := memmeta.New(f.T)
	owner := bucketowner.Stores{Meta: records, Blob: blobtest.Checked(f.T, f.bucket()), Clock: f.Now, Table: "live", Bucket: "shared"}
	owner.Identity.Run = "first"
	return &site{fixture: f, records: records, owner: owner, gate: owner.Gate()}
}

// deploy returns a new deployment that has claimed its bucket, and has not maintained its gate yet.
func (f *fixture) deploy() *site {
	s := f.newSite()
	f.mustClaim(&s.owner)
	return s
}

// live returns a deployment that has been running for an hour.
func live(t *testing.T) *site {
	s := newFixture(t).deploy()
	s.runFor(time.Hour, s)
	return s
}

// copyAs returns a copy of the store as it is now, which shares the bucket.
func (s *site) copyAs(table, run string) *site {
	c := &site{fixture: s.fixture, records: s.records.Clone(), owner: s.owner}
	c.owner.Meta, c.owner.Table, c.owner.Identity.Run = c.records, table, run
	c.gate = c.owner.Gate()
	return c
}

// runFor lets the leaders of the sites run, and returns for how many minutes each could delete.
func (f *fixture) runFor(d time.Duration, sites ...*site) (deleting []int) {
	f.T.Helper()
	deleting = make([]int, len(sites))
	for range d / bucketowner.MaintainInterval {
		f.Advance(bucketowner.MaintainInterval)
		for _, s := range sites {
			f.Must(s.gate.Maintain(f.T.Context()))
		}
		for i, s := range sites {
			if s.deletes() {
				deleting[i]++
			}
		}
	}
	return deleting
}

func (s *site) deletes() bool {
	s.T.Helper()
	err := s.gate.Guard(s.owner.Blob).Delete(s.T.Context(), "batches/none")
	if !errors.Is(err, bucketowner.ErrGateClosed) {
		s.Must(err)
	}
	return err == nil
}

// want checks the live status, and returns it.
func (s *site) want(state bucketowner.State) bucketowner.Status {
	s.T.Helper()
	status, err := s.owner.Gate().Check(s.T.Context())
	if err != nil || status.State != state {
		s.T.Fatalf("the gate of %s, run %s: %+v, %v; want %s", s.owner.Table, s.owner.Identity.Run, status, err, state)
	}
	return status
}

// wantReported is want, and also checks the stored status.
func (s *site) wantReported(state bucketowner.State) bucketowner.Status {
	s.T.Helper()
	stored, err := bucketowner.ReadStatus(s.T.Context(), s.records)
	if status := s.want(state); err != nil || stored != status {
		s.T.Fatalf("the stored status is %+v, %v; want %+v", stored, err, status)
	}
	return stored
}

func (s *site) tokens() (keys []string) {
	for info, err := range blob.Objects(s.T.Context(), s.owner.Blob, blob.PrefixSegments) {
		s.Must(err)
		if strings.HasPrefix(info.Key, blob.OwnerTokenPrefix) {
			keys = append(keys, info.Key)
		}
	}
	return keys
}

func (s *site) faulty(plan *fault.Plan) *bucketowner.Gate {
	return s.owner.With(fault.Meta(s.records, plan), fault.Blob(s.owner.Blob, plan)).Gate()
}

func wantMinutes(t *testing.T, got []int, want ...int) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("the stores could delete for %v minutes, want %v", got, want)
	}
}

func TestNewDeploymentChoosesItself(t *testing.T) {
	s := newFixture(t).deploy()
	early := s.copyAs("copy", "first")
	s.want(waiting)
	wantMinutes(t, s.runFor(time.Hour, early), 0)
	s.Must(s.gate.Maintain(t.Context()))
	s.wantReported(open)
	wantMinutes(t, s.runFor(24*time.Hour, s, early), 24*60, 0)
	if keys := s.tokens(); len(keys) != 1 {
		t.Errorf("the bucket has the tokens %v after a day, want only the latest", keys)
	}
}

func TestCopyWithAnotherNameNeverDeletes(t *testing.T) {
	for _, age := range []time.Duration{0, 20 * time.Minute, 48 * time.Hour} {
		s := live(t)
		c := s.copyAs("staging", "first")
		s.runFor(age, s)
		c.want(closed)
		wantMinutes(t, s.runFor(2*time.Hour, c, s), 0, 120)
		status := c.wantReported(closed)
		const want = "the deletion gate is closed, because bucket shared belongs to table live, not to table staging; " +
			"triggers, SNS deliveries and outboxes are held back until a takeover or spillway resume-copy; " +
			"a copy must not take over this bucket, and needs its own if it is to last; " +
			"only if this store is the original or replaces it, run: spillway takeover --aws --table staging --bucket shared"
		if status.Advice() != want || status.Chosen != "table live" {
			t.Errorf("%+v, want the advice: %s", status, want)
		}
		// Nor does it step in while the original is stopped.
		wantMinutes(t, s.runFor(24*time.Hour, c), 0)
		s.want(open)
	}
}

func TestOldSnapshotDoesNotDisturbTheOriginal(t *testing.T) {
	s := live(t)
	s = s.copyAs("live", "restarted") // the bucket then has a fork, which is older than the snapshot
	s.runFor(time.Hour, s)
	c := s.copyAs("live", "snapshot")
	s.runFor(2*bucketowner.RotationInterval, s)
	wantMinutes(t, s.runFor(2*time.Hour, c, s), 0, 120)
	c.wantReported(closed)
}

// A snapshot that knows the latest token cannot be told from a failover whose old primary is still in use.
func TestFreshSnapshotNeverDeletes(t *testing.T) {
	for taken := time.Duration(0); taken < bucketowner.RotationInterval; taken += 7 * time.Minute {
		for started := time.Duration(0); started <= 2*bucketowner.RotationInterval; started += 2 * time.Minute {
			s := live(t)
			s.runFor(taken, s)
			c := s.copyAs("live", "snapshot")
			s.runFor(started, s)
			if c.deletes() || s.runFor(time.Hour, c, s)[0] != 0 {
				t.Fatalf("a snapshot that was taken after %v and started %v later has deleted", taken, started)
			}
			c.wantReported(closed)
			s.Must(s.gate.TakeOver(t.Context()))
			wantMinutes(t, s.runFor(time.Hour, c, s), 0, 60)
		}
	}
}

func TestOriginalObjectsAfterAnOutageOfTheBucket(t *testing.T) {
	s := live(t)
	c := s.copyAs("live", "snapshot")
	s.runFor(6*time.Minute, c) // the snapshot publishes its first token just before the outage
	s.Advance(5 * time.Hour)
	wantMinutes(t, s.runFor(4*time.Minute, c), 0) // and reaches the bucket again before the original does
	wantMinutes(t, s.runFor(time.Hour, c, s), 0, 0)
}

func TestOriginalObjectsToASnapshotThatRanInItsAbsence(t *testing.T) {
	s := live(t)
	c := s.copyAs("live", "snapshot")
	s.runFor(5*time.Hour, c)
	s = s.copyAs("live", "restarted")
	wantMinutes(t, s.runFor(time.Hour, s, c), 0, 0)
	s.wantReported(closed)
	c.wantReported(closed)
}

// Both close before the grace period of anything that only one of them has dropped is over.
func TestIdenticalCopyClosesBothGates(t *testing.T) {
	for taken := time.Duration(0); taken < bucketowner.RotationInterval; taken += time.Minute {
		s := live(t)
		s.runFor(taken, s)
		c := s.copyAs("live", "first")
		s.runFor(2*bucketowner.RotationInterval, c, s)
		wantMinutes(t, s.runFor(time.Hour, c, s), 0, 0)
		s.wantReported(closed)
		c.wantReported(closed)
	}
}

func TestFailoverNeedsNoOperator(t *testing.T) {
	for lag := time.Duration(0); lag < bucketowner.RotationInterval; lag += 7 * time.Minute {
		for at := time.Duration(0); at < bucketowner.RotationInterval; at += 2 * time.Minute {
			s := live(t)
			s.runFor(at, s)
			standby := s.copyAs("live", "standby")
			s.runFor(lag, s) // these commits are lost
			wantMinutes(t, s.runFor(25*time.Minute, standby), 0)
			standby.wantReported(waiting)
			wantMinutes(t, s.runFor(time.Hour, standby), 60)
			standby.wantReported(open)
		}
	}
}

func TestRepeatedRestartsNeedNoOperator(t *testing.T) {
	s := live(t)
	for i := range 40 {
		s = s.copyAs("live", strings.Repeat("again", i+1))
		s.runFor(time.Duration(i%3*i)*time.Minute/2+time.Minute, s)
	}
	s.runFor(26*time.Minute, s)
	s.wantReported(open)
}

func TestTakeOverWaitsForRunningDeletions(t *testing.T) {
	for _, c := range []struct{ table, run string }{{"restored", "first"}, {"live", "snapshot"}, {"live", "first"}} {
		s := live(t)
		restored := s.copyAs(c.table, c.run)
		s.runFor(48*time.Hour, s)
		s.Must(restored.gate.TakeOver(t.Context()))
		if status := restored.wantReported(waiting); status.Until != s.Millis().Add(bucketowner.DrainTime) {
			t.Errorf("%+v, want it to open after %v", status, bucketowner.DrainTime)
		}
		wantMinutes(t, s.runFor(2*time.Hour, s, restored), 0, 120)
		s.wantReported(closed)
		s.Must(s.gate.TakeOver(t.Context())) // back again
		wantMinutes(t, s.runFor(2*time.Hour, s, restored), 120, 0)
	}
}

func TestSuspendClosesEveryGate(t *testing.T) {
	s := live(t)
	c := s.copyAs("restored", "first")
	s.Must(c.gate.Suspend(t.Context(), "a restore is running", ""))
	wantMinutes(t, s.runFor(time.Hour, s, c), 0, 0)
	if status := s.wantReported(closed); status.Reason != "a restore is running" || status.Chosen != "" {
		t.Errorf("%+v", status)
	}
	s.Must(c.gate.TakeOver(t.Context()))
	c.wantReported(open) // no deletion can be running any more
}

func TestSuspendedGateAdvisesToResumeTheRestore(t *testing.T) {
	const resume = "spillway restore --stack S --table restored"
	s := live(t)
	s.Must(s.gate.Suspend(t.Context(), "a restore is unfinished", resume+" --allow-missing"))
	s.Must(s.gate.Suspend(t.Context(), "a restore is unfinished", resume))
	status := s.wantReported(closed)
	if advice := status.Advice(); !status.Suspended || !strings.HasSuffix(advice, resume) || strings.Contains(advice, "takeover") {
		t.Errorf("got %+v with the advice %q", status, advice)
	}
	if err := s.gate.TakeOverUnlessSuspended(t.Context()); !queue.Is(err, queue.KindConflict) || !strings.Contains(err.Error(), "--cancel") {
		t.Errorf("got %v, want a Conflict that names --cancel", err)
	}
	s.want(closed)
	s.Must(s.gate.TakeOver(t.Context()))
	s.Must(s.gate.TakeOverUnlessSuspended(t.Context()))
}

func TestRepeatedTakeOverWaitsOnlyForTheRest(t *testing.T) {
	c := live(t).copyAs("restored", "first")
	c.Must(c.gate.TakeOver(t.Context()))
	until := c.want(waiting).Until
	c.Advance(bucketowner.DrainTime / 2)
	c.Must(c.gate.TakeOver(t.Context()))
	if got := c.want(waiting).Until; got != until {
		t.Errorf("the gate opens at %v, want %v", got, until)
	}
}

func TestTakeOverOfACopiedBucketWaitsOnlyIfItIsInUse(t *testing.T) {
	s := newFixture(t).newSite()
	database := func(name, bucket string) *site {
		c := s.copyAs("", "first")
		c.owner.Database, c.owner.Bucket = name, bucket // the same objects under another name stand for a copy
		c.gate = c.owner.Gate()
		return c
	}
	s = database("live", "shared")
	s.runFor(time.Hour, s)
	wantMinutes(t, s.runFor(time.Hour, database("live", "copy")), 0)

	first, second := database("first", "copy"), database("second", "copy")
	if status := first.want(closed); status.Chosen != "" {
		t.Errorf("got %+v, want no chosen store", status)
	}
	s.Must(first.gate.TakeOver(t.Context()))
	first.want(open)
	s.Must(second.gate.TakeOver(t.Context()))
	second.want(waiting)

	// The token of another bucket has been copied on top of those of this one.
	third := database("third", "other")
	s.Must(third.gate.TakeOver(t.Context()))
	third.want(waiting)
}

// watchedDeletes calls a function instead of deleting.
type watchedDeletes struct {
	blob.Store
	onDelete func(ctx context.Context, keys int)
}

func (s watchedDeletes) Delete(ctx context.Context, keys ...string) error {
	s.onDelete(ctx, len(keys))
	return nil
}

func TestDeletionEndsWithinDrainTime(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := live(t)
		c := s.copyAs("restored", "first")
		var left []time.Duration
		deleted := 0
		guarded := s.owner.Gate().Guard(watchedDeletes{s.owner.Blob, func(ctx context.Context, keys int) {
			deadline, _ := ctx.Deadline()
			left, deleted = append(left, time.Until(deadline)), deleted+keys
			s.Must(c.gate.Suspend(ctx, "a restore is running", ""))
			s.Advance(10 * time.Second)
		}})
		err := guarded.Delete(t.Context(), slices.Repeat([]string{"batches/a"}, 1000)...)
		if !errors.Is(err, bucketowner.ErrGateClosed) || deleted != 500 || !slices.Equal(left, []time.Duration{45 * time.Second, 35 * time.Second}) {
			t.Errorf("%d objects were deleted with the timeouts %v, and then: %v", deleted, left, err)
		}
	})
}

func TestClosedGateRefusesOnlyDeletionsAndFiles(t *testing.T) {
	c := live(t).copyAs("staging", "first")
	guarded := c.gate.Guard(c.owner.Blob)
	put := func(key string) error {
		return teststore.LastError(guarded.Put(t.Context(), key, strings.NewReader("x"), blob.Expected{Size: 1}))
	}
	c.Must(put("segments/merged"))
	up, err := guarded.StartMultipart(t.Context(), "uploads/t/large", 20<<20, "")
	c.Must(err)
	for name, err := range map[string]error{
		"delete": guarded.Delete(t.Context(), "segments/merged"),
		"abort":  guarded.AbortMultipart(t.Context(), up),
		"file":   put("files/t/day=2027-01-01/a.parquet"),
	} {
		if !errors.Is(err, bucketowner.ErrGateClosed) || !queue.Is(err, queue.KindFenced) || !strings.Contains(err.Error(), "spillway takeover") {
			t.Errorf("%s: %v", name, err)
		}
	}
	c.Must(guarded.Head(t.Context(), "segments/merged"))
}

func TestDamageClosesTheGateUntilATakeover(t *testing.T) {
	for name, damage := range map[string]func(s *site){
		"no token": func(s *site) { s.Must(s.owner.Blob.Delete(t.Context(), s.tokens()...)) },
		"token": func(s *site) {
			s.Must(s.owner.Blob.Put(t.Context(), blob.OwnerTokenPrefix+"999999000000", strings.NewReader("x"), blob.Expected{Size: 1}))
		},
		"record": func(s *site) { s.records.Damage(record.DeletionGateKey()) },
		"state": func(s *site) {
			s.Must(s.records.Apply(t.Context(), meta.Put{Record: record.DeletionGateRecord("{"), Version: meta.NewVersion(s.IDs)}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := live(t)
			damage(s)
			wantMinutes(t, s.runFor(time.Hour, s), 0)
			s.wantReported(closed)
			s.Must(s.gate.TakeOver(t.Context()))
			wantMinutes(t, s.runFor(time.Hour, s), 60)
		})
	}
}

func TestFaultsNeverCloseTheGate(t *testing.T) {
	faults := append(fault.DefaultFaults(), fault.Late, fault.Repeat)
	for name, prepare := range map[string]func(t *testing.T) *site{
		"first start": func(t *testing.T) *site { return newFixture(t).deploy() },
		"rotation":    live,
		"failover":    func(t *testing.T) *site { return live(t).copyAs("live", "standby") },
	} {
		t.Run(name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				s := prepare(t)
				gate := s.faulty(plan)
				for range 3 {
					s.Advance(bucketowner.RotationInterval)
					if status, _ := gate.Maintain(t.Context()); status.State == closed {
						t.Fatalf("%+v", status)
					}
				}
				s.runFor(time.Hour, s)
				plan.Release()
				wantMinutes(t, s.runFor(time.Hour, s), 60)
				if keys := s.tokens(); len(keys) != 1 {
					t.Errorf("the bucket has the tokens %v, want only the latest", keys)
				}
			}, faults...)
		})
	}
}

func TestInterruptedTakeOverCanBeRepeated(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		s := live(t)
		c := s.copyAs("restored", "first")
		err := c.faulty(plan).TakeOver(t.Context())
		if minutes := s.runFor(time.Hour, s, c); minutes[0]+minutes[1] != 60 || err == nil && minutes[0] != 0 {
			t.Errorf("the stores could delete for %v minutes after a takeover that returned %v", minutes, err)
		}
		s.Must(c.gate.TakeOver(t.Context()))
		plan.Release()
		wantMinutes(t, s.runFor(time.Hour, s, c), 0, 60)
	}, append(fault.DefaultFaults(), fault.Late, fault.Repeat)...)
}

// A process that stalls before it publishes can write a generation that has been deleted since.
func TestStalledTakeOverReportsItsFailure(t *testing.T) {
	s := live(t)
	c := s.copyAs("restored", "first")
	plan := fault.NewPlan(fault.Options{Before: func(context.Context) { s.runFor(time.Hour, s) }}, fault.Rule{Op: "put object", Fault: fault.Delay})
	if err := c.faulty(plan).TakeOver(t.Context()); !queue.Is(err, queue.KindConflict) {
		t.Errorf("got %v, want a conflict", err)
	}
	wantMinutes(t, s.runFor(time.Hour, s, c), 60, 0)
}

func TestGateStoreCalls(t *testing.T) {
	s := live(t)
	wantCalls := func(what, want string, call func(*bucketowner.Gate)) {
		t.Helper()
		calls := meter.New()
		call(s.owner.With(calls.Meta(s.records), calls.Blob(s.owner.Blob)).Gate())
		teststore.WantOps(t, what, calls.Snapshot(), want)
	}
	maintain := func(g *bucketowner.Gate) { s.Must(g.Maintain(t.Context())) }
	wantCalls("nothing is due", "get progress 1", maintain)
	s.Advance(bucketowner.RotationInterval)
	wantCalls("a rotation", "delete objects 1, get object 1, get progress 2, list objects 1, put object 1, put progress 1", maintain)
	wantCalls("the check for two deletions", "get object 1, get progress 1, list objects 1", func(g *bucketowner.Gate) {
		s.Must(g.Guard(s.owner.Blob).Delete(t.Context(), "batches/a"))
		s.Must(g.Guard(s.owner.Blob).Delete(t.Context(), "batches/b"))
	})
}

// afterPut calls then before it returns from a Put.
type afterPut struct {
	blob.Store
	then func()
}

func (s afterPut) Put(ctx context.Context, key string, r io.Reader, want blob.Expected) (blob.Info, error) {
	defer s.then()
	return s.Store.Put(ctx, key, r, want)
}

// The original is due to object a rotation after it has read the bucket, however late it has stored what it read.
func TestOriginalObjectsAfterAStalledRotation(t *testing.T) {
	s := live(t)
	c := s.copyAs("live", "snapshot")
	s.Advance(bucketowner.RotationInterval)
	stalling := afterPut{s.owner.Blob, func() { wantMinutes(t, s.runFor(14*time.Minute, c), 0) }}
	s.Must(s.owner.With(s.records, stalling).Gate().Maintain(t.Context()))
	for range 60 {
		wantMinutes(t, s.runFor(time.Minute, c), 0)
		s.Must(s.gate.Maintain(t.Context())) // it has nothing to delete, which would also reveal the snapshot
	}
}

// A takeover can publish its token and then fail, so that the ledger has that token only among the committed ones.
func TestOriginalObjectsAfterAnInterruptedTakeOver(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		s := live(t)
		s.runFor(2*time.Minute, s) // so that no rotation is due soon
		_ = s.faulty(plan).TakeOver(t.Context())
		c := s.copyAs("live", "snapshot")
		wantMinutes(t, s.runFor(time.Hour, c, s)[:1], 0)
	})
}
