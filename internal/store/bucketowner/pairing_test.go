package bucketowner_test

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// rig has a clock that only the test moves.
type rig struct {
	t   *testing.T
	now atomic.Int64
}

func newRig(t *testing.T) *rig {
	r := &rig{t: t}
	r.now.Store(time.Date(2026, 11, 30, 12, 0, 0, 0, time.UTC).UnixMilli())
	return r
}

func (r *rig) clock() time.Time     { return time.UnixMilli(r.now.Load()) }
func (r *rig) pass(d time.Duration) { r.now.Add(d.Milliseconds()) }

// bucket reports nothing: that several tables put the marker is what is tested.
func (r *rig) bucket() *memblob.Store { return memblob.New(nil, r.clock, memblob.Options{}) }

func (r *rig) pair(m meta.Store, b blob.Store) *bucketowner.Stores {
	return &bucketowner.Stores{Meta: m, Blob: b, Clock: r.clock, Table: "mine", Bucket: "shared"}
}

// send makes a topic with a message of a size, as a process does that claims nothing.
func (r *rig) send(m meta.Store, b blob.Store, sizes ...int) queue.TopicID {
	r.t.Helper()
	sys := system.New(system.Deps{Meta: m, Blob: b, Clock: r.clock})
	if _, _, err := sys.Topics.Create(r.t.Context(), "t", topics.Config{}); err != nil {
		r.t.Fatal(err)
	}
	for _, size := range sizes {
		got, err := sys.Produce.Produce(r.t.Context(), produce.Request{Topic: "t", Messages: []produce.Message{{Body: bytes.Repeat([]byte("x"), size)}}})
		if err != nil || got.Runs[0].Err != nil {
			r.t.Fatal(err, got)
		}
	}
	of, err := sys.Topics.Open(r.t.Context(), "t")
	if err != nil {
		r.t.Fatal(err)
	}
	return of.ID()
}

func (r *rig) claimed(p *bucketowner.Stores) {
	r.t.Helper()
	if err := p.Claim(r.t.Context()); err != nil {
		r.t.Fatal(err)
	}
}

// refused holds that a pair is refused by name, and that the bucket is left as it is.
func (r *rig) refused(p *bucketowner.Stores, why string) {
	r.t.Helper()
	before := r.marker(p.Blob)
	for name, ask := range map[string]func(context.Context) error{"check": p.Check, "claim": p.Claim, "claim again": p.Claim} {
		err := ask(r.t.Context())
		if !queue.Is(err, queue.KindConflict) || !strings.Contains(err.Error(), `bucket "shared"`) || !strings.Contains(err.Error(), why) {
			r.t.Errorf("%s: %v, want: %s", name, err, why)
		}
	}
	if after := r.marker(p.Blob); after != before {
		r.t.Errorf("the marker was %q and is %q", before, after)
	}
}

func (r *rig) marker(b blob.Store) string {
	r.t.Helper()
	text, err := b.Get(r.t.Context(), blob.OwnerMarkerKey, blob.Span{}, nil)
	if err != nil && !queue.Is(err, queue.KindNotFound) {
		r.t.Fatal(err)
	}
	return string(text)
}

// restored is a table with the records of another one.
func (r *rig) restored(m *memmeta.Store) *memmeta.Store {
	r.t.Helper()
	out := memmeta.New(r.t)
	for _, item := range m.All() {
		if _, err := out.Apply(r.t.Context(), meta.Put{Record: item.Record, Version: meta.NewVersion(queue.NewIDs(nil))}); err != nil {
			r.t.Fatal(err)
		}
	}
	return out
}

const (
	another = "messages of another table"
	away    = "the messages of table mine are in another one"
)

func TestNew(t *testing.T) {
	r := newRig(t)
	m, b := memmeta.New(t), r.bucket()
	if err := r.pair(m, b).Check(t.Context()); err != nil || len(m.All()) > 0 || r.marker(b) != "" {
		t.Fatal("a check of new stores:", err, m.All(), r.marker(b))
	}
	r.claimed(r.pair(m, b))
	if !strings.HasSuffix(r.marker(b), " mine") {
		t.Errorf("the marker is %q", r.marker(b))
	}
	calls := meter.New()
	r.claimed(r.pair(calls.Meta(m), calls.Blob(b)))
	if got := calls.Snapshot(); got.Total().Calls != 2 {
		t.Errorf("the next claim costs\n%s", got)
	}
	r.refused(r.pair(memmeta.New(t), b), another+" than mine: use that table, or an empty bucket; it was first used with table mine")
	r.refused(r.pair(m, r.bucket()), away)
	other := r.bucket()
	r.claimed(r.pair(memmeta.New(t), other))
	r.refused(r.pair(m, other), away)
}

// TestOlder has stores from before there were markers: the table keeps its bucket, whatever the age of its newest messages.
func TestOlder(t *testing.T) {
	for name, size := range map[string]int{"small": 10, "large": 50_000} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			m, b := memmeta.New(t), r.bucket()
			r.send(m, b, size)
			r.pass(time.Hour)
			empty, used := memmeta.New(t), memmeta.New(t)
			r.send(used, r.bucket(), size)
			if size > 10_000 {
				r.refused(r.pair(empty, b), another)
				r.refused(r.pair(used, b), another)
			}
			r.claimed(r.pair(m, b))
			r.refused(r.pair(empty, b), another)
			r.refused(r.pair(used, b), another)
		})
	}
}

// TestKnownBy has one thing each by which a table knows a bucket from before there were markers.
func TestKnownBy(t *testing.T) {
	put := func(r *rig, b blob.Store, key string) {
		if _, err := b.Put(r.t.Context(), key, strings.NewReader("x"), blob.Expected{Size: 1}); err != nil {
			r.t.Fatal(err)
		}
	}
	for name, fill := range map[string]func(r *rig, m meta.Store, b blob.Store){
		"upload": func(r *rig, m meta.Store, b blob.Store) { put(r, b, blob.PrefixUploads+string(r.send(m, b))+"/x") },
		"file": func(r *rig, m meta.Store, b blob.Store) {
			put(r, b, blob.PrefixFiles+string(r.send(m, b))+"/x.parquet")
		},
		"page": func(r *rig, m meta.Store, b blob.Store) {
			r.send(m, b, append([]int{50_000}, slices.Repeat([]int{10}, 2*queue.RollRefs)...)...)
		},
		"garbage": func(r *rig, m meta.Store, b blob.Store) {
			put(r, b, blob.PrefixBatches+"x")
			run := record.Run{Object: blob.PrefixBatches + "x", Count: 1, Total: 1}
			if _, err := m.Apply(r.t.Context(), record.PutGarbage(queue.MillisOf(r.clock()), queue.NewIDs(nil), run)); err != nil {
				r.t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			m, b := memmeta.New(t), r.bucket()
			fill(r, m, b)
			r.pass(time.Hour)
			r.refused(r.pair(memmeta.New(t), b), another)
			r.claimed(r.pair(m, b))
		})
	}
}

// TestFunctions write before the compactor looks at the bucket for the first time, and go on when it is the wrong one.
func TestFunctions(t *testing.T) {
	r := newRig(t)
	prod, b := memmeta.New(t), r.bucket()
	r.send(prod, b, 50_000)
	r.claimed(r.pair(prod, b))
	for _, marked := range []bool{true, false} {
		t.Run(fmt.Sprintf("marked %t", marked), func(t *testing.T) {
			first := 24 * time.Hour // however late the first look is
			if !marked {
				first = 5 * time.Minute
				if err := b.Delete(t.Context(), blob.OwnerMarkerKey); err != nil {
					t.Fatal(err)
				}
			}
			r.pass(time.Hour)
			m := memmeta.New(t)
			r.send(m, b, 50_000)
			r.pass(first)
			r.refused(r.pair(m, b), another)
			r.pass(24 * time.Hour)
			r.refused(r.pair(m, b), another)
		})
	}
	m, own := memmeta.New(t), r.bucket()
	r.send(m, own, 50_000)
	r.pass(5 * time.Minute)
	r.claimed(r.pair(m, own))
}

// TestRestored: a table that was restored under another name keeps the bucket, also as it was before the bucket had a marker.
func TestRestored(t *testing.T) {
	r := newRig(t)
	m, b := memmeta.New(t), r.bucket()
	r.send(m, b, 50_000)
	r.pass(time.Hour)
	before := r.restored(m)
	r.claimed(r.pair(m, b))
	r.pass(time.Hour)
	r.claimed(r.pair(r.restored(m), b))
	r.claimed(r.pair(before, b))
	r.claimed(r.pair(m, b))
}

// TestByHand: whoever knows better writes the id that the error names into the marker.
func TestByHand(t *testing.T) {
	r := newRig(t)
	m, b := memmeta.New(t), r.bucket()
	if _, err := b.Create(t.Context(), blob.PrefixBatches, []byte("x")); err != nil {
		t.Fatal(err)
	}
	r.pass(time.Hour)
	err := r.pair(m, b).Claim(t.Context())
	_, id, found := strings.Cut(err.Error(), "the id of mine is ")
	if id = strings.TrimRight(id, ")"); !found || id == "" {
		t.Fatal(err)
	}
	if _, err := b.Put(t.Context(), blob.OwnerMarkerKey, strings.NewReader(id+"\n"), blob.Expected{Size: int64(len(id)) + 1}); err != nil {
		t.Fatal(err)
	}
	r.claimed(r.pair(m, b))
}

// TestRace: of several tables one gets the bucket, and all processes of a table agree.
func TestRace(t *testing.T) {
	for range 50 {
		r := newRig(t)
		b := r.bucket()
		var won [3]atomic.Int64
		var g errgroup.Group
		for i := range won {
			m := memmeta.New(t)
			for range 3 {
				g.Go(func() error {
					err := r.pair(m, b).Claim(t.Context())
					if err == nil {
						won[i].Add(1)
					} else if queue.Is(err, queue.KindConflict) {
						err = nil
					}
					return err
				})
			}
		}
		if err := g.Wait(); err != nil {
			t.Fatal(err)
		}
		if a, b, c := won[0].Load(), won[1].Load(), won[2].Load(); max(a, b, c) != 3 || a+b+c != 3 {
			t.Fatalf("claims that succeeded, by table: %d, %d, %d", a, b, c)
		}
	}
}

// TestCrash: wherever a claim stops, the next one ends it, and no other table gets the bucket by that.
func TestCrash(t *testing.T) {
	for name, used := range map[string]bool{"new": false, "older": true} {
		t.Run(name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				r := newRig(t)
				m, b := memmeta.New(t), r.bucket()
				if used {
					r.send(m, b, 50_000)
					r.pass(time.Hour)
				}
				if err := r.pair(fault.Meta(m, plan), fault.Blob(b, plan)).Claim(t.Context()); queue.Is(err, queue.KindConflict) {
					t.Error(err)
				}
				plan.Heal()
				r.pass(time.Hour)
				r.claimed(r.pair(m, b))
				r.refused(r.pair(memmeta.New(t), b), another)
				r.refused(r.pair(m, r.bucket()), away)
			})
		})
	}
}
