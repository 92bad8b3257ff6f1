package compact_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// Dead letters keep the bytes that they share with their source, before and after it is merged. A message that is
// dead-lettered while its source is replaced and deleted is read again.
func TestDeadLettersKeepSharedBytes(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", topics.Config{})
	f.CreateTopic("dead", topics.Config{})
	f.CreateTopic("dead2", topics.Config{})
	sub := topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}
	f.Subscribe("one", "sub", sub)
	sub.DeadLetterTopic = "dead2"
	f.Subscribe("dead", "sub", sub)
	f.fill("one", 200, 0)
	want := f.read("one")
	reject := func(topic string, n int, meanwhile func()) {
		t.Helper()
		slow := &stallingStore{Store: f.Records, match: "put hold", meanwhile: func() {
			if meanwhile != nil {
				meanwhile()
			}
		}}
		sys := f.NewProcess(testsys.WithMeta(slow))
		claimed, err := sys.Consume.Claim(t.Context(), consume.ClaimRequest{
			Topic: topic, Subscription: "sub", MaxMessages: n, Visibility: queue.MaxVisibilityTimeout,
		})
		f.Must(err)
		receipts := testsys.Receipts(claimed)
		errs, err := sys.Consume.Release(t.Context(), topic, "sub", receipts, consume.ReleaseOptions{DeadLetter: true})
		if err != nil || !slow.stalled {
			t.Fatalf("got error %v and stalled %t, want a stall without an error", err, slow.stalled)
		}
		for _, err := range errs {
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	reject("one", 40, nil)
	early := f.read("dead")
	if len(early) != 40 {
		t.Fatalf("got %d dead letters, want 40", len(early))
	}
	f.Advance(queue.CompactAge + time.Minute)
	f.scheduleMerge("one")
	reject("one", 40, func() { f.collectAll() })
	all := f.read("dead")
	if len(all) != 80 {
		t.Fatalf("got %d dead letters, want 80", len(all))
	}
	reject("dead", 20, nil)
	f.collectAll()
	second := f.read("dead2")
	if len(second) != 20 {
		t.Fatalf("got %d dead letters of dead letters, want 20", len(second))
	}
	f.wantMessages("source", f.read("one"), want)
	f.wantMessages("dead", f.read("dead"), all)
	f.Audit()
	// Merging the dead letters releases their references, and the bytes that only those kept.
	f.scheduleMerge("dead")
	f.targetBytes = 1000
	f.collectAll()
	f.wantMessages("dead, compacted", f.read("dead"), all)
	f.wantMessages("second", f.read("dead2"), second)
	f.wantMessages("source", f.read("one"), want)
	f.Audit()
}

// A compactor fails at each of its store calls while it merges two topics whose dead letters and uploads have object
// references.
func TestReleasingReferencesSurvivesFaults_Slow(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		f.targetBytes = 120_000
		f.CreateTopic("one", topics.Config{})
		f.CreateTopic("dead", topics.Config{})
		sub := topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}
		f.Subscribe("one", "sub", sub)
		for range 4 {
			f.Send("one", large(4)...)
		}
		f.deadLetter(f.Process, "one", 16)
		upload := f.upload("one", "payload")
		f.Must(f.submit("one", upload, upload))
		f.rollAll("one", "dead")
		one, dead := f.read("one"), f.read("dead")
		f.Advance(queue.CompactAge + time.Minute)
		s := f.compactor(fault.Meta(f.Records, plan), fault.Blob(f.Objects, plan))
		for range 3 {
			f.scheduleMerge("one")
			f.scheduleMerge("dead")
			_, _ = s.Run(t.Context())
			f.Advance(queue.GracePeriod + 3*time.Minute)
		}
		plan.Heal()
		f.scheduleMerge("one")
		f.scheduleMerge("dead")
		f.recoverAll(plan, fault.CrashAfter)
		f.wantMessages("one", f.read("one"), one)
		f.wantMessages("dead", f.read("dead"), dead)
		f.Audit()
		for _, o := range f.ObjectKeys() {
			if strings.HasPrefix(o, "batches") {
				t.Errorf("not compacted: %s", o)
			}
		}
	})
}

// releaseRecorder records the puts of release records.
type releaseRecorder struct {
	meta.Store
	releases []meta.Put
}

func (n *releaseRecorder) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	for _, op := range ops {
		if put, ok := op.(meta.Put); ok && put.Record.Kind() == meta.KindObjectRelease {
			n.releases = append(n.releases, put)
		}
	}
	return n.Store.Transact(ctx, ops)
}

// A compactor's release record arrives late, or a second time, after another compactor has deleted the object and its
// records. It is deleted if it arrives within a grace period, and the rechecks come to an end.
func TestLateReleaseRecordIsDeleted(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", topics.Config{MinSegments: 4})
	var many []produce.Message
	for i := range 32 {
		many = append(many, produce.Message{Key: fmt.Appendf(nil, "k%d", i), Body: []byte("x")})
	}
	f.Send("one", many...)
	f.Must(f.Topics.Delete(t.Context(), "one"))
	store := &releaseRecorder{Store: f.Records}
	s := f.compactor(store, f.Objects)
	for f.countStored() > 0 {
		f.Advance(queue.GracePeriod)
		f.Must(s.Run(t.Context()))
	}
	if len(store.releases) < 2 {
		t.Fatalf("got %d release records, want an object with several owners", len(store.releases))
	}
	for _, put := range store.releases[:2] {
		f.Must(f.Records.Apply(t.Context(), put))
		f.Advance(queue.GracePeriod)
		f.Must(s.Run(t.Context()))
	}
	f.collectAll()
	f.Audit()
	if left := f.QueryAll(record.WorkPK(0)); len(left) > 0 {
		t.Errorf("%d work records are left, want 0; the first is %+v", len(left), left[0].Record)
	}
}

// A process with cached pages hands out URLs before, during and after a merge. Each object exists until its URLs
// expire.
func TestURLsOutliveCompactions(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", topics.Config{})
	f.fill("one", 200, 0)
	reader, compactor := f.NewProcess(), f.compactor(f.Records, f.Objects)
	f.scheduleMerge("one")
	valid := make(map[string]queue.Millis) // the expiry of the last URL, by object
	replaced := make(map[string]bool)
	for step := range 50 {
		sub := fmt.Sprintf("sub%d", step)
		reader.Subscribe("one", sub, topics.SubscriptionConfig{})
		got, err := reader.Consume.Claim(t.Context(), consume.ClaimRequest{
			Topic: "one", Subscription: sub, MaxMessages: 1000, ByReference: true,
		})
		if err != nil || len(got.Deliveries) == 0 {
			t.Fatalf("claimed %d, %v", len(got.Deliveries), err)
		}
		for i := range got.Deliveries {
			if d := &got.Deliveries[i]; d.Presigned != nil {
				valid[strings.TrimPrefix(d.Presigned.URL, "/")] = d.PresignedExpires
			}
		}
		f.Advance(3 * time.Minute)
		f.Must(compactor.Run(t.Context()))
		there := f.ObjectKeys()
		for object, until := range valid {
			if slices.Contains(there, object) {
				continue
			}
			replaced[object] = true
			if until > f.Millis() {
				t.Fatalf("step %d: %s is gone %v before its URL expires", step, object, until.Sub(f.Millis()))
			}
		}
	}
	if len(replaced) == 0 {
		t.Error("no object was replaced")
	}
}
