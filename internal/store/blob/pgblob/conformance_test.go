//go:build postgres

package pgblob

import (
	"context"
	"io"
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/blobtest"
	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

func TestMain(m *testing.M) { servers.Main(m) }

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// databases has the *postgres.DB of each store from open, which the store itself cannot reach.
var databases sync.Map

func dbOf(s *Store) *postgres.DB {
	db, _ := databases.Load(s)
	return db.(*postgres.DB)
}

// open returns a store with connections of its own, as in another process.
func open(t testing.TB, url string, o Options) *Store {
	t.Helper()
	db, err := postgres.Open(t.Context(), url, postgres.Options{})
	must(t, err)
	s := New(db.Bind(), o)
	databases.Store(s, db)
	t.Cleanup(func() {
		s.Close()
		db.Close()
	})
	return s
}

// exec runs SQL in the store's database.
func exec(t testing.TB, s *Store, sql string, args ...any) {
	t.Helper()
	must(t, s.commit(context.Background(), "test", 0, func(b *pgx.Batch) { b.Queue(sql, args...) }))
}

// count returns the result of a query for one number.
func count(t testing.TB, s *Store, sql string) (n int) {
	t.Helper()
	must(t, dbOf(s).Read(context.Background(), "test", func(ctx context.Context, conn *pgx.Conn) error { return conn.QueryRow(ctx, sql).Scan(&n) }))
	return n
}

// wantRows checks the number of rows in each table.
func wantRows(t testing.TB, s *Store, objects, chunks, unpublished int) {
	t.Helper()
	var got [3]int
	for i, table := range []string{"objects", "chunks", "unpublished"} {
		got[i] = count(t, s, "SELECT count(*) FROM spillway."+table)
	}
	if want := [3]int{objects, chunks, unpublished}; got != want {
		t.Fatalf("got %v objects, chunks and unpublished IDs, want %v", got, want)
	}
}

// runSuite runs the conformance suite on n stores that share a database. After each case, a sweep must leave exactly the
// chunks of the objects that exist.
func runSuite(t *testing.T, url string, n int) {
	var stores spread
	for range n {
		stores = append(stores, open(t, url, Options{}))
	}
	s := stores[0]
	blobtest.Run(t, blobtest.Harness{
		New: func(t testing.TB) blob.Store {
			t.Cleanup(func() {
				defer exec(t, s, `WITH o AS (DELETE FROM spillway.objects), u AS (DELETE FROM spillway.unpublished) DELETE FROM spillway.chunks`)
				must(t, s.sweep(context.Background()))
				wantRows(t, s, count(t, s, `SELECT count(*) FROM spillway.objects`),
					count(t, s, `SELECT coalesce(sum(ceil(size / 262144.0)), 0)::int FROM spillway.objects`), 0)
			})
			return stores
		},
		Reopen:    func(t testing.TB, _ blob.Store) blob.Store { return open(t, url, Options{}) },
		HugeBytes: 32 << 20,
	})
}

func TestConformance_Smoke(t *testing.T) { runSuite(t, servers.Database(t), 1) }

func TestConformanceWithThreeStores(t *testing.T) { runSuite(t, servers.Database(t), 3) }

// spread sends each call to a random store.
type spread []*Store

func (s spread) any() *Store { return s[rand.N(len(s))] }

func (s spread) Create(ctx context.Context, prefix string, data []byte) (string, error) {
	return s.any().Create(ctx, prefix, data)
}

func (s spread) Put(ctx context.Context, key string, r io.Reader, want blob.Expected) (blob.Info, error) {
	return s.any().Put(ctx, key, r, want)
}

func (s spread) StartMultipart(ctx context.Context, key string, size int64, contentType string) (blob.Multipart, error) {
	return s.any().StartMultipart(ctx, key, size, contentType)
}

func (s spread) PutPart(ctx context.Context, up blob.Multipart, number int, r io.Reader, want blob.Expected) error {
	return s.any().PutPart(ctx, up, number, r, want)
}

func (s spread) CompleteMultipart(ctx context.Context, up blob.Multipart, crc32c uint32) (blob.Info, error) {
	return s.any().CompleteMultipart(ctx, up, crc32c)
}

func (s spread) AbortMultipart(ctx context.Context, up blob.Multipart) error {
	return s.any().AbortMultipart(ctx, up)
}

func (s spread) Get(ctx context.Context, key string, span blob.Span, dst []byte) ([]byte, error) {
	return s.any().Get(ctx, key, span, dst)
}

func (s spread) Open(ctx context.Context, key string, span blob.Span) (io.ReadCloser, blob.Info, error) {
	return s.any().Open(ctx, key, span)
}

func (s spread) Head(ctx context.Context, key string) (blob.Info, error) {
	return s.any().Head(ctx, key)
}

func (s spread) List(ctx context.Context, prefix, after string, limit int) (blob.Page, error) {
	return s.any().List(ctx, prefix, after, limit)
}

func (s spread) Delete(ctx context.Context, keys ...string) error {
	return s.any().Delete(ctx, keys...)
}
