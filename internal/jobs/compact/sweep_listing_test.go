package compact_test

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/queue"
)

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

func (r *rig) putObject(key string) {
	r.t.Helper()
	if _, err := r.blob.Put(r.t.Context(), key, strings.NewReader("body"), blob.Expected{Size: 4}); err != nil {
		r.t.Fatal(err)
	}
}

// TestSweepCrossesDeleteMarkers: three million delete markers before each prefix's first object take many runs to cross. Each run
// continues where the one before it stopped.
func TestSweepCrossesDeleteMarkers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		m := r.create("one", topics.Config{})
		r.send("one", large(1)...)
		r.putObject("batches/orphan")
		r.putObject("uploads/" + string(m.ID()) + "/abandoned")
		r.pass(30 * time.Hour)
		bucket := &deleteMarkers{Store: r.blob, pages: 3000, listed: map[string]int{}, wait: func() {
			time.Sleep(2 * time.Second)
			r.pass(2 * time.Second)
		}}
		for run := 0; len(r.objects()) > 1 || bucket.listed[blob.PrefixUploads] < 2*bucket.pages; run++ {
			ctx, cancel := context.WithTimeout(t.Context(), 270*time.Second)
			_, err := r.compactor(r.meta, bucket).Sweep(ctx)
			cancel()
			if err != nil || run == 100 {
				t.Fatalf("run %d: %v, after the empty pages %v; left are %v", run, err, bucket.listed, r.objects())
			}
		}
		if got := bucket.listed[blob.PrefixBatches]; got != bucket.pages {
			t.Errorf("%d empty pages were listed, want each of %d once", got, bucket.pages)
		}
		r.audit()
	})
}

// TestUploadsAreCheckedOnce: an upload that a message refers to costs no further query at each sweep.
func TestUploadsAreCheckedOnce(t *testing.T) {
	r := newRig(t)
	m := r.create("one", topics.Config{})
	const kept = 250
	upload := func(name string, n int) (references []produce.Reference) {
		for i := range n {
			key := fmt.Sprintf("uploads/%s/%d%s", m.ID(), i, name)
			r.putObject(key)
			references = append(references, produce.Reference{Object: key})
		}
		return references
	}
	for references := range slices.Chunk(upload("kept", kept), queue.MaxReferences) {
		if _, err := r.sys.Produce.References(t.Context(), produce.ReferencesRequest{Topic: "one", References: references}); err != nil {
			t.Fatal(err)
		}
	}
	upload("abandoned", 150)
	// Earlier versions stored the last key.
	old := &record.Progress{Name: "uploads", After: "uploads/" + string(m.ID()) + "/5"}
	if _, err := r.meta.Apply(t.Context(), meta.Put{Record: old, Version: 1}); err != nil {
		t.Fatal(err)
	}
	r.pass(20 * time.Hour)
	upload("later", 3)
	r.pass(5 * time.Hour)
	if n := r.sweep(); n != 150 {
		t.Errorf("the first sweep deleted %d uploads, want 150", n)
	}
	r.pass(7 * time.Hour)
	r.sweep() // the sweep for orphans checks the references two hours later
	r.pass(7 * time.Hour)
	counts := meter.New()
	if _, err := r.compactor(counts.Meta(r.meta), counts.Blob(r.blob)).Sweep(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got := counts.Snapshot(); got.Ops("query") != record.PayloadShards || got.Ops("list objects") != 3 {
		t.Errorf("a sweep without new uploads costs\n%s", got)
	}
	r.pass(6 * time.Hour)
	if n := r.sweep(); n != 3 || len(r.objects()) != kept {
		t.Errorf("a later sweep deleted %d uploads and left %d, want 3 and %d", n, len(r.objects()), kept)
	}
	r.settle()
	r.audit()
}
