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

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/blobtest"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// fixture provides the clock. The tests create several tables and buckets of their own.
type fixture struct{ *teststore.Stores }

func newFixture(t *testing.T) *fixture { return &fixture{teststore.New(t, teststore.Options{})} }

// bucket returns an object store that does not fail the test when several tables put the marker.
func (f *fixture) bucket() *memblob.Store { return memblob.New(nil, f.Now, memblob.Options{}) }

func (f *fixture) stores(m meta.Store, b blob.Store) *bucketowner.Stores {
	return &bucketowner.Stores{Meta: m, Blob: blobtest.Checked(f.T, b), Clock: f.Now, Table: "mine", Bucket: "shared"}
}

// send creates a topic with messages of the given sizes, as a process that never claims the bucket does.
func (f *fixture) send(m meta.Store, b blob.Store, sizes ...int) queue.TopicID {
	f.T.Helper()
	sys := testsys.New(f.Stores, system.Deps{Meta: m, Blob: b})
	sys.CreateTopic("t", topics.Config{})
	for _, size := range sizes {
		sys.Send("t", produce.Message{Body: bytes.Repeat([]byte("x"), size)})
	}
	return sys.Topic("t").ID()
}

func (f *fixture) mustClaim(p *bucketowner.Stores) {
	f.T.Helper()
	f.Must(p.Claim(f.T.Context()))
}

// wantRejected checks that the stores are rejected with the bucket's name and the given reason, and that the marker is
// unchanged.
func (f *fixture) wantRejected(p *bucketowner.Stores, why string) {
	f.T.Helper()
	before := f.marker(p.Blob)
	for name, call := range map[string]func(context.Context) error{"check": p.Check, "claim": p.Claim, "claim again": p.Claim} {
		err := call(f.T.Context())
		if !queue.Is(err, queue.KindConflict) || !strings.Contains(err.Error(), `bucket "shared"`) || !strings.Contains(err.Error(), why) {
			f.T.Errorf("%s: %v, want: %s", name, err, why)
		}
	}
	if after := f.marker(p.Blob); after != before {
		f.T.Errorf("the marker was %q and is %q", before, after)
	}
}

func (f *fixture) marker(b blob.Store) string {
	f.T.Helper()
	text, err := b.Get(f.T.Context(), blob.OwnerMarkerKey, blob.Span{}, nil)
	if err != nil && !queue.Is(err, queue.KindNotFound) {
		f.T.Fatal(err)
	}
	return string(text)
}

// restored returns a copy of a table.
func (f *fixture) restored(m *memmeta.Store) *memmeta.Store {
	f.T.Helper()
	out := memmeta.New(f.T)
	for _, item := range m.All() {
		f.Must(out.Apply(f.T.Context(), meta.Put{Record: item.Record, Version: meta.NewVersion(f.IDs)}))
	}
	return out
}

const (
	foreignMessages = "messages of a table other"
	otherBucket     = "the messages of table mine are in another bucket"
)

func TestClaimOfNewStores(t *testing.T) {
	f := newFixture(t)
	m, b := memmeta.New(t), f.bucket()
	if err := f.stores(m, b).Check(t.Context()); err != nil || len(m.All()) > 0 || f.marker(b) != "" {
		t.Fatal("a check of new stores:", err, m.All(), f.marker(b))
	}
	f.mustClaim(f.stores(m, b))
	if !strings.HasSuffix(f.marker(b), " mine") {
		t.Errorf("got marker %q, want the table's name in it", f.marker(b))
	}
	calls := meter.New()
	f.mustClaim(f.stores(calls.Meta(m), calls.Blob(b)))
	if got := calls.Snapshot(); got.Total().Calls != 2 {
		t.Errorf("the next claim must cost 2 calls, got\n%s", got)
	}
	f.wantRejected(f.stores(memmeta.New(t), b),
		foreignMessages+" than mine: use that table, or an empty bucket; it was first used with table mine")
	f.wantRejected(f.stores(m, f.bucket()), otherBucket)
	other := f.bucket()
	f.mustClaim(f.stores(memmeta.New(t), other))
	f.wantRejected(f.stores(m, other), otherBucket)
}

// Stores from before markers existed: the table keeps its bucket, whatever the size of its messages.
func TestTableKeepsBucketWithoutMarker(t *testing.T) {
	for name, size := range map[string]int{"small": 10, "large": 50_000} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			m, b := memmeta.New(t), f.bucket()
			f.send(m, b, size)
			f.Advance(time.Hour)
			empty, used := memmeta.New(t), memmeta.New(t)
			f.send(used, f.bucket(), size)
			if size > 10_000 {
				f.wantRejected(f.stores(empty, b), foreignMessages)
				f.wantRejected(f.stores(used, b), foreignMessages)
			}
			f.mustClaim(f.stores(m, b))
			f.wantRejected(f.stores(empty, b), foreignMessages)
			f.wantRejected(f.stores(used, b), foreignMessages)
		})
	}
}

// In each case one object proves that a table owns a bucket from before markers existed.
func TestEachKindOfEvidenceProvesOwnership(t *testing.T) {
	put := func(f *fixture, b blob.Store, key string) {
		f.Must(b.Put(f.T.Context(), key, strings.NewReader("x"), blob.Expected{Size: 1}))
	}
	for name, fill := range map[string]func(f *fixture, m meta.Store, b blob.Store){
		"upload": func(f *fixture, m meta.Store, b blob.Store) { put(f, b, blob.PrefixUploads+string(f.send(m, b))+"/x") },
		"file": func(f *fixture, m meta.Store, b blob.Store) {
			put(f, b, blob.PrefixFiles+string(f.send(m, b))+"/x.parquet")
		},
		"page": func(f *fixture, m meta.Store, b blob.Store) {
			f.send(m, b, append([]int{50_000}, slices.Repeat([]int{10}, 2*queue.RollRefs)...)...)
		},
		"garbage": func(f *fixture, m meta.Store, b blob.Store) {
			put(f, b, blob.PrefixBatches+"x")
			run := record.Run{Object: blob.PrefixBatches + "x", Count: 1, Total: 1}
			f.Must(m.Apply(f.T.Context(), record.PutGarbage(f.Millis(), f.IDs, run)))
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			m, b := memmeta.New(t), f.bucket()
			fill(f, m, b)
			f.Advance(time.Hour)
			f.wantRejected(f.stores(memmeta.New(t), b), foreignMessages)
			f.mustClaim(f.stores(m, b))
		})
	}
}

// Lambda functions write before the compactor first checks the bucket, and continue even if it is the wrong one.
func TestEarlyWritesAreNoEvidence(t *testing.T) {
	f := newFixture(t)
	prod, b := memmeta.New(t), f.bucket()
	f.send(prod, b, 50_000)
	f.mustClaim(f.stores(prod, b))
	for _, marked := range []bool{true, false} {
		t.Run(fmt.Sprintf("marked %t", marked), func(t *testing.T) {
			first := 24 * time.Hour // however late the first check is
			if !marked {
				first = 5 * time.Minute
				f.Must(b.Delete(t.Context(), blob.OwnerMarkerKey))
			}
			f.Advance(time.Hour)
			m := memmeta.New(t)
			f.send(m, b, 50_000)
			f.Advance(first)
			f.wantRejected(f.stores(m, b), foreignMessages)
			f.Advance(24 * time.Hour)
			f.wantRejected(f.stores(m, b), foreignMessages)
		})
	}
	m, own := memmeta.New(t), f.bucket()
	f.send(m, own, 50_000)
	f.Advance(5 * time.Minute)
	f.mustClaim(f.stores(m, own))
}

// A table that was restored under another name keeps its bucket, even from a backup that is older than the marker.
func TestRestoredTableKeepsBucket(t *testing.T) {
	f := newFixture(t)
	m, b := memmeta.New(t), f.bucket()
	f.send(m, b, 50_000)
	f.Advance(time.Hour)
	before := f.restored(m)
	f.mustClaim(f.stores(m, b))
	f.Advance(time.Hour)
	f.mustClaim(f.stores(f.restored(m), b))
	f.mustClaim(f.stores(before, b))
	f.mustClaim(f.stores(m, b))
}

// An operator overrides a rejection by writing the ID from the error into the marker.
func TestOperatorCanWriteMarker(t *testing.T) {
	f := newFixture(t)
	m, b := memmeta.New(t), f.bucket()
	f.Must(b.Create(t.Context(), blob.PrefixBatches, []byte("x")))
	f.Advance(time.Hour)
	err := f.stores(m, b).Claim(t.Context())
	_, id, found := strings.Cut(err.Error(), "the id of mine is ")
	id = strings.TrimRight(id, ")")
	if !found || id == "" {
		t.Fatal(err)
	}
	f.Must(b.Put(t.Context(), blob.OwnerMarkerKey, strings.NewReader(id+"\n"), blob.Expected{Size: int64(len(id)) + 1}))
	f.mustClaim(f.stores(m, b))
}

// One of several tables gets the bucket, and all processes of a table agree.
func TestOneOfSeveralTablesWins(t *testing.T) {
	for range 50 {
		f := newFixture(t)
		b := f.bucket()
		var won [3]atomic.Int64
		var g errgroup.Group
		for i := range won {
			m := memmeta.New(t)
			for range 3 {
				g.Go(func() error {
					err := f.stores(m, b).Claim(t.Context())
					if err == nil {
						won[i].Add(1)
					} else if queue.Is(err, queue.KindConflict) {
						err = nil
					}
					return err
				})
			}
		}
		f.Must(g.Wait())
		if a, b, c := won[0].Load(), won[1].Load(), won[2].Load(); max(a, b, c) != 3 || a+b+c != 3 {
			t.Fatalf("claims that succeeded, by table: %d, %d, %d", a, b, c)
		}
	}
}

// Wherever a claim stops, the next one completes it, and no other table gets the bucket.
func TestInterruptedClaimIsCompleted(t *testing.T) {
	for name, used := range map[string]bool{"new": false, "older": true} {
		t.Run(name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				f := newFixture(t)
				m, b := memmeta.New(t), f.bucket()
				if used {
					f.send(m, b, 50_000)
					f.Advance(time.Hour)
				}
				if err := f.stores(fault.Meta(m, plan), fault.Blob(b, plan)).Claim(t.Context()); queue.Is(err, queue.KindConflict) {
					t.Error(err)
				}
				plan.Heal()
				f.Advance(time.Hour)
				f.mustClaim(f.stores(m, b))
				f.wantRejected(f.stores(memmeta.New(t), b), foreignMessages)
				f.wantRejected(f.stores(m, f.bucket()), otherBucket)
			})
		})
	}
}

// lossyTable loses its first writes, and reports their outcome as unknown.
type lossyTable struct {
	meta.Store
	lose int
}

func (s *lossyTable) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	s.lose--
	if s.lose >= 0 {
		return meta.Result{}, &queue.Error{Kind: queue.KindOutcomeUnknown}
	}
	return s.Store.Apply(ctx, op)
}

// However many of its attempts are lost, a claim must not succeed on another table's bucket.
func TestLostWritesNeverClaimAForeignBucket(t *testing.T) {
	f := newFixture(t)
	bucket := f.bucket()
	f.mustClaim(f.stores(memmeta.New(t), bucket))
	for lost := range 20 {
		if err := f.stores(&lossyTable{memmeta.New(t), lost}, bucket).Claim(t.Context()); err == nil {
			t.Errorf("after %d lost writes: the claim succeeded, want an error", lost)
		}
	}
}
