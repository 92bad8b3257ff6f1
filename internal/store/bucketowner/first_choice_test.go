package bucketowner_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// upgraded returns a deployment as a version without the gate has left it: with a marker, and without a ledger or a token.
func upgraded(t *testing.T) *site {
	s := newFixture(t).deploy()
	s.Must(s.records.Apply(t.Context(), meta.Delete{Key: record.DeletionGateKey()}))
	return s
}

// start does what a starting server and a run of the compactor function do.
func start(ctx context.Context, p *bucketowner.Stores) (bucketowner.Status, error) {
	if err := p.Claim(ctx); err != nil {
		return bucketowner.Status{}, err
	}
	return p.Gate().Maintain(ctx)
}

func TestOnlyANewStoreChoosesItself(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(s *site)
		isNew   bool
	}{
		"empty": {func(*site) {}, true},
		"sends before the first claim": {func(s *site) {
			s.send(s.records, s.owner.Blob, 50_000)
			s.Advance(10 * time.Minute)
		}, true},
		"a wrong bucket at first": {func(s *site) {
			wrong := s.deploy().owner.Blob
			s.send(s.records, wrong, 10)
			s.wantRejected(s.owner.With(s.records, wrong), "messages of a table other")
			s.Advance(time.Hour)
		}, true},
		"an old topic": {func(s *site) {
			s.send(s.records, s.owner.Blob, 10)
			s.Advance(time.Hour)
		}, false},
		"old objects": {func(s *site) {
			s.send(s.records, s.owner.Blob, 50_000)
			s.Advance(time.Hour)
		}, false},
		"empty, but claimed by an older version": {func(s *site) {
			s.mustClaim(&s.owner)
			s.Must(s.records.Apply(s.T.Context(), meta.Delete{Key: record.DeletionGateKey()}))
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			s := newFixture(t).newSite()
			c.prepare(s)
			before, after := closed, closed
			if c.isNew {
				before, after = waiting, open
			}
			s.want(before)
			s.Must(start(t.Context(), &s.owner))
			s.wantReported(after)
		})
	}
}

func TestEmptyTableOnABucketWithOldObjectsIsNotNew(t *testing.T) {
	s := newFixture(t).newSite()
	s.send(memmeta.New(t), s.owner.Blob, 50_000)
	s.Advance(time.Hour)
	s.want(closed)
}

func TestInterruptedFirstStartNeedsNoTakeover(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		s := newFixture(t).newSite()
		if status, _ := start(t.Context(), s.owner.With(fault.Meta(s.records, plan), fault.Blob(s.owner.Blob, plan))); status.State == closed {
			t.Fatalf("%+v", status)
		}
		s.Advance(time.Hour)
		s.Must(start(t.Context(), &s.owner))
		plan.Release()
		wantMinutes(t, s.runFor(time.Hour, s), 60)
	}, append(fault.DefaultFaults(), fault.Late, fault.Repeat)...)
}

func TestServersThatStartTogetherOpenTheGate(t *testing.T) {
	for range 50 {
		s := newFixture(t).newSite()
		var servers errgroup.Group
		for range 3 {
			servers.Go(func() error {
				status, err := start(t.Context(), &s.owner)
				if err == nil && status.State != open {
					err = fmt.Errorf("got %+v, want an open gate", status)
				}
				return err
			})
		}
		s.Must(servers.Wait())
		s.wantReported(open)
	}
}

// afterList calls then before it returns from a List.
type afterList struct {
	blob.Store
	then func()
}

func (s afterList) List(ctx context.Context, prefix, after string, limit int) (blob.Page, error) {
	defer s.then()
	return s.Store.List(ctx, prefix, after, limit)
}

func TestTokenThatAppearsDuringACheckIsNotTakenForLost(t *testing.T) {
	s := newFixture(t).deploy()
	slow := s.owner.With(s.records, afterList{s.owner.Blob, func() { s.Must(s.gate.Maintain(t.Context())) }})
	if status, err := slow.Gate().Maintain(t.Context()); err != nil || status.State != open {
		t.Errorf("got %+v, %v, want an open gate", status, err)
	}
}

func TestUpgradedStoreAndItsCopiesAreClosedUntilATakeover(t *testing.T) {
	s := upgraded(t)
	sites := []*site{s.copyAs("staging", "first"), s.copyAs("live", "snapshot"), s.copyAs("live", "first"), s}
	wantMinutes(t, s.runFor(2*time.Hour, sites...), 0, 0, 0, 0)
	const want = "the deletion gate is closed, because no store has been chosen for bucket shared yet, and nothing shows whether table live is " +
		"the original or a copy; if this is the store that you use, and not a copy, run once: spillway takeover --aws --table live --bucket shared"
	if status := s.wantReported(closed); status.Advice() != want || len(s.tokens()) > 0 {
		t.Errorf("got %+v and the tokens %v, want no token and the advice: %s", status, s.tokens(), want)
	}
	s.Must(s.gate.TakeOverFirst(t.Context()))
	wantMinutes(t, s.runFor(2*time.Hour, sites...), 0, 0, 0, 120)
}

func TestStoredUnprotectedStatusIsReplacedAtOnce(t *testing.T) {
	s := upgraded(t)
	ledger := fmt.Sprintf(`{"status":{"state":"unprotected","since":1},"checked_at":%d,"checked_by":{"name":"table live","run":"first"}}`, s.Millis())
	s.Must(s.records.Apply(t.Context(), meta.Put{Record: record.DeletionGateRecord(ledger), Version: meta.NewVersion(s.IDs)}))
	if status, err := bucketowner.ReadStatus(t.Context(), s.records); err != nil || status != (bucketowner.Status{}) {
		t.Errorf("got %+v, %v, want no status", status, err)
	}
	if sign, err := s.gate.SignOfCopy(t.Context()); err != nil || sign != "" {
		t.Errorf("got the sign of a copy %q, %v, want none", sign, err)
	}
	s.Must(s.gate.Maintain(t.Context()))
	s.wantReported(closed)
}

func TestTableThatAStackCreatedChoosesItself(t *testing.T) {
	for name, c := range map[string]struct {
		// prepare returns the stack's table.
		prepare func(s *site) *site
		want    bucketowner.State
	}{
		"upgraded":                   {func(s *site) *site { return s }, open},
		"a server has checked first": {func(s *site) *site { s.runFor(time.Minute, s); return s }, open},
		"older than markers": {func(s *site) *site {
			s = s.newSite()
			s.send(s.records, s.owner.Blob, 50_000)
			s.Advance(time.Hour)
			return s
		}, open},
		"another table has put the marker": {func(s *site) *site { return s.copyAs("created", "first") }, closed},
		"a copy has taken over": {func(s *site) *site {
			s.Must(s.copyAs("restored", "first").gate.TakeOver(s.T.Context()))
			return s
		}, closed},
		"the token is lost": {func(s *site) *site {
			s.Must(s.gate.TakeOver(s.T.Context()))
			s.Must(s.owner.Blob.Delete(s.T.Context(), s.tokens()...))
			s.Advance(time.Hour)
			return s
		}, closed},
	} {
		t.Run(name, func(t *testing.T) {
			s := c.prepare(upgraded(t))
			s.owner.CreatedByStack = true
			s.Must(start(t.Context(), &s.owner))
			s.wantReported(c.want)
		})
	}
}

func TestInterruptedFirstTakeoverCanBeRepeated(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		s := upgraded(t)
		if err := s.faulty(plan).TakeOverFirst(t.Context()); err == nil {
			s.want(open)
		}
		c := s.copyAs("staging", "first")
		wantMinutes(t, s.runFor(time.Hour, c), 0)
		s.Must(s.gate.TakeOverFirst(t.Context()))
		wantMinutes(t, s.runFor(time.Hour, s, c), 60, 0)
	})
}

func TestFirstTakeoverLosesToAStoreThatIsChosenMeanwhile(t *testing.T) {
	s := upgraded(t)
	c := s.copyAs("staging", "first")
	// The copy writes to its table after it has seen the bucket without a token, and before it publishes one.
	racing := meta.Observe(c.records, meta.Listener{BeforeWrite: func(ctx context.Context, _ meta.Write) error { return s.gate.TakeOverFirst(ctx) }})
	if err := c.owner.With(racing, c.owner.Blob).Gate().TakeOverFirst(t.Context()); !queue.Is(err, queue.KindConflict) {
		t.Errorf("got %v, want a Conflict", err)
	}
	wantMinutes(t, s.runFor(time.Hour, s, c), 60, 0)
}

func TestRestoreDeletesOnlyUntilAnotherStoreIsChosen(t *testing.T) {
	s := upgraded(t)
	remove := func() error { return s.owner.Gate().GuardRestore(s.owner.Blob).Delete(t.Context(), "batches/a") }
	s.Must(remove())
	s.Must(s.copyAs("copy", "first").gate.TakeOver(t.Context()))
	if err := remove(); !queue.Is(err, queue.KindFenced) {
		t.Errorf("got %v, want a refusal", err)
	}
}

func TestSignOfCopy(t *testing.T) {
	s := upgraded(t)
	want := func(s *site, part string) {
		t.Helper()
		if got, err := s.gate.SignOfCopy(t.Context()); err != nil || !strings.Contains(got, part) || (got == "") != (part == "") {
			t.Errorf("got %q (error %v), want %q", got, err, part)
		}
	}
	want(s, "of this version")
	s.runFor(time.Hour, s)
	want(s, "")
	want(s.copyAs("staging", "first"), "restored or copied")
	want(s.copyAs("live", "snapshot"), "restarted or restored")
	s.Advance(2 * bucketowner.RotationInterval)
	want(s, "lately")
}
