package compact_test

import (
	"bytes"
	"context"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// A compactor stalls before it replaces a page, while another takes over its lease and does the work. When the first
// resumes it changes nothing, and its object is collected.
func TestStalledCompactorChangesNothing(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", topics.Config{})
	f.fill("one", 200, 0)
	want := f.read("one")
	f.Advance(queue.CompactAge + time.Minute)
	f.scheduleMerge("one")
	other := f.compactor(f.Records, f.Objects)
	slow := &stallingStore{Store: f.Records, match: "put page", meanwhile: func() {
		for range 2 { // the first run starts to observe the lease
			if _, err := other.Run(t.Context()); err != nil {
				t.Error(err)
			}
			f.Advance(3 * time.Minute)
		}
	}}
	got, err := f.compactor(slow, f.Objects).Run(t.Context())
	if err != nil || got.Objects != 0 || !slow.stalled {
		t.Errorf("the stalled compactor returned %+v, %v; want a stall, no objects and no error", got, err)
	}
	f.wantMessages("after the race", f.read("one"), want)
	f.collectAll()
	f.wantMessages("after the grace period", f.read("one"), want)
	f.Audit()
}

// A compactor stalls until its intent record is due and another one has recovered the rewrite. It must not use its
// object after that.
func TestRecoveredRewriteCannotComplete(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", topics.Config{})
	f.fill("one", 200, 0)
	want := f.read("one")
	f.Advance(queue.CompactAge + time.Minute)
	f.scheduleMerge("one")
	before := len(f.ObjectKeys())
	slow := &stallingStore{Store: f.Records, match: "put page", meanwhile: func() {
		// Leave only the intent record, so that nobody takes over the lease.
		for _, item := range f.QueryAll(record.WorkPK(0)) {
			if w, ok := item.Record.(*record.Work); ok {
				_, _ = f.Records.Apply(t.Context(), meta.Delete{Key: w.Key(), Kind: w.Kind()})
			}
		}
		for range 2 {
			f.Advance(queue.GracePeriod + 2*time.Minute)
			f.run()
		}
		if n := len(f.ObjectKeys()); n != before {
			t.Errorf("got %d objects, want %d as before the stalled compactor", n, before)
		}
	}}
	if got, err := f.compactor(slow, f.Objects).Run(t.Context()); err != nil || got.Objects != 0 || !slow.stalled {
		t.Errorf("the stalled compactor returned %+v, %v; want a stall, no objects and no error", got, err)
	}
	f.wantMessages("after the race", f.read("one"), want)
	f.collectAll()
	f.wantMessages("after the grace period", f.read("one"), want)
	f.Audit()
}

// A writer that stalls before it puts a page must not bring that page back after a compactor has replaced it.
func TestLateRoll(t *testing.T) {
	f := newFixture(t)
	m := f.newTopic("one", topics.Config{})
	seg := m.Open[0].ID
	var late []meta.Op
	writer := &stallingStore{Store: f.Records, match: "put page"}
	slow := f.NewProcess(testsys.WithMeta(&rollCapturingStore{Store: writer, ops: &late}))
	f.fill("one", 31, 0)
	// The 32nd commit rolls, in a writer whose transaction is held back.
	f.Must(slow.Produce.Produce(t.Context(), produce.Request{
		Topic: "one", Messages: []produce.Message{{Key: []byte("k"), Body: []byte("b")}},
	}))
	if len(late) == 0 {
		t.Fatal("no roll was held up")
	}
	f.fill("one", 200, 1000) // another writer rolls instead
	want := f.read("one")
	f.Advance(queue.CompactAge + time.Minute)
	f.scheduleMerge("one")
	if got := f.run(); got.NewPages >= got.Pages {
		t.Fatalf("the page was not replaced: %+v", got)
	}
	f.collectAll()
	if _, err := f.Records.Transact(t.Context(), late); !meta.IsConditionFailed(err, meta.ReasonTrim) &&
		!meta.IsConditionFailed(err, meta.ReasonExists) {
		t.Errorf("the late roll returned %v, want a failed condition", err)
	}
	// The old page must not return even after its key was deleted.
	for _, item := range f.QueryAll(record.HeadPK(seg)) {
		if p, ok := item.Record.(*record.RefPage); ok && p.First == 0 && len(p.Refs) <= queue.RollRefs {
			t.Error("the first page is the old one")
		}
	}
	f.wantMessages("after the late roll", f.read("one"), want)
	f.Audit()
}

// rollCapturingStore keeps the first transaction that puts a page, and fails it.
type rollCapturingStore struct {
	meta.Store
	ops *[]meta.Op
}

func (c *rollCapturingStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if len(*c.ops) == 0 && strings.HasPrefix(ops[0].Name(), "put page") {
		*c.ops = ops
		return nil, &queue.Error{Op: "transact", Kind: queue.KindUnavailable}
	}
	return c.Store.Transact(ctx, ops)
}

// A reader whose cached pages have outlived the grace period reads them again, and sees no error.
func TestStaleReaderReloadsPages(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", topics.Config{})
	f.Subscribe("one", "sub", topics.SubscriptionConfig{})
	f.fill("one", 200, 0)
	want := f.read("one")
	frozen := f.Now()
	// This process has a frozen clock, so its cached pages never expire. It has not cached the batches.
	stale := f.NewProcess(withClock(func() time.Time { return frozen }))
	f.Must(stale.LogRead.Records(t.Context(), logread.RecordsRequest{Topic: "one", Segment: f.firstSegment("one"), Limit: 1}))
	f.Advance(queue.CompactAge + time.Minute)
	f.scheduleMerge("one")
	f.collectAll()
	got := make(map[queue.MessageID]readMessage)
	for len(got) < len(want) {
		claimed, err := stale.Consume.Claim(t.Context(), consume.ClaimRequest{Topic: "one", Subscription: "sub", MaxMessages: 50})
		if err != nil || len(claimed.Deliveries) == 0 {
			t.Fatalf("after %d of %d messages: %+v, %v", len(got), len(want), claimed, err)
		}
		for _, d := range claimed.Deliveries {
			f.decode(d, got)
		}
	}
	f.wantMessages("claimed", got, want)
	f.wantMessages("read", f.readWith(stale, "one"), want)
}

// A compactor finds an intent record that is due, and stalls before it recovers the rewrite. It must not delete the
// object if pages have come to refer to it in the meantime.
func TestRecoveryKeepsObjectThatCameIntoUse(t *testing.T) {
	f := newFixture(t)
	f.targetBytes = 100_000
	f.CreateTopic("one", topics.Config{})
	f.Send("one", large(8)...)
	f.Send("one", sized(8, 9000)...)
	for range 2 {
		f.Send("one", large(8)...)
	}
	f.rollAll("one")
	want := f.read("one")
	f.targetBytes = 200_000
	f.Advance(queue.CompactAge + time.Minute)
	f.scheduleMerge("one")
	stalled, release := make(chan struct{}), make(chan struct{})
	slow := &stallingStore{Store: f.Records, match: "put page", meanwhile: func() { close(stalled); <-release }}
	done := make(chan compact.Report)
	go func() {
		got, _ := f.compactor(slow, f.Objects).Run(context.Background())
		done <- got
	}()
	<-stalled
	f.Advance(queue.GracePeriod + 2*time.Minute)
	finder := &stallingStore{Store: f.Records, match: "put page", meanwhile: func() {
		close(release)
		if got := <-done; got.Objects != 1 {
			t.Errorf("the stalled compactor reported %+v, want 1 object", got)
		}
	}}
	if got, err := f.compactor(finder, f.Objects).Run(t.Context()); err != nil || got.Deleted != 0 {
		t.Errorf("the recovering compactor returned %+v, %v; want no deletions and no error", got, err)
	}
	f.wantMessages("after the race", f.read("one"), want)
	f.collectAll()
	f.wantMessages("after the grace period", f.read("one"), want)
	f.Audit()
}

// latePut is an object store that calls meanwhile before its first put.
type latePut struct {
	blob.Store
	once      sync.Once
	meanwhile func()
}

func (s *latePut) Put(ctx context.Context, key string, body io.Reader, expected blob.Expected) (blob.Info, error) {
	data, err := io.ReadAll(body)
	if err != nil {
		return blob.Info{}, err
	}
	s.once.Do(s.meanwhile)
	return s.Store.Put(ctx, key, bytes.NewReader(data), expected)
}

// A compactor stalls before it puts its object, until others have done its work and deleted its records. Its late put
// revives nothing, and the object is collected.
func TestLateObjectIsCollected(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", topics.Config{})
	f.fill("one", 200, 0)
	f.rollAll("one")
	want := f.read("one")
	f.Advance(queue.CompactAge + time.Minute)
	f.scheduleMerge("one")
	stalled := false
	other := f.compactor(f.Records, f.Objects)
	slow := &latePut{Store: f.Objects, meanwhile: func() {
		stalled = true
		for range 6 {
			if _, err := other.Run(t.Context()); err != nil {
				t.Error(err)
			}
			f.Advance(queue.GracePeriod)
		}
		for _, item := range f.QueryAll(record.WorkPK(0)) {
			if item.Record.Kind() == meta.KindGarbage {
				t.Errorf("the other compactors left garbage: %+v", item.Record)
			}
		}
	}}
	if got, err := f.compactor(f.Records, slow).Run(t.Context()); err != nil || got.Objects != 0 || !stalled {
		t.Errorf("the late compactor returned %+v, %v; want a stall, no objects and no error", got, err)
	}
	f.wantMessages("after the late put", f.read("one"), want)
	f.collectAll()
	f.wantMessages("later", f.read("one"), want)
	f.Audit()
}

// beforePut calls a function before each put of an object.
type beforePut struct {
	blob.Store
	do func()
}

func (s beforePut) Put(ctx context.Context, key string, body io.Reader, expected blob.Expected) (blob.Info, error) {
	s.do()
	return s.Store.Put(ctx, key, body, expected)
}

// A compactor stalls before it puts its object, and completes its rewrite while another one recovers it. The object
// must be kept if pages refer to it.
func TestObjectPutDuringRecoveryIsKept(t *testing.T) {
	for _, at := range []fault.Rule{{Op: "query*", Key: "s/"}, {Op: "put page"}, {Op: "put drop"}} {
		t.Run(at.Op, func(t *testing.T) {
			f := newFixture(t)
			f.CreateTopic("one", topics.Config{})
			f.fill("one", 200, 0)
			want := f.read("one")
			f.Advance(queue.CompactAge + time.Minute)
			f.scheduleMerge("one")
			stalled, resume, done := make(chan struct{}), make(chan struct{}), make(chan error)
			slow := f.compactor(f.Records, beforePut{f.Objects, sync.OnceFunc(func() { close(stalled); <-resume })})
			go func() {
				_, err := slow.Run(t.Context())
				done <- err
			}()
			<-stalled
			for _, item := range f.QueryAll(record.WorkPK(0)) { // leave only the intent record
				if w, ok := item.Record.(*record.Work); ok {
					_, _ = f.Records.Apply(t.Context(), meta.Delete{Key: w.Key(), Kind: w.Kind()})
				}
			}
			f.Advance(queue.GracePeriod)
			completed := false
			at.Nth, at.Fault = 1, fault.Delay
			plan := fault.NewPlan(fault.Options{Before: func(context.Context) {
				close(resume)
				completed = <-done == nil
			}}, at)
			_, err := f.compactor(fault.Meta(f.Records, plan), f.Objects).Run(t.Context())
			if _, failed := meta.AsConditionFailed(err); err != nil && !failed || !completed {
				t.Fatalf("the stalled compactor completed: %v; the recovering one returned %v", completed, err)
			}
			f.collectAll()
			f.Audit()
			f.wantMessages("after the grace period", f.read("one"), want)
		})
	}
}

// reorderedIntents returns a fixture in which dead letters were merged twice. The intent record of the second merge
// comes first in the work index, and is due now. Those of the first merges are due later by skew.
func reorderedIntents(t *testing.T, skew time.Duration) *fixture {
	f := newFixture(t)
	f.CreateTopic("dead", topics.Config{})
	f.CreateTopic("one", topics.Config{})
	f.Subscribe("one", "sub", topics.SubscriptionConfig{DeadLetterTopic: "dead", MaxDeliveries: 5})
	for range 3 {
		f.sendRequests("one", 4, 1, 100)
		f.deadLetter(f.Process, "one", 4)
		f.rollAll("dead")
	}
	f.Advance(queue.CompactAge + time.Minute)
	f.scheduleMerge("dead")
	got, err := f.tunedCompactor(f.Records, f.Objects, compact.Tuning{TargetBytes: 1000, MaxRefs: 4}).Run(t.Context())
	if err != nil || got.Refs != 24 || got.Objects != 4 {
		t.Fatalf("the scenario merges nothing again: %+v, %v", got, err)
	}
	f.Advance(queue.GracePeriod)
	now := f.Millis()
	for _, item := range f.QueryAll(record.WorkPK(0)) {
		g, ok := item.Record.(*record.Garbage)
		if !ok {
			continue
		}
		f.Must(f.Records.Apply(t.Context(), meta.Delete{Key: g.Key(), Kind: g.Kind()}))
		if move := g.PageMove(); strings.HasSuffix(move.Object, "-f") {
			f.PutRecord(move.Garbage(now, "0", false))
		} else {
			f.PutRecord(move.Garbage(now.Add(skew), g.ID, false))
		}
	}
	return f
}

// The objects of the first merges list the dead letters' object references, which no sweep would release.
func TestReorderedIntentsLeakNothing(t *testing.T) {
	for name, skew := range map[string]time.Duration{"same millisecond": 0, "clock behind": 2 * time.Minute} {
		t.Run(name, func(t *testing.T) {
			f := reorderedIntents(t, skew)
			want := f.read("dead")
			f.wantClean()
			f.wantMessages("dead letters", f.read("dead"), want)
		})
	}
}

func TestReorderedIntentsSurviveFaults_Slow(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := reorderedIntents(t, time.Minute)
		_, _ = f.compactor(fault.Meta(f.Records, plan), fault.Blob(f.Objects, plan)).Run(t.Context())
		plan.Heal()
		f.recoverAll(plan, fault.CrashAfter)
		f.wantClean()
	})
}
