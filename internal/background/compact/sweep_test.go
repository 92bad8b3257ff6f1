package compact_test

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// Whatever a produce request or an edit leaves behind when it fails at any step is eventually deleted. Referenced bytes
// are not.
func TestSweepDeletesOrphansOfFailedRequests(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		f.CreateTopic("one", topics.Config{})
		f.CreateTopic("two", topics.Config{MinSegments: 2})
		f.CreateTopic("late", topics.Config{DefaultDelay: 100 * time.Hour, MaxDelay: 1000 * time.Hour})
		f.Send("two", large(4)...)
		f.Send("late", large(3)...)
		sys := f.NewProcess(testsys.WithFaults(plan))
		for _, topic := range []string{"one", "late"} {
			_, _ = sys.Produce.Produce(t.Context(), produce.Request{Topic: topic, Messages: large(2)})
		}
		for _, topic := range []string{"two", "late"} { // payload records
			_, _ = sys.Produce.Produce(t.Context(), produce.Request{Topic: topic, Messages: sized(4, 100)})
		}
		listed, _, err := f.Delay.List(t.Context(), "late", delay.ListOptions{Limit: 1})
		f.Must(err)
		body, wait := bytes.Repeat([]byte{'z'}, 9000), 50*time.Hour
		_, _ = sys.Delay.Edit(t.Context(), "late", listed[0].ID, delay.Edit{Body: &body})
		_, _ = sys.Delay.Edit(t.Context(), "late", listed[0].ID, delay.Edit{Delay: &wait})
		plan.Heal()
		f.Advance(3 * time.Hour)
		f.collectAll()
		f.sweep()
		f.collectAll() // collects the objects that lacked some owners
		f.Audit()
		if n := f.sweep(); n != 0 {
			t.Errorf("a sweep right after another deleted %d, want 0", n)
		}
	})
}

// A request that crashes between two segments leaves bytes with fewer owners than their refs state. They are kept while
// they have any owner, and deleted afterwards.
func TestPartlyCommittedObjectIsCollected(t *testing.T) {
	for name, size := range map[string]int{"object": 9000, "payload record": 300} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.targetBytes = 1_000
			m := f.newTopic("two", topics.Config{MinSegments: 2})
			// The order of the two appends is random, and the crash may hit both.
			for rolled := false; !rolled; {
				plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "append", Nth: 2, Fault: fault.CrashBefore})
				sys := f.NewProcess(testsys.WithMeta(fault.Meta(f.Records, plan)))
				_, _ = sys.Produce.Produce(t.Context(), produce.Request{Topic: "two", Messages: sized(4, size)})
				for _, seg := range m.Open {
					rolled = rolled || len(f.QueryAll(record.HeadPK(seg.ID))) > 1
				}
			}
			want := f.read("two")
			f.Advance(3 * time.Hour)
			f.sweep()
			f.wantMessages("swept", f.read("two"), want)
			if len(m.Open) != 2 || len(want) == 0 {
				t.Fatalf("got %d segments and %d messages, want 2 and some", len(m.Open), len(want))
			}
			f.scheduleMerge("two")
			f.collectAll()
			f.wantMessages("in the end", f.read("two"), want)
			f.Audit()
		})
	}
}

// A submission that crashes after it has put its object reference keeps the upload only for a while. A successful one
// keeps it.
func TestFailedSubmissionReleasesItsUpload(t *testing.T) {
	f := newFixture(t)
	m := f.newTopic("one", topics.Config{MinSegments: 2})
	submit := func(name string, fail bool) {
		key := "uploads/" + string(m.ID()) + "/" + name
		f.Must(f.Objects.Put(t.Context(), key, strings.NewReader("body"), blob.Expected{Size: 4}))
		plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "append", Nth: 1, Fault: fault.CrashBefore})
		if !fail {
			plan.Heal()
		}
		sys := f.NewProcess(testsys.WithMeta(fault.Meta(f.Records, plan)))
		_, err := sys.Produce.References(t.Context(), produce.ReferencesRequest{
			Topic: "one", References: []produce.Reference{{Object: key, Key: []byte(name)}},
		})
		if !fail && err != nil {
			t.Fatal(err)
		}
	}
	submit("a", false)
	submit("b", true)
	want := f.read("one")
	f.Advance(23 * time.Hour)
	f.sweep()
	if len(f.ObjectKeys()) != 2 {
		t.Error("an upload was deleted too early")
	}
	f.Advance(12 * time.Hour)
	f.sweep()
	f.collectAll()
	if got := f.ObjectKeys(); len(got) != 1 {
		t.Errorf("got objects %v, want 1", got)
	}
	f.wantMessages("after the sweep", f.read("one"), want)
	f.Audit()
}

// A sweep does not search again for candidates that an earlier one has checked. It reads no segment if there are no new
// candidates, and otherwise only the newer pages.
func TestSweepChecksCandidatesOnce(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", topics.Config{})
	f.fill("one", 400, 0)
	f.Advance(3 * time.Hour)
	cost := func() meter.Snapshot {
		m := meter.New()
		f.Must(f.compactor(m.Meta(f.Records), m.Blob(f.Objects)).Sweep(t.Context()))
		return m.Snapshot()
	}
	first := cost()
	if first.Ops("get head") != 1 || first.Ops("touch") != 0 {
		t.Errorf("the first sweep must read one head and touch none, got\n%s", first)
	}
	if got := cost(); got.Total().Calls != 1 {
		t.Errorf("a sweep right after another must cost one call, got\n%s", got)
	}
	f.Advance(7 * time.Hour)
	if got := cost(); got.Ops("touch") != 0 || got.Ops("query") > 1+record.PayloadShards || got.Ops("get") != 0 {
		t.Errorf("a sweep without new candidates costs\n%s", got)
	}
	f.fill("one", 40, 0)
	f.Advance(7 * time.Hour)
	if got := cost(); got.Ops("get head") != 1 || got.Ops("touch") != 0 || got.Ops("query") > 1+record.PayloadShards+8 {
		t.Errorf("a sweep with few new candidates costs\n%s", got)
	}
	orphan := &record.Payload{ID: record.PayloadID(f.Millis(), f.IDs.ID()), Data: []byte("x")}
	f.Must(f.Records.Apply(t.Context(), meta.Put{Record: orphan, If: meta.Absent(), Version: 1}))
	f.Advance(7 * time.Hour)
	if got := cost(); got.Ops("get head") != 2 || got.Ops("touch") != 1 {
		t.Errorf("a sweep that finds an orphan must abort stalled commits and search again, got\n%s", got)
	}
}

// Each sweep starts with what was stored since the last one. Wherever that falls among the commits of a page, and
// however far the writers' clocks are from the store's, no referenced bytes are deleted.
func TestSweepBetweenCommitsDeletesNothing(t *testing.T) {
	for name, size := range map[string]int{"object": 9000, "payload record": 100} {
		for _, behind := range []time.Duration{0, 10 * time.Minute} {
			t.Run(fmt.Sprintf("%s, clock %v behind", name, behind), func(t *testing.T) {
				f := newFixture(t)
				f.CreateTopic("one", topics.Config{})
				writer := f.NewProcess(withClock(func() time.Time { return f.Now().Add(-behind) }))
				for range 2*queue.RollRefs + 2 {
					f.Must(writer.Produce.Produce(t.Context(), produce.Request{Topic: "one", Messages: sized(1, size)}))
					f.Advance(7 * time.Hour)
					if n := f.sweep(); n != 0 {
						t.Fatalf("a sweep deleted %d, want 0", n)
					}
				}
				if n := len(f.read("one")); n != 2*queue.RollRefs+2 {
					t.Errorf("%d messages are left", n)
				}
				f.Audit()
			})
		}
	}
}

// Copying a bucket, or a restore into other stores, gives the objects new times, long after the commits of their refs. The sweep keeps those
// objects, and still deletes an orphan among them.
func TestSweepKeepsCopiedObjects(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", topics.Config{})
	for range 2*queue.RollRefs + 2 {
		f.Send("one", large(1)...)
	}
	f.Must(f.Objects.Create(t.Context(), blob.PrefixBatches, []byte("orphan")))
	f.Advance(30 * 24 * time.Hour)

	copied := memblob.New(t, f.Now, memblob.Options{IDs: f.IDs})
	page, err := f.Objects.List(t.Context(), "", "", queue.MaxPageSize)
	f.Must(err)
	for _, info := range page.Objects {
		data, err := f.Objects.Get(t.Context(), info.Key, blob.Span{}, nil)
		f.Must(err)
		_, err = copied.Put(t.Context(), info.Key, bytes.NewReader(data), blob.Expected{Size: info.Size})
		f.Must(err)
	}
	f.Advance(3 * time.Hour)
	if n, err := f.compactor(f.Records, copied).Sweep(t.Context()); n != 1 || err != nil {
		t.Errorf("the sweep deleted %d objects with error %v, want only the orphan", n, err)
	}
}

// A writer that stalls between its put and its commit, for less than queue.MaxCommitDelay, keeps its object during a
// sweep.
func TestSweepSparesSlowCommit(t *testing.T) {
	for _, pause := range []time.Duration{time.Minute, 5 * time.Minute, queue.MaxCommitDelay - time.Minute} {
		f := newFixture(t)
		f.CreateTopic("one", topics.Config{})
		slow := &stallingStore{Store: f.Records, match: "append", meanwhile: func() { f.Advance(pause); f.sweep() }}
		got, err := f.NewProcess(testsys.WithMeta(slow)).Produce.Produce(t.Context(), produce.Request{Topic: "one", Messages: large(1)})
		if err == nil {
			err = got.Runs[0].Err
		}
		if err != nil || !slow.stalled || len(f.read("one")) != 1 {
			t.Errorf("a commit that took %v: %v, and %d messages can be read", pause, err, len(f.read("one")))
		}
		f.Audit()
	}
}

// The sweep finds a ref that was not moved when its page was joined with an older one.
func TestSweepFindsRefsInJoinedPages(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", topics.Config{})
	for day := range 4 {
		f.Send("one", sized(1, int(f.targetBytes)*3/4)...) // not worth moving
		for range queue.RollRefs - 1 {
			f.Send("one", sized(1, 1000)...)
		}
		f.Advance(3 * time.Hour)
		f.scheduleMerge("one")
		if got := f.run(); day%2 == 1 && got.NewPages >= got.Pages {
			t.Fatalf("no pages were merged: %+v", got)
		}
		want := f.read("one")
		f.Advance(6 * time.Hour)
		f.sweep()
		f.wantMessages("after a sweep", f.read("one"), want)
	}
	f.collectAll()
	f.Audit()
}

func TestCommitFailsAfterItsObjectWasSwept(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", topics.Config{})
	f.Send("one", large(1)...)
	want := f.read("one")
	slow := &stallingStore{Store: f.Records, match: "append"}
	slow.meanwhile = func() {
		f.Advance(3 * time.Hour)
		if n := f.sweep(); n != 1 {
			t.Errorf("swept %d objects, want the stalled writer's", n)
		}
	}
	got, err := f.NewProcess(testsys.WithMeta(slow)).Produce.Produce(t.Context(), produce.Request{Topic: "one", Messages: large(1)})
	if err == nil {
		err = got.Runs[0].Err
	}
	if !queue.Is(err, queue.KindUnavailable) || !slow.stalled {
		t.Errorf("the late commit returned %v, want Unavailable after a stall", err)
	}
	f.wantMessages("after it", f.read("one"), want)
	f.Audit()
}

// Uploads that were submitted, once or twice, are kept, and the others are deleted. An upload that is being deleted can
// no longer be submitted.
func TestOnlyUnsubmittedUploadsAreSwept(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", topics.Config{})
	once, twice, never := f.upload("one", "once"), f.upload("one", "twice"), f.upload("one", "never")
	late := f.upload("one", "late")
	f.Must(f.submit("one", once, twice, twice))
	f.Advance(25 * time.Hour)
	f.Must(f.submit("one", twice))
	fresh := f.upload("one", "fresh")
	// This submission stalls before it puts its reference, while the upload is swept.
	slow := &stallingStore{Store: f.Records, match: "put hold", meanwhile: func() {
		if n, err := f.compactor(f.Records, f.Objects).Sweep(t.Context()); err != nil || n != 2 {
			t.Errorf("swept %d, %v, want 2", n, err)
		}
	}}
	f.Restart(testsys.WithMeta(slow))
	if err := f.submit("one", late); !queue.Is(err, queue.KindNotFound) {
		t.Errorf("submitting a deleted upload returned %v, want NotFound", err)
	}
	f.Restart()
	if err := f.submit("one", never); !queue.Is(err, queue.KindNotFound) {
		t.Errorf("submitting a deleted upload returned %v, want NotFound", err)
	}
	if err := f.submit("one", fresh); err != nil {
		t.Error(err)
	}
	if got := f.read("one"); len(got) != 5 {
		t.Errorf("got %d messages, want 5", len(got))
	}
	f.collectAll()
	f.Audit()
	// The next sweep is not due yet.
	if n, err := f.compactor(f.Records, f.Objects).Sweep(t.Context()); err != nil || n != 0 {
		t.Errorf("swept %d, %v, want 0", n, err)
	}
}

// An upload is submitted at each store call of the sweep that is about to delete it. If the submission succeeds, the
// message is readable.
func TestUploadSubmittedDuringSweepIsKept(t *testing.T) {
	submitted := 0
	for at, calls := 1, 1; at <= calls; at++ {
		f := newFixture(t)
		f.CreateTopic("one", topics.Config{})
		upload := f.upload("one", "body")
		f.Advance(25 * time.Hour)
		var err error
		submit := func(context.Context) { err = f.submit("one", upload) }
		plan := fault.NewPlan(fault.Options{Before: submit}, fault.Rule{Nth: at, Fault: fault.Delay})
		f.Must(f.compactor(fault.Meta(f.Records, plan), f.Objects).Sweep(t.Context()))
		calls = len(plan.Calls())
		if err != nil && !queue.Is(err, queue.KindNotFound) {
			t.Errorf("at call %d: %v", at, err)
		}
		f.collectAll()
		if err == nil {
			submitted++
			if n := len(f.read("one")); n != 1 {
				t.Errorf("an upload submitted at call %d of %d is gone", at, calls)
			}
		}
		f.Audit()
	}
	if submitted < 3 {
		t.Errorf("%d submissions succeeded, want at least 3", submitted)
	}
}

// deleteMarkers is a bucket in which each listing begins with many empty pages, which take time.
type deleteMarkers struct {
	blob.Store
	pages  int
	wait   func()
	listed map[string]int // empty pages, by prefix
}

func (d *deleteMarkers) List(ctx context.Context, prefix, after string, limit int) (blob.Page, error) {
	text, resumed := strings.CutPrefix(after, "page ")
	if !resumed && after != "" {
		return d.Store.List(ctx, prefix, after, limit)
	}
	n, _ := strconv.Atoi(text)
	if n == d.pages {
		return d.Store.List(ctx, prefix, "", limit)
	}
	d.wait()
	d.listed[prefix]++
	return blob.Page{More: true, Resume: fmt.Sprint("page ", n+1)}, ctx.Err()
}

func (f *fixture) putObject(key string) {
	f.T.Helper()
	f.Must(f.Objects.Put(f.T.Context(), key, strings.NewReader("body"), blob.Expected{Size: 4}))
}

// Three million delete markers before the first object of each prefix take many runs to cross. Each run continues where
// the previous one stopped.
func TestSweepCrossesDeleteMarkers(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFixture(t)
		m := f.newTopic("one", topics.Config{})
		f.Send("one", large(1)...)
		f.putObject("batches/orphan")
		f.putObject("uploads/" + string(m.ID()) + "/abandoned")
		f.Advance(30 * time.Hour)
		bucket := &deleteMarkers{Store: f.Objects, pages: 3000, listed: map[string]int{}, wait: func() {
			time.Sleep(2 * time.Second)
			f.Advance(2 * time.Second)
		}}
		for run := 0; len(f.ObjectKeys()) > 1 || bucket.listed[blob.PrefixUploads] < 2*bucket.pages; run++ {
			ctx, cancel := context.WithTimeout(t.Context(), 270*time.Second)
			_, err := f.compactor(f.Records, bucket).Sweep(ctx)
			cancel()
			if err != nil || run == 100 {
				t.Fatalf("run %d: %v, after the empty pages %v; left are %v", run, err, bucket.listed, f.ObjectKeys())
			}
		}
		if got := bucket.listed[blob.PrefixBatches]; got != bucket.pages {
			t.Errorf("%d empty pages were listed, want each of %d once", got, bucket.pages)
		}
		f.Audit()
	})
}

// An upload that a message refers to does not cost a query in every sweep.
func TestUploadsAreCheckedOnce(t *testing.T) {
	f := newFixture(t)
	m := f.newTopic("one", topics.Config{})
	const kept = 250
	upload := func(name string, n int) (references []produce.Reference) {
		for i := range n {
			key := fmt.Sprintf("uploads/%s/%d%s", m.ID(), i, name)
			f.putObject(key)
			references = append(references, produce.Reference{Object: key})
		}
		return references
	}
	for references := range slices.Chunk(upload("kept", kept), queue.MaxReferences) {
		f.Must(f.Produce.References(t.Context(), produce.ReferencesRequest{Topic: "one", References: references}))
	}
	upload("abandoned", 150)
	// Earlier versions stored the last key.
	old := &record.Progress{Name: "uploads", After: "uploads/" + string(m.ID()) + "/5"}
	f.PutRecord(old)
	f.Advance(20 * time.Hour)
	upload("later", 3)
	f.Advance(5 * time.Hour)
	if n := f.sweep(); n != 150 {
		t.Errorf("the first sweep deleted %d uploads, want 150", n)
	}
	f.Advance(7 * time.Hour)
	f.sweep() // the sweep for orphans checks the references two hours later
	f.Advance(7 * time.Hour)
	counts := meter.New()
	f.Must(f.compactor(counts.Meta(f.Records), counts.Blob(f.Objects)).Sweep(t.Context()))
	if got := counts.Snapshot(); got.Ops("query") != record.PayloadShards || got.Ops("list objects") != 3 {
		t.Errorf("a sweep without new uploads costs\n%s", got)
	}
	f.Advance(6 * time.Hour)
	if n := f.sweep(); n != 3 || len(f.ObjectKeys()) != kept {
		t.Errorf("a later sweep deleted %d uploads and left %d, want 3 and %d", n, len(f.ObjectKeys()), kept)
	}
	f.collectAll()
	f.Audit()
}

// onePayloadShard has payload records only in the first shard, and lists them two at a time.
type onePayloadShard struct{ meta.Store }

func (s onePayloadShard) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if q.PK == record.PayloadPK(0) {
		q.Limit = 2
	} else if q.PK > record.PayloadPK(0) && q.PK < record.PayloadPK(record.PayloadShards) {
		return meta.Page{}, nil
	}
	return s.Store.Query(ctx, q)
}

func TestSweepListsPayloadRecordsWithOneQueryForEachPage(t *testing.T) {
	f := newFixture(t)
	const orphans = 3
	shard, written := record.PayloadPK(0), f.Millis()
	for i, n := 0, 0; n < orphans; i++ {
		if id := record.PayloadID(written, fmt.Sprint(i)); record.PayloadKey(id).PK == shard {
			f.PutRecord(&record.Payload{ID: id, Data: []byte("x")})
			n++
		}
	}
	f.Advance(3 * time.Hour)
	plan := fault.NewPlan(fault.Options{})
	deleted, err := f.compactor(onePayloadShard{fault.Meta(f.Records, plan)}, f.Objects).Sweep(t.Context())
	queries := slices.DeleteFunc(plan.Calls(), func(c fault.Call) bool { return c.Write || !strings.HasPrefix(c.Key, shard) })
	if err != nil || deleted != orphans || len(queries) != 2 {
		t.Errorf("deleted %d records after %d queries, %v; want %d after 2", deleted, len(queries), err, orphans)
	}
}

func TestSweepReportsEachFailedStoreCall(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		f.CreateTopic("one", topics.Config{})
		f.Send("one", large(1)...)
		want := f.ObjectKeys()
		f.putObject(orphanKey)
		f.putObject(blob.PrefixSegments + "orphan")
		f.Advance(3 * time.Hour)
		records, objects := f.Faulty(plan)
		s := f.compactor(confirmedReads{onePayloadShard{records}}, objects)
		_, err := s.Sweep(t.Context())
		f.wantReported(plan, err)
		plan.Heal()
		f.Must(s.Sweep(t.Context()))
		if got := f.ObjectKeys(); !slices.Equal(got, want) {
			t.Errorf("got the objects %q, want %q", got, want)
		}
	}, fault.FailBefore)
}

func TestObjectsOfOtherProgramsAreNeverDeleted(t *testing.T) {
	f := newFixture(t)
	f.newTopic("t", topics.Config{})
	foreign := []string{"batches/2027/report", "batches/report.csv", "files/reports/january.pdf", "uploads/2027/photo", "uploads/photo.jpg"}
	for _, key := range foreign {
		f.Must(f.Objects.Put(t.Context(), key, strings.NewReader("x"), blob.Expected{Size: 1}))
	}
	f.upload("t", "abandoned")
	f.Advance(3 * day)
	f.Must(f.compactor(f.Records, f.Objects).CollectAll(t.Context()))
	if left := f.ObjectKeys(); !slices.Equal(left, foreign) {
		t.Errorf("the bucket has %q, want %q", left, foreign)
	}
	if found := f.Fsck(); len(found) > 0 {
		t.Errorf("fsck finds %q", found)
	}
}
