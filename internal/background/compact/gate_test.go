package compact_test

import (
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/lib/parquet"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// gateFixture is a deployment whose deletion gate is closed.
type gateFixture struct {
	*fixture
	owner *bucketowner.Stores
}

func newGateFixture(t *testing.T) *gateFixture {
	f := &gateFixture{fixture: newFixture(t)}
	f.owner = &bucketowner.Stores{Meta: f.Records, Blob: f.Objects, Clock: f.Now, Table: "copy", Bucket: "shared"}
	f.Must(f.owner.Gate().Suspend(t.Context(), "a restore is running", ""))
	return f
}

// gated starts a process with the gate.
func (f *gateFixture) gated(options ...testsys.Option) *testsys.Process {
	return f.NewProcess(append(options, func(d *system.Deps) {
		d.Gate, d.Compact.TargetBytes = f.owner.With(d.Meta, d.Blob).Gate(), f.targetBytes
		d.Files = func(w io.Writer) compact.FileWriter { return parquet.NewWriter(w) }
	})...)
}

// work runs the compactor and its sweeps twice an hour, and fails if anything becomes overdue.
func (f *gateFixture) work(d time.Duration) (total compact.Report) {
	f.T.Helper()
	s := f.gated().Compact
	for range d / (30 * time.Minute) {
		f.Advance(30 * time.Minute)
		report, err := s.Run(f.T.Context())
		f.Must(err)
		f.Must(s.Sweep(f.T.Context()))
		if overdue, err := s.Overdue(f.T.Context(), time.Minute); overdue || err != nil {
			f.T.Fatalf("overdue: %t, %v", overdue, err)
		}
		total.Pages, total.Files = total.Pages+report.Pages, total.Files+report.Files
	}
	return total
}

func (f *gateFixture) takeOverBucket() { f.Must(f.owner.Gate().TakeOver(f.T.Context())) }

func (f *gateFixture) messageObjects() []string {
	return slices.DeleteFunc(f.ObjectKeys(), blob.IsOwnerKey)
}

func (f *gateFixture) wantKept(keys []string) {
	f.T.Helper()
	for _, key := range keys {
		f.Must(f.Objects.Head(f.T.Context(), key))
	}
}

func TestClosedGatePostponesOnlyDeletionsFromTheBucket(t *testing.T) {
	f := newGateFixture(t)
	for _, name := range []string{"kept", "deleted"} {
		f.newTopic(name, topics.Config{MinSegments: 2})
		f.fill(name, 300, 0)
		f.Must(f.submit(name, f.upload(name, "submitted")))
		f.upload(name, "abandoned, or submitted to the original")
	}
	messages, objects := f.read("kept"), f.messageObjects()
	f.Must(f.Topics.Delete(t.Context(), "deleted"))

	if report := f.work(3 * day); report.Pages == 0 {
		t.Error("nothing was merged")
	}
	f.wantKept(objects)
	payloads := countKind(f.Records.All(), meta.KindPayload)

	f.takeOverBucket()
	f.work(day)
	if left := countKind(f.Records.All(), meta.KindPayload); left != payloads {
		t.Errorf("%d payload records have waited for the gate", payloads-left)
	}
	f.wantMessages("after the takeover", f.read("kept"), messages)
	if found := f.Fsck(); len(found) > 0 {
		t.Errorf("fsck finds %q", found)
	}
	f.Must(f.Topics.Delete(t.Context(), "kept"))
	f.work(day)
	if left := f.messageObjects(); len(left) > 0 {
		t.Errorf("these objects are left: %q", left)
	}
}

func TestClosedGatePostponesFiles(t *testing.T) {
	f := newGateFixture(t)
	f.takeOverBucket()
	config := topics.Config{Files: record.FilesParquet, MinSegments: 2}
	kept, deleted := f.newTopic("kept", config), f.newTopic("deleted", config)
	f.fill("kept", 100, 0)
	f.fill("deleted", 100, 0)
	f.work(2 * day)
	files := append(f.fileKeys(kept), f.fileKeys(deleted)...)

	f.Must(f.owner.Gate().Suspend(t.Context(), "a restore is running", ""))
	f.Must(f.Topics.Delete(t.Context(), "deleted"))
	for n := range 4 {
		f.fill("kept", 200, 1000*(n+1))
		if report := f.work(day); report.Files != 0 {
			t.Errorf("%d files were written", report.Files)
		}
	}
	f.wantKept(files)
	if work := f.QueryAll(record.WorkPK(0)); countKind(work, meta.KindWork) > 6 {
		t.Errorf("the work index has %d records for 2 segments", countKind(work, meta.KindWork))
	}

	f.takeOverBucket()
	f.work(4 * time.Hour)
	f.wantMessages("in the files", f.readFiles(kept), f.readWithoutSlots("kept"))
	if left := f.fileKeys(deleted); len(left) > 0 {
		t.Errorf("these files of the deleted topic are left: %q", left)
	}
}

func countKind(items []meta.Item, kind meta.Kind) int {
	return len(slices.DeleteFunc(slices.Clone(items), func(item meta.Item) bool { return item.Record.Kind() != kind }))
}

// dropUploads leaves garbage records for n objects, which are due.
func (f *gateFixture) dropUploads(n int) {
	f.newTopic("t", topics.Config{})
	for range n {
		key := f.upload("t", "body")
		f.Must(f.Records.Apply(f.T.Context(), record.PutGarbage(f.Millis(), f.IDs, record.Run{Object: key, Count: 1, Total: 1})))
	}
	f.Advance(2 * time.Hour)
}

func TestPostponedDeletionsCostNoQueryForEachObject(t *testing.T) {
	f := newGateFixture(t)
	f.dropUploads(10)
	f.Must(f.gated().Compact.Run(t.Context()))
	f.Advance(time.Hour)
	calls := meter.New()
	f.Must(f.gated(withMeter(calls)).Compact.Run(t.Context()))
	teststore.WantOps(t, "an hour later", calls.Snapshot(),
		"delete drop 1, get object 1, get progress 1, list objects 1, put drop 1, query drop 1, transact 1")
}

func TestPostponedDeletionsSurviveFaults(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newGateFixture(t)
		f.dropUploads(2)
		objects, faulty := f.messageObjects(), f.gated(testsys.WithFaults(plan))
		for range 2 {
			_, _ = faulty.Compact.Run(t.Context())
			f.Advance(time.Hour)
		}
		f.wantKept(objects)
		f.takeOverBucket()
		f.Advance(time.Hour)
		f.Must(f.gated().Compact.Run(t.Context())) // no sweep
		if left := f.messageObjects(); len(left) > 0 {
			t.Errorf("these objects are left: %q", left)
		}
	})
}

type findingList []*fsck.Finding

func (l *findingList) Found(f *fsck.Finding) error {
	*l = append(*l, f)
	return nil
}

func (*findingList) Progress(*fsck.Summary) error { return nil }

func TestRepairRespectsTheGate(t *testing.T) {
	f := newGateFixture(t)
	f.newTopic("t", topics.Config{})
	key := f.upload("t", "submitted to the original")
	f.Advance(3 * day)
	repair := func() *fsck.Finding {
		var found findingList
		f.Must(f.gated().Check(t.Context(), f.Records, nil, fsck.Options{Repair: true}, &found))
		if len(found) != 1 || found[0].Key != key {
			t.Fatalf("fsck finds %+v, want only %s", found, key)
		}
		return found[0]
	}
	if got := repair(); got.Repaired || !strings.Contains(got.Remedy, "spillway takeover --aws --table copy --bucket shared") {
		t.Errorf("with a closed gate: %+v", got)
	}
	f.wantKept([]string{key})
	f.takeOverBucket()
	if got := repair(); !got.Repaired || len(f.messageObjects()) > 0 {
		t.Errorf("with an open gate: %+v, and these objects are left: %q", got, f.messageObjects())
	}
}

// putForeignMergedObject stores a merged object of which only another store has records.
func (f *gateFixture) putForeignMergedObject() {
	f.Must(f.Objects.Put(f.T.Context(), blob.PrefixSegments+f.IDs.ID(), strings.NewReader("merged"), blob.Expected{Size: 6}))
}

func TestMergedObjectsOfAnotherStoreAreSweptAfterATakeOverOrByARepair(t *testing.T) {
	f := newGateFixture(t)
	f.newTopic("t", topics.Config{})
	f.fill("t", 300, 0)
	f.work(day)
	messages := f.read("t")
	f.putForeignMergedObject()
	f.takeOverBucket()
	sweepFor := func(weeks int) []string {
		for range weeks {
			f.Advance(compact.FullSweepInterval)
			f.work(time.Hour)
		}
		return f.Fsck()
	}
	if found := sweepFor(3); len(found) > 0 {
		t.Errorf("after a takeover, fsck finds %q", found)
	}

	f.putForeignMergedObject()
	if found := sweepFor(2); len(found) != 1 {
		t.Errorf("fsck finds %q, want the object that is no longer searched for every week", found)
	}
	f.Must(f.gated().Check(t.Context(), f.Records, nil, fsck.Options{Repair: true}, new(findingList)))
	if found := f.Fsck(); len(found) > 0 {
		t.Errorf("after a repair, fsck finds %q", found)
	}
	f.wantMessages("after the sweeps", f.read("t"), messages)
}
