//go:build postgres

package pgblob

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

const (
	uploadKey      = "uploads/large"
	chunksPerPiece = pieceBytes / chunkBytes
)

func random(size int) []byte {
	data := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{byte(size)}).Read(data) // it never fails
	return data
}

func wantKind(t testing.TB, err error, kind queue.Kind) {
	t.Helper()
	if !queue.Is(err, kind) {
		t.Fatalf("got error %v, want one of kind %q", err, kind)
	}
}

func wantContent(t testing.TB, s *Store, key string, want []byte) {
	t.Helper()
	got, err := s.Get(context.Background(), key, blob.Span{}, nil)
	if err != nil || !bytes.Equal(got, want) {
		t.Fatalf("get %s: got %d bytes and error %v, want the %d bytes that were written", key, len(got), err, len(want))
	}
}

// hook is an empty reader that calls a function.
type hook func()

func (h hook) Read([]byte) (int, error) {
	h()
	return 0, io.EOF
}

// putWithPauses uploads data under uploadKey, and calls pause after each part but the last has been stored.
func putWithPauses(s *Store, data []byte, pause func(parts int)) error {
	var parts []io.Reader
	for pos := 0; pos < len(data); pos += pieceBytes {
		if pos > 0 {
			parts = append(parts, hook(func() { pause(pos / pieceBytes) }))
		}
		parts = append(parts, bytes.NewReader(data[pos:min(pos+pieceBytes, len(data))]))
	}
	_, err := s.Put(context.Background(), uploadKey, io.MultiReader(parts...), blob.Expected{Size: int64(len(data))})
	return err
}

// manualClock is safe for concurrent use.
type manualClock struct{ elapsed atomic.Int64 }

func (c *manualClock) now() time.Time          { return time.Unix(1_800_000_000, c.elapsed.Load()) }
func (c *manualClock) advance(d time.Duration) { c.elapsed.Add(int64(d)) }

// wantNothingHeld checks that no session of the store is in a transaction.
func wantNothingHeld(t *testing.T, s *Store) {
	t.Helper()
	const open = `SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND state LIKE 'idle in transaction%'`
	if inUse, n := dbOf(s).Stats().InUse, count(t, s, open); inUse != 0 || n != 0 {
		t.Errorf("%d connections are in use and %d transactions are open, want none", inUse, n)
	}
}

func TestSpansAcrossChunksAndWindows(t *testing.T) {
	s := open(t, servers.Database(t), Options{})
	data := random(getBytes + chunkBytes + 5)
	key, err := s.Create(t.Context(), blob.PrefixBatches, data)
	must(t, err)
	wantContent(t, s, key, data)
	size := int64(len(data))
	for _, span := range []blob.Span{
		{Pos: chunkBytes - 1, Len: 1},
		{Pos: chunkBytes - 1, Len: 2},
		{Pos: chunkBytes, Len: 0},
		{Pos: chunkBytes, Len: chunkBytes},
		{Pos: 7, Len: 2*streamBytes + 1},
		{Pos: size - 6, Len: 6},
		{Pos: size, Len: 0},
		{Pos: 3, Len: size - 4},
	} {
		want := data[span.Pos : span.Pos+span.Len]
		if got, err := s.Get(t.Context(), key, span, []byte("kept")); err != nil || !bytes.Equal(got, append([]byte("kept"), want...)) {
			t.Errorf("get %+v: got %d wrong bytes, error %v", span, len(got), err)
		}
		r, _, err := s.Open(t.Context(), key, span)
		must(t, err)
		if got, err := io.ReadAll(r); err != nil || !bytes.Equal(got, want) {
			t.Errorf("open %+v: got %d wrong bytes, error %v", span, len(got), err)
		}
	}
}

// A short span reads only a few pages, even with a plan that was made while the table was almost empty.
func TestSpanReadsFewPages(t *testing.T) {
	s := open(t, servers.Database(t), Options{})
	key, err := s.Create(t.Context(), blob.PrefixBatches, random(4*chunkBytes))
	must(t, err)
	conn, err := dbOf(s).Dial(t.Context())
	must(t, err)
	defer conn.Close(context.Background()) //nolint:errcheck // the test is over
	execute := fmt.Sprintf(`EXECUTE span('%s', 300000, 301000, %d)`, key, chunkBytes)
	for _, sql := range []string{
		`SET enable_seqscan = off; SET plan_cache_mode = force_generic_plan; ANALYZE spillway.objects, spillway.chunks`,
		`PREPARE span AS ` + readSQL,
		execute,
		`INSERT INTO spillway.chunks SELECT gen_random_uuid(), 1, 'x' FROM generate_series(1, 5000)`,
	} {
		_, err = conn.Exec(t.Context(), sql)
		must(t, err)
	}
	var plans []struct {
		Plan struct {
			Pages int `json:"Shared Hit Blocks"`
		}
	}
	must(t, conn.QueryRow(t.Context(), `EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) `+execute).Scan(&plans))
	if got, limit := plans[0].Plan.Pages, chunkBytes/8192/2; got == 0 || got > limit {
		t.Errorf("the read touched %d pages, want 1 to %d", got, limit)
	}
}

// An upload that takes longer than the idle limit survives sweeps as long as each part arrives in time.
func TestSlowUploadIsInvisibleAndSurvivesSweeps(t *testing.T) {
	clock := new(manualClock)
	s := open(t, servers.Database(t), Options{Clock: clock.now})
	data := random(2*pieceBytes + 1)
	must(t, putWithPauses(s, data, func(parts int) {
		wantNothingHeld(t, s)
		clock.advance(uploadIdleLimit)
		must(t, s.sweep(t.Context()))
		wantRows(t, s, 0, parts*chunksPerPiece, 1)
	}))
	clock.advance(2 * uploadIdleLimit)
	must(t, s.sweep(t.Context()))
	wantRows(t, s, 1, 2*chunksPerPiece+1, 0)
	wantContent(t, s, uploadKey, data)
}

// An upload that has lost chunks fails, whichever part comes next, and leaves nothing behind.
func TestUploadThatLostChunksIsNotPublished(t *testing.T) {
	clock := new(manualClock)
	s := open(t, servers.Database(t), Options{Clock: clock.now})
	for name, lose := range map[string]func(t *testing.T){
		"swept": func(t *testing.T) {
			clock.advance(uploadIdleLimit + time.Millisecond)
			must(t, s.sweep(t.Context()))
			wantRows(t, s, 0, 0, 0)
		},
		"about to be swept": func(t *testing.T) {
			exec(t, s, expireUploadsSQL, clock.now().Add(2*uploadIdleLimit).UnixMilli())
		},
		"lost in a failover": func(t *testing.T) { exec(t, s, `DELETE FROM spillway.chunks WHERE number = 3`) },
	} {
		for at := 1; at <= 2; at++ {
			t.Run(name+" after part "+strconv.Itoa(at), func(t *testing.T) {
				wantKind(t, putWithPauses(s, random(2*pieceBytes+1), func(parts int) {
					if parts == at {
						lose(t)
					}
				}), queue.KindUnavailable)
				must(t, s.sweep(t.Context()))
				wantRows(t, s, 0, 0, 0)
			})
		}
	}
}

// The sweeper leaves an upload alone while its last transaction is running, even if its deadline has passed.
func TestSweepSkipsUploadThatIsBeingPublished(t *testing.T) {
	url, data := servers.Database(t), random(pieceBytes+1)
	s := open(t, url, Options{})
	late := open(t, url, Options{Clock: func() time.Time { return time.Now().Add(10 * uploadIdleLimit) }})
	// An uncommitted row with the same key makes the last transaction wait after it has counted the chunks.
	rival, err := dbOf(s).Dial(t.Context())
	must(t, err)
	defer rival.Close(context.Background()) //nolint:errcheck // the test is over
	_, err = rival.Exec(t.Context(), `BEGIN; INSERT INTO spillway.objects VALUES ('`+uploadKey+`', gen_random_uuid(), 0, 0, 0)`)
	must(t, err)
	done := make(chan error, 1)
	go func() { done <- putWithPauses(s, data, func(int) {}) }()
	wait.For(t, "the last transaction to block", func() bool {
		return count(t, late, `SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'transactionid'`) > 0
	})
	must(t, late.sweep(t.Context()))
	_, err = rival.Exec(t.Context(), `ROLLBACK`)
	must(t, err)
	// On a busy machine the transaction can time out and start again, and the sweep can fall between the two attempts.
	if err := <-done; queue.Is(err, queue.KindUnavailable) && dbOf(s).Stats().Restarts > 0 {
		must(t, late.sweep(t.Context()))
		wantRows(t, s, 0, 0, 0)
	} else {
		must(t, err)
		wantContent(t, s, uploadKey, data)
	}
}

func TestLargePutToTakenKeyLeavesNoChunks(t *testing.T) {
	s := open(t, servers.Database(t), Options{})
	wantKind(t, putWithPauses(s, random(pieceBytes+1), func(int) {
		_, err := s.Put(t.Context(), uploadKey, bytes.NewReader([]byte("first")), blob.Expected{Size: 5})
		must(t, err)
	}), queue.KindExists)
	must(t, s.sweep(t.Context()))
	wantRows(t, s, 1, 1, 0)
	wantContent(t, s, uploadKey, []byte("first"))
}

func TestReaderOfDeletedObjectFails(t *testing.T) {
	s := open(t, servers.Database(t), Options{})
	data := random(streamBytes + 1)
	for _, replaced := range []bool{false, true} {
		must(t, putWithPauses(s, data, nil))
		r, _, err := s.Open(t.Context(), uploadKey, blob.Span{Pos: 0, Len: int64(len(data))})
		must(t, err)
		wantNothingHeld(t, s)
		must(t, s.Delete(t.Context(), uploadKey))
		wantRows(t, s, 0, 0, 0)
		if replaced {
			must(t, putWithPauses(s, random(streamBytes+2), nil))
		}
		got, err := io.ReadAll(r)
		wantKind(t, err, queue.KindNotFound)
		if !bytes.Equal(got, data[:streamBytes]) {
			t.Errorf("got %d bytes before the error, want the first %d of the object", len(got), streamBytes)
		}
	}
}

func TestDamagedChunksAreCorrupt(t *testing.T) {
	s := open(t, servers.Database(t), Options{})
	for damage, span := range map[string]blob.Span{
		`DELETE FROM spillway.chunks WHERE number = 4`:                             {Pos: 10, Len: streamBytes},
		`UPDATE spillway.chunks SET data = substring(data, 1, 9) WHERE number = 1`: {Pos: chunkBytes, Len: 10},
		`UPDATE spillway.chunks SET data = set_bit(data, 0, 1 - get_bit(data, 0))`: {},
	} {
		key, err := s.Create(t.Context(), blob.PrefixBatches, random(streamBytes+100))
		must(t, err)
		exec(t, s, damage)
		_, err = s.Get(t.Context(), key, span, nil)
		wantKind(t, err, queue.KindCorrupt)
		r, _, err := s.Open(t.Context(), key, span)
		if err == nil {
			_, err = io.ReadAll(r)
		}
		wantKind(t, err, queue.KindCorrupt)
	}
}

// Delete removes chunks in bounded transactions, and the sweeper finishes what an interrupted Delete has begun.
func TestDeleteRemovesChunksInBoundedTransactions(t *testing.T) {
	s := open(t, servers.Database(t), Options{})
	kept, err := s.Create(t.Context(), blob.PrefixBatches, []byte("kept"))
	must(t, err)
	// The chunks are tiny, because only their number matters.
	add := func(key string, chunks int) string {
		exec(t, s, `WITH o AS (INSERT INTO spillway.objects VALUES ($1, gen_random_uuid(), 0, 0, 0) RETURNING id)
			INSERT INTO spillway.chunks SELECT id, generate_series(0, $2 - 1), 'x' FROM o`, key, chunks)
		return key
	}
	keys := []string{add("a", 2*purgeChunks+1), add("b", 0), add("c", purgeChunks)}
	before := dbOf(s).Stats().Commits
	must(t, s.Delete(t.Context(), keys...))
	if got := dbOf(s).Stats().Commits - before; got != 4 {
		t.Errorf("got %d transactions, want 4", got)
	}
	wantRows(t, s, 1, 1, 0)

	keys = []string{add("d", 2*purgeChunks+1)}
	_, err = s.purge(t.Context(), "test", func(b *pgx.Batch) { b.Queue(unpublishSQL, keys) })
	must(t, err)
	wantRows(t, s, 1, 1+purgeChunks+1, 1)
	must(t, s.sweep(t.Context()))
	wantRows(t, s, 1, 1, 0)
	wantContent(t, s, kept, []byte("kept"))
}

func BenchmarkCreate(b *testing.B) {
	s := open(b, servers.Database(b), Options{})
	for _, size := range []int{10 << 10, 100 << 10, 1 << 20} {
		for _, callers := range []int{1, 16} {
			b.Run(strconv.Itoa(size>>10)+"KiB/callers="+strconv.Itoa(callers), func(b *testing.B) {
				data := random(size)
				b.SetBytes(int64(size))
				var started atomic.Int64
				var wg sync.WaitGroup
				for range callers {
					wg.Go(func() {
						for started.Add(1) <= int64(b.N) {
							if _, err := s.Create(context.Background(), blob.PrefixBatches, data); err != nil {
								b.Error(err)
							}
						}
					})
				}
				wg.Wait()
			})
		}
	}
}
