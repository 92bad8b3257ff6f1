package fsck_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/fsck"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// pagedTopic creates the topic "paged", and returns its pages in order.
func (r *rig) pagedTopic(cfg topics.Config, pages int) []*record.RefPage {
	r.t.Helper()
	_, _, err := r.sys.Topics.Create(r.t.Context(), "paged", cfg)
	r.must(err)
	for range pages * queue.RollRefs {
		r.send("paged", []byte("x"), 0)
	}
	segment := r.head("paged").Segment
	return slices.DeleteFunc(all[*record.RefPage](r), func(p *record.RefPage) bool { return p.Segment != segment })
}

func TestEachLostPageIsFound(t *testing.T) {
	for name, lost := range map[string][]int{"first": {0}, "middle": {2}, "last": {4}, "two apart": {1, 3}} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, "memory")
			pages := r.pagedTopic(topics.Config{}, 5)
			var got, want []string
			for _, i := range lost {
				r.drop(pages[i])
				want = append(want, queue.MessageID{Segment: pages[i].Segment, Offset: pages[i].First}.String())
			}
			found, _ := r.check(fsck.Options{})
			for _, f := range found {
				if got = append(got, f.First); f.Kind != fsck.Missing || f.Messages != queue.RollRefs {
					t.Errorf("%+v", f)
				}
			}
			if !slices.Equal(got, want) {
				t.Errorf("losses begin at %v, want %v", got, want)
			}
		})
	}
}

// TestOnlySmallBatchesAskForAMerge: large batches stay as they are, however many. A repair names the topic to the compactor if
// its settings matter for the merge.
func TestOnlySmallBatchesAskForAMerge(t *testing.T) {
	for name, c := range map[string]struct {
		bytes      int64
		retention  topics.Retention
		findings   int
		namesTopic bool
	}{
		"large":                {bytes: 1 << 20},
		"small":                {bytes: 1<<20 - 1, findings: 1},
		"small with retention": {bytes: 1<<20 - 1, retention: topics.Retention{Consumed: time.Hour}, findings: 1, namesTopic: true},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, "memory")
			for _, p := range r.pagedTopic(topics.Config{Retention: c.retention}, 2) {
				page := *p
				page.Refs = slices.Clone(p.Refs)
				for i := range page.Refs {
					page.Refs[i].Bytes = c.bytes
				}
				r.drop(p)
				r.put(&page)
			}
			for _, w := range all[*record.Work](r) {
				r.drop(w)
			}
			r.pass(25 * time.Hour)
			var s sink
			_, err := fsck.Check(t.Context(), fsck.Deps{
				Meta: r.meta, Scanner: r.meta, Blob: r.blob, IDs: r.ids, Clock: r.clock, Compactor: idleCompactor{},
			}, fsck.Options{Repair: true}, &s)
			r.must(err)
			work := all[*record.Work](r)
			if len(s.found) != c.findings || len(work) != c.findings || len(work) > 0 && (work[0].Topic != "") != c.namesTopic {
				t.Errorf("%d findings, want %d; work records: %+v", len(s.found), c.findings, work)
			}
		})
	}
}

// idleCompactor leaves the records of a repair for the test to inspect.
type idleCompactor struct{}

func (idleCompactor) CollectAll(context.Context) error { return nil }

// TestReadUnitsLimitTheScan: the limit protects the capacity of a table that is in use.
func TestReadUnitsLimitTheScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, "memory")
		r.pagedTopic(topics.Config{}, 5)
		size := 0
		for record, err := range meta.ScanAll(t.Context(), r.meta) {
			r.must(err)
			size += record.Size
		}
		for units, want := range map[int]time.Duration{0: 0, 1: time.Duration(size) * time.Second / 4096} {
			began := time.Now()
			r.check(fsck.Options{ReadUnits: units})
			if took := time.Since(began); took > want+time.Millisecond || took < want-time.Second {
				t.Errorf("%d bytes at %d units a second took %v, want %v", size, units, took, want)
			}
		}
	})
}
