//go:build postgres

package pgmeta

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

func replace(i int, from, to meta.Version) meta.Op {
	return meta.Put{Record: name(i), If: meta.At(from), Version: to}
}

// wantVersions compares the versions of the names from 0 on. An absent name has version 0.
func wantVersions(t *testing.T, s *Store, want ...meta.Version) {
	t.Helper()
	for i, version := range want {
		items, err := s.GetAll(t.Context(), []meta.Key{name(i).Key()})
		must(t, err)
		if items[0].Version != version {
			t.Errorf("name %d has version %d, want %d", i, items[0].Version, version)
		}
	}
}

func awaitLockWait(t *testing.T, db *postgres.DB) {
	const blocked = `SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'`
	wait.For(t, "the other transaction to block", func() bool { return count(t, db, blocked) > 0 })
}

func TestOutdatedCacheChangesNothing(t *testing.T) {
	db := openDB(t, servers.Database(t))
	for changed, role := range []string{"updated", "checked", "deleted", "created"} {
		t.Run("the record to be "+role, func(t *testing.T) {
			s := emptyStore(t, db)
			apply(t, s, create(name(0)), create(name(1)), create(name(2)), create(&record.Head{Segment: "s", Range: queue.Ring()}))
			apply(t, newStore(t, db), meta.Put{Record: name(changed), Version: 9})
			appended := appendOf("s", 1, 10)
			err := <-start(t.Context(), s, replace(0, 1, 2), meta.Check{Key: name(1).Key(), If: meta.At(1)},
				meta.Delete{Key: name(2).Key(), If: meta.At(1)}, create(name(3)), appended)
			if failed, ok := meta.AsConditionFailed(err); !ok || failed.Index != changed {
				t.Errorf("got %v, want op %d to fail", err, changed)
			}
			want := []meta.Version{1, 1, 1, 0}
			want[changed] = 9
			wantVersions(t, s, want...)
			if exists(t, s, appended.Payload.Key()) {
				t.Error("the payload was stored")
			}
			if n := db.Stats().Restarts; n != 0 {
				t.Errorf("%d statements failed, which PostgreSQL logs", n)
			}
		})
	}
	t.Run("a condition that fails only in the cache", func(t *testing.T) {
		s := emptyStore(t, db)
		apply(t, s, create(name(0)))
		apply(t, newStore(t, db), replace(0, 1, 2))
		apply(t, s, replace(0, 2, 3))
	})
}

func TestRowRewrittenDuringOptimisticCommit(t *testing.T) {
	address := servers.Database(t)
	db := openDB(t, address)
	other, err := pgx.Connect(t.Context(), address)
	must(t, err)
	defer func() { must(t, other.Close(t.Context())) }()
	deleteFirst := meta.Delete{Key: name(0).Key(), If: meta.At(1)}
	for _, tc := range []struct {
		name      string
		rewritten meta.Version
		ops       []meta.Op
		kind      queue.Kind
		want      []meta.Version
	}{
		{"same frame, one update", 1, []meta.Op{replace(0, 1, 2)}, success, []meta.Version{2, 1}},
		{"same frame, two updates", 1, []meta.Op{replace(0, 1, 2), replace(1, 1, 2)}, success, []meta.Version{2, 2}},
		{"same frame, deletion", 1, []meta.Op{deleteFirst, replace(1, 1, 2)}, success, []meta.Version{0, 2}},
		{"new frame, one update", 9, []meta.Op{replace(0, 1, 2)}, queue.KindConflict, []meta.Version{9, 1}},
		{"new frame, two updates", 9, []meta.Op{replace(0, 1, 2), replace(1, 1, 2)}, queue.KindConflict, []meta.Version{9, 1}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := emptyStore(t, db)
			apply(t, s, create(name(0)), create(name(1)))
			frame, err := record.Encode(nil, &meta.Item{Record: name(0), Version: tc.rewritten})
			must(t, err)
			tx, err := other.Begin(t.Context())
			must(t, err)
			_, err = tx.Exec(t.Context(), `UPDATE spillway.records SET frame = $2 WHERE key = $1`, rowKey(name(0).Key()), frame)
			must(t, err)
			result := start(t.Context(), s, tc.ops...)
			awaitLockWait(t, db)
			apply(t, s, create(name(2))) // a blocked batch does not hold up other records
			must(t, tx.Commit(t.Context()))
			wantKinds(t, []error{<-result}, tc.kind)
			wantVersions(t, s, tc.want...)
		})
	}
}

func TestContendedRowIsLockedForAWhile(t *testing.T) {
	db := openDB(t, servers.Database(t))
	s, other := newStore(t, db), newStore(t, db)
	var version meta.Version
	write := func(s *Store) (evaluations int) {
		version++
		apply(t, s, observed{meta.Put{Record: name(0), Version: version}, func() { evaluations++ }})
		return evaluations
	}
	write(s)
	var got []int
	for range 5 {
		write(other)
		got = append(got, write(s))
	}
	for range maxContention {
		write(s)
	}
	write(other)
	got = append(got, write(s))
	if want := []int{2, 2, 1, 1, 1, 2}; !slices.Equal(got, want) { // a failed optimistic commit adds an evaluation
		t.Errorf("the writes were evaluated %v times, want %v", got, want)
	}
}

// TestProcessDoesNotConflictWithItself overlaps transactions and reads as handoffs, acks and polls do.
func TestProcessDoesNotConflictWithItself(t *testing.T) {
	s := newStore(t, openDB(t, servers.Database(t)))
	var callers sync.WaitGroup
	for caller := range 4 {
		callers.Go(func() {
			for i := range 50 {
				version, evaluations := meta.Version(100*caller+i+1), 0
				_, err := s.Transact(t.Context(), []meta.Op{
					meta.Put{Record: &record.Topic{ID: queue.TopicID(fmt.Sprint(caller))}, Version: version},
					observed{meta.Put{Record: name(0), Version: version}, func() { evaluations++ }},
				})
				if err != nil || evaluations != 1 || !exists(t, s, name(0).Key()) {
					t.Errorf("%d evaluations and the error %v, want 1 and none", evaluations, err)
				}
			}
		})
	}
	callers.Wait()
}

func TestTerminatedSessionFailsNoWrite(t *testing.T) {
	address := servers.Database(t)
	db, err := postgres.Connect(t.Context(), address+"&application_name=terminated", postgres.Options{}) // makes no health checks
	must(t, err)
	t.Cleanup(db.Close)
	admin, s := openDB(t, address), newStore(t, db)
	apply(t, s, create(name(0)))
	execute(t, admin, `SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE application_name = 'terminated'`)
	apply(t, s, create(name(1)))
}

func TestCacheIsBounded(t *testing.T) {
	c := newRowCache()
	frame := make([]byte, cacheBytes/100)
	frame[0] = byte(meta.KindHead)
	for i := range 200 {
		c.storeRead(name(i).Key(), frame[:1], 0, time.Now())
		c.storeRead(name(i).Key(), frame, 0, time.Now())
	}
	if c.get(name(100).Key()).frame != nil || c.get(name(101).Key()).frame == nil {
		t.Error("the cache does not have exactly the last 99 rows")
	}
}

func TestRequestsDoNotOvertakeOnAKey(t *testing.T) {
	s := newScheduler()
	submit := func(keys ...meta.Key) *request {
		r := &request{keys: keys}
		s.submit(r)
		return r
	}
	a, b, c := name(0).Key(), name(1).Key(), name(2).Key()
	submit(a)
	first := s.next(nil)
	both, later, unrelated := submit(a, b), submit(b), submit(c)
	if got := s.next(nil); !slices.Equal(got, []*request{unrelated}) {
		t.Errorf("the concurrent batch has %d requests, want only the unrelated one", len(got))
	}
	if got := s.next(first); !slices.Equal(got, []*request{both, later}) {
		t.Errorf("the next batch has %d requests, want the two that waited", len(got))
	}
}

func TestCachedRecords(t *testing.T) {
	db := openDB(t, servers.Database(t))
	s, key := emptyStore(t, db), name(0).Key()
	want := func(when string, maxAge time.Duration, cached bool) {
		t.Helper()
		if got := s.Cached(key, maxAge); (got != nil) != cached {
			t.Errorf("%s: got %v, want a record: %v", when, got, cached)
		}
	}
	want("before the write", time.Hour, false)
	apply(t, s, create(name(0)))
	written := time.Now()
	want("after the write", time.Hour, true)
	want("older than asked for", time.Since(written), false)
	apply(t, newStore(t, db), replace(0, 1, 2))
	apply(t, s, replace(0, 2, 3))
	want("after a conflict", time.Hour, false)
}
