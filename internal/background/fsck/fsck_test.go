package fsck_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// sendBatch appends nine messages in one object, and returns its key and the ID of the first one.
func (f *fixture) sendBatch(bodyBytes int) (string, queue.MessageID) {
	f.T.Helper()
	req, random := produce.Request{Topic: "orders"}, seed.Source(f.t)
	for range 9 {
		body := make([]byte, bodyBytes)
		_, _ = random.Read(body)
		req.Messages = append(req.Messages, produce.Message{Key: []byte("k"), Body: body})
	}
	got, err := f.Produce.Produce(f.T.Context(), req)
	f.Must(errors.Join(err, got.Runs[0].Err))
	tail := f.head("orders").Tail
	return tail[len(tail)-1].Object, got.Runs[0].ID
}

// An operator uses these IDs to decide what to send again.
func TestLossesNameTheirMessages(t *testing.T) {
	f := newFixture(t, "memory")
	damaged, first := f.sendBatch(20_000)
	gone, _ := f.sendBatch(20_000)
	alsoGone, _ := f.sendBatch(20_000)
	f.sendBatch(20_000)
	f.blob.keys[damaged] = true
	f.Must(f.blob.Delete(t.Context(), gone, alsoGone))
	id := func(n queue.Offset) string {
		return queue.MessageID{Segment: first.Segment, Offset: first.Offset + n}.String()
	}
	type loss struct {
		kind        fsck.Kind
		first, last string
		messages    uint64
	}
	want := map[string]loss{
		damaged: {fsck.Corrupt, id(4), id(4), 1}, gone: {fsck.Missing, id(9), id(17), 9}, alsoGone: {fsck.Missing, id(18), id(26), 9},
	}
	found, sum := f.check(fsck.Options{Data: true})
	for _, finding := range found {
		if got := (loss{finding.Kind, finding.First, finding.Last, finding.Messages}); got != want[finding.Key] ||
			finding.Topic != "orders" {
			t.Errorf("%s of %q: %+v, want %+v", finding.Key, finding.Topic, got, want[finding.Key])
		}
	}
	if len(found) != len(want) || sum.Harm != uint64(len(want)) || sum.Room != 0 {
		t.Errorf("%d findings, want %d: %+v", len(found), len(want), sum)
	}
}

// uncheckedStore is like a bucket that keeps no checksums. It returns other bytes for the object damaged.
type uncheckedStore struct {
	blob.Store
	damaged string
}

func (s uncheckedStore) Open(ctx context.Context, key string, span blob.Span) (io.ReadCloser, blob.Info, error) {
	r, info, err := s.Store.Open(ctx, key, span)
	if err == nil && key == s.damaged {
		err = r.Close()
		r = io.NopCloser(bytes.NewReader(make([]byte, info.Size)))
	}
	info.CRC32C, info.UnknownCRC32C = 0, true
	return r, info, err
}

func TestUploadIsVerifiedByItsMessageIfTheStoreHasNoChecksum(t *testing.T) {
	f := newFixture(t, "memory")
	prefix := blob.PrefixUploads + string(f.Topic("orders").ID()) + "/"
	for _, key := range []string{prefix + "sound", prefix + "damaged"} {
		f.Must(f.blob.Put(t.Context(), key, strings.NewReader("body"), blob.Expected{Size: 4}))
		f.Must(f.Produce.References(t.Context(), produce.ReferencesRequest{Topic: "orders", References: []produce.Reference{{Object: key}}}))
	}
	f.blob.Store = uncheckedStore{f.blob.Store, prefix + "damaged"}
	found, _ := f.check(fsck.Options{Data: true})
	if len(found) != 1 || found[0].Kind != fsck.Corrupt || found[0].Key != prefix+"damaged" || found[0].Messages != 1 {
		t.Errorf("got the findings %+v", found)
	}
}

// A failed store call must end the check. It must neither be reported as a loss nor hide one.
func TestOutageIsNotDamage(t *testing.T) {
	f := newFixture(t, "memory")
	damaged, _ := f.sendBatch(150_000) // too large to be read at once and cached
	f.blob.keys[damaged] = true
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		var s sink
		deps := fsck.Deps{Meta: fault.Meta(f.meta, plan), Scanner: f.meta, Blob: fault.Blob(f.blob, plan), IDs: f.IDs, Clock: f.Now}
		_, err := fsck.Check(t.Context(), deps, fsck.Options{Data: true}, &s)
		if len(plan.Fired()) > 0 && queue.Is(err, queue.KindUnavailable) && len(s.found) == 0 {
			return
		}
		if err != nil || len(s.found) != 1 || s.found[0].Messages != 1 {
			t.Errorf("%d findings, want the one damaged message: %v", len(s.found), err)
		}
	}, fault.FailBefore)
}

// The objects of a lost page look unreferenced, but the page may still be restored.
func TestRepairSparesWhatMayBelongToALoss(t *testing.T) {
	f := newFixture(t, "memory")
	page := f.page("orders")
	f.deleteRecord(page)
	f.put(&record.Cursor{Subscription: f.IDs.Subscription(), Segment: page.Segment})
	f.Advance(50 * time.Hour)
	found, sum := f.check(fsck.Options{Repair: true})
	for _, finding := range found {
		if finding.Repaired {
			t.Errorf("repaired: %+v", finding)
		}
	}
	if sum.Harm != 1 || sum.Room == 0 {
		t.Errorf("unexpected summary: %+v", sum)
	}
	f.put(page)
	if _, sum := f.check(fsck.Options{Data: true}); sum.Harm != 0 {
		t.Errorf("with the page restored: %+v", sum)
	}
}

// A truncated report must not pass for a report without findings.
func TestTruncatedStreamIsAnError(t *testing.T) {
	var out bytes.Buffer
	stream := &fsck.Stream{W: &out, Flush: func() error { return nil }}
	if err := errors.Join(stream.Progress(&fsck.Summary{}), stream.Found(&fsck.Finding{Text: "lost"}), stream.End(&fsck.Summary{Harm: 1}, nil)); err != nil {
		t.Fatal(err)
	}
	whole, s := strings.TrimSpace(out.String()), new(sink)
	if sum, err := fsck.Receive(strings.NewReader(whole), s); err != nil || sum.Harm != 1 || len(s.found) != 1 ||
		s.found[0].Text != "lost" {
		t.Errorf("the whole stream: %+v, %d findings, %v", sum, len(s.found), err)
	}
	for n := range len(whole) {
		if _, err := fsck.Receive(strings.NewReader(whole[:n]), new(sink)); err == nil {
			t.Fatalf("no error for the first %d of %d bytes", n, len(whole))
		}
	}

	out.Reset()
	if err := stream.End(&fsck.Summary{}, &queue.Error{Op: "scan", Kind: queue.KindDenied}); err != nil {
		t.Fatal(err)
	}
	if _, err := fsck.Receive(&out, new(sink)); !queue.Is(err, queue.KindDenied) {
		t.Errorf("a check that failed: %v", err)
	}
	broken := errors.New("broken pipe")
	stream.Flush = func() error { return broken }
	if err := stream.Found(&fsck.Finding{}); !errors.Is(err, broken) {
		t.Errorf("a flush that fails: %v", err)
	}
}

// pagedTopic creates the topic "paged", and returns its pages in order.
func (f *fixture) pagedTopic(cfg topics.Config, pages int) []*record.RefPage {
	f.T.Helper()
	f.Must(f.Topics.Create(f.T.Context(), "paged", cfg))
	for range pages * queue.RollRefs {
		f.send("paged", []byte("x"), 0)
	}
	segment := f.head("paged").Segment
	return slices.DeleteFunc(all[*record.RefPage](f), func(p *record.RefPage) bool { return p.Segment != segment })
}

func TestEachLostPageIsFound(t *testing.T) {
	for name, lost := range map[string][]int{"first": {0}, "middle": {2}, "last": {4}, "two apart": {1, 3}} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, "memory")
			pages := f.pagedTopic(topics.Config{}, 5)
			var got, want []string
			for _, i := range lost {
				f.deleteRecord(pages[i])
				want = append(want, queue.MessageID{Segment: pages[i].Segment, Offset: pages[i].First}.String())
			}
			found, _ := f.check(fsck.Options{})
			for _, finding := range found {
				got = append(got, finding.First)
				if finding.Kind != fsck.Missing || finding.Messages != queue.RollRefs {
					t.Errorf("unexpected finding: %+v", finding)
				}
			}
			if !slices.Equal(got, want) {
				t.Errorf("losses begin at %v, want %v", got, want)
			}
		})
	}
}

// Large batches stay as they are, however many there are. The work record of a repair names the topic if its config
// affects the merge.
func TestOnlySmallBatchesNeedAMerge(t *testing.T) {
	for name, c := range map[string]struct {
		bytes      int64
		retention  topics.Retention
		findings   int
		namesTopic bool
	}{
		"large":                {bytes: 900 << 10},
		"small":                {bytes: 900<<10 - 1, findings: 1},
		"small with retention": {bytes: 900<<10 - 1, retention: topics.Retention{Consumed: time.Hour}, findings: 1, namesTopic: true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, "memory")
			for _, p := range f.pagedTopic(topics.Config{Retention: c.retention}, 2) {
				page := *p
				page.Refs = slices.Clone(p.Refs)
				for i := range page.Refs {
					page.Refs[i].Bytes = c.bytes
				}
				f.deleteRecord(p)
				f.put(&page)
			}
			for _, w := range all[*record.Work](f) {
				f.deleteRecord(w)
			}
			f.Advance(25 * time.Hour)
			var s sink
			_, err := fsck.Check(t.Context(), fsck.Deps{
				Meta: f.meta, Scanner: f.meta, Blob: f.blob, IDs: f.IDs, Clock: f.Now, Compactor: idleCompactor{},
			}, fsck.Options{Repair: true}, &s)
			f.Must(err)
			work := all[*record.Work](f)
			if len(s.found) != c.findings || len(work) != c.findings || len(work) > 0 && (work[0].Topic != "") != c.namesTopic {
				t.Errorf("%d findings, want %d; work records: %+v", len(s.found), c.findings, work)
			}
		})
	}
}

// idleCompactor leaves the records of a repair for the test to inspect.
type idleCompactor struct{}

func (idleCompactor) CollectAll(context.Context) error { return nil }

// The limit protects the capacity of a table that is in use.
func TestReadUnitsLimitTheScan(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFixture(t, "memory")
		f.pagedTopic(topics.Config{}, 5)
		size := 0
		for record, err := range meta.ScanAll(t.Context(), f.meta) {
			f.Must(err)
			size += record.Size
		}
		for units, want := range map[int]time.Duration{0: 0, 1: time.Duration(size) * time.Second / 4096} {
			began := time.Now()
			f.check(fsck.Options{ReadUnits: units})
			if took := time.Since(began); took > want+time.Millisecond || took < want-time.Second {
				t.Errorf("%d bytes at %d units a second took %v, want %v", size, units, took, want)
			}
		}
	})
}

func TestBusySystemHasNoFindings(t *testing.T) { checkBusySystem(t, 5) }

func TestBusySystemHasNoFindingsInALongRun_Slow(t *testing.T) { checkBusySystem(t, 50) }

// checkBusySystem runs checks, which must find nothing, while messages are produced, consumed and compacted, and topics
// are created and deleted.
func checkBusySystem(t *testing.T, checks int) {
	f := newFixture(t, "memory")
	ctx := t.Context()
	var jobs []func() error
	for range 2 {
		jobs = append(jobs, func() error {
			_, err := f.Produce.Produce(ctx, produce.Request{Topic: "orders", Messages: []produce.Message{{Body: make([]byte, 5000)}}})
			return err
		})
	}
	jobs = append(jobs, func() error {
		_, err := f.Consume.Claim(ctx, consume.ClaimRequest{Topic: "orders", Subscription: "billing", MaxMessages: 100, MaxBytes: 1 << 20})
		if queue.KindOf(err) == queue.KindThrottled { // too many in flight
			return nil
		}
		return err
	}, func() error {
		_, _, err := f.Topics.Create(ctx, "short", topics.Config{})
		return errors.Join(err, f.Topics.Delete(ctx, "short"))
	})
	segment := f.head("orders").Segment
	jobs = append(jobs, func() error {
		f.Advance(100 * time.Millisecond)
		_, err := f.meta.Apply(ctx, meta.Put{Record: &record.Work{Due: f.Millis(), Segment: segment}, Version: 1})
		if err == nil {
			_, err = f.Compact.Run(ctx)
		}
		return err
	})
	for round := range checks {
		var workers sync.WaitGroup
		for _, job := range jobs {
			workers.Go(func() {
				for range 20 {
					if err := job(); err != nil && !queue.Is(err, queue.KindConflict) {
						t.Error(err)
						return
					}
					runtime.Gosched() // interleaves the jobs with the check even on one core
				}
			})
		}
		runtime.Gosched()
		found, _ := f.check(fsck.Options{})
		workers.Wait()
		if len(found) > 0 {
			t.Fatalf("check %d: %+v", round, found[0])
		}
	}
}

func TestHealthySystemHasNoFindings(t *testing.T) { checkHealthySystem(t, "memory") }

func TestHealthySystemHasNoFindingsInEveryDriver_Slow(t *testing.T) {
	for driver := range drivers {
		t.Run(driver, func(t *testing.T) { checkHealthySystem(t, driver) })
	}
}

func checkHealthySystem(t *testing.T, driver string) {
	f := newFixture(t, driver)
	found, sum := f.check(fsck.Options{Data: true})
	for _, finding := range found {
		t.Errorf("unexpected finding: %+v", finding)
	}
	if sum.Topics < 3 || sum.Messages < 70 || sum.Objects < 2 || sum.Again || sum.Young > 0 {
		t.Errorf("unexpected summary: %+v", sum)
	}
}

// The note of an upload is no finding at any age, and a repair deletes it only together with the upload's parts.
func TestUploadNotesAreLeftToTheSweep(t *testing.T) {
	f := newFixture(t, "memory")
	up, err := f.blob.StartMultipart(t.Context(), "uploads/"+f.IDs.ID()+"/a", 1, "")
	f.Must(err)
	f.Must(blob.PutNote(t.Context(), f.blob, up.Key, blob.UploadNote{MultipartID: up.ID, Size: up.Size}))
	for _, wait := range []time.Duration{time.Hour, 72 * time.Hour} {
		f.Advance(wait)
		if found, sum := f.check(fsck.Options{Data: true}); len(found) != 0 || sum.Young != 0 {
			t.Errorf("after %v: %d findings, %+v", wait, len(found), sum)
		}
	}
	f.Must(f.blob.Create(t.Context(), blob.PrefixBatches, []byte("something to repair")))
	f.Advance(25 * time.Hour)
	f.check(fsck.Options{Repair: true})
	_, noteErr := blob.GetNote(t.Context(), f.blob, up.Key)
	partErr := f.blob.PutPart(t.Context(), up, 1, strings.NewReader("x"), blob.Expected{Size: 1})
	if !queue.Is(noteErr, queue.KindNotFound) || !queue.Is(partErr, queue.KindNotFound) {
		t.Errorf("after a repair, reading the note gives %v, and storing a part %v", noteErr, partErr)
	}
}

// Unreferenced objects are only counted until they are old enough to be reported.
func TestYoungOrphansAreOnlyCounted(t *testing.T) {
	f := newFixture(t, "memory")
	made := f.Now()
	for _, prefix := range []string{blob.PrefixBatches, blob.PrefixUploads} {
		f.Must(f.blob.Create(t.Context(), prefix, []byte("left over")))
	}
	for _, step := range []struct {
		after        time.Duration
		young, found int
	}{{time.Hour, 2, 0}, {25 * time.Hour, 1, 1}, {49 * time.Hour, 0, 2}} {
		f.Advance(made.Add(step.after).Sub(f.Now()))
		found, sum := f.check(fsck.Options{})
		if len(found) != step.found || sum.Young != uint64(step.young) || sum.YoungBytes != uint64(9*step.young) {
			t.Errorf("after %v: %d findings, %+v", step.after, len(found), sum)
		}
		if want := made.Add(48 * time.Hour); step.young > 0 && !sum.YoungUntil.Truncate(time.Second).Equal(want.Truncate(time.Second)) {
			t.Errorf("after %v YoungUntil is %v, want %v", step.after, sum.YoungUntil, want)
		}
	}
}
