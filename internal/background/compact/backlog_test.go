package compact_test

import (
	"context"
	"io"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// changedPageStore rejects the first replacement of a page, as if another process had changed that page.
type changedPageStore struct {
	meta.Store
	changed bool
}

func (s *changedPageStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if put, ok := op.(meta.Put); ok && op.Name() == "put page" && !s.changed {
		s.changed, put.If = true, meta.Absent()
		op = put
	}
	return s.Store.Apply(ctx, op)
}

func TestPayloadMoveContinuesAfterConflict(t *testing.T) {
	f := newTTLFixture(t)
	f.CreateTopic("one", withRetention(topics.Retention{Age: 4 * day}))
	f.sendPages("one", 3, smallBody)
	want := f.read("one")
	f.splitAndArchive("one")
	f.sendPages("one", 3, smallBody)
	f.runDaily(1)
	f.setAge("one", 7*day)
	f.Advance(time.Hour)
	store := &changedPageStore{Store: &slowStore{Store: f.Records, f: f}}
	f.Must(f.tunedCompactor(store, f.Objects, compact.Tuning{MaxRefs: 1}).Run(t.Context()))
	if moving := f.Status("one").MovingPayloads; moving || !store.changed {
		t.Errorf("payloads are left to move: %t, a page was in conflict: %t", moving, store.changed)
	}
	f.advanceWithoutCompactor(5 * day)
	f.wantMessages("after the former age", f.readSegments("one", want), want)
}

func TestMergeWaitsForPayloadMove(t *testing.T) {
	for name, lost := range map[string]bool{"all payloads saved": false, "lost messages remain": true} {
		t.Run(name, func(t *testing.T) {
			f := newTTLFixture(t)
			f.CreateTopic("one", withRetention(topics.Retention{Age: 4 * day}))
			f.sendPages("one", 2, objectBody)
			if lost {
				f.sendPages("one", 1, smallBody)
				f.advanceWithoutCompactor(9 * day)
			}
			f.Advance(time.Hour)
			f.setAge("one", 30*day)
			f.scheduleMerge("one")
			if n, work := f.run().Refs, f.countWork(); n != 0 || work != 1 {
				t.Errorf("during the move %d refs were merged and %d work records are left, want 0 and 1", n, work)
			}
			merged := 0
			for range 8 {
				f.Advance(5 * time.Minute)
				merged += f.run().Refs
			}
			if raised := f.Status("one").Topic.AgeRaised != 0; merged != 8 || raised != lost {
				t.Errorf("after the move %d of 8 refs were merged; AgeRaised is set: %t", merged, raised)
			}
		})
	}
}

// During an outage of the bucket, each merge fails only after its turn is over. A server's run has no deadline.
func TestRunReturnsWhenMergesFailSlowly(t *testing.T) {
	f := newTTLFixture(t)
	for _, name := range []string{"one", "two"} {
		f.CreateTopic(name, topics.Config{})
		f.sendPages(name, 3, objectBody)
		f.scheduleMerge(name)
	}
	f.Advance(time.Hour)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	bucket := &failingBucket{Store: f.Objects, onPut: func(attempt int) {
		f.Advance(3 * time.Minute)
		if attempt == 10 {
			cancel()
		}
	}}
	if _, err := f.compactor(f.Records, bucket).Run(ctx); !queue.Is(err, queue.KindUnavailable) || bucket.attempts != 4 {
		t.Errorf("the run returned %v after %d attempts, want Unavailable after 4", err, bucket.attempts)
	}
}

// failingBucket rejects every put.
type failingBucket struct {
	blob.Store
	attempts int
	onPut    func(attempt int)
}

func (b *failingBucket) Put(context.Context, string, io.Reader, blob.Expected) (blob.Info, error) {
	b.attempts++
	b.onPut(b.attempts)
	return blob.Info{}, &queue.Error{Op: "put object", Kind: queue.KindUnavailable, Message: "the bucket did not respond"}
}

type findingCount int

func (n *findingCount) Found(*fsck.Finding) error  { *n++; return nil }
func (*findingCount) Progress(*fsck.Summary) error { return nil }

func TestOnlyFsckRepairIgnoresOrphanDelay(t *testing.T) {
	for _, tc := range []struct {
		age    time.Duration
		repair bool
		found  findingCount
	}{{3 * day, false, 0}, {3 * day, true, 1}, {30 * day, false, 1}} {
		f := newTTLFixture(t)
		f.Restart(func(d *system.Deps) { d.Profile = system.Lambda() })
		f.CreateTopic("one", topics.Config{})
		f.putObject(orphanKey)
		f.Advance(tc.age)
		var found findingCount
		f.Must(f.Check(t.Context(), f.Records, nil, fsck.Options{Repair: tc.repair}, &found))
		if kept := slices.Contains(f.ObjectKeys(), orphanKey); found != tc.found || kept == tc.repair {
			t.Errorf("%+v: fsck had %d findings; the orphan was kept: %t", tc, found, kept)
		}
	}
}
