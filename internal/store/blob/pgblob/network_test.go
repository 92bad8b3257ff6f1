//go:build postgres

package pgblob

import (
	"bytes"
	"context"
	"io"
	"math"
	"net/url"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/proxy"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

// openThroughProxy returns a store with a single connection, which goes through a proxy.
func openThroughProxy(t *testing.T, address string, o Options) (*Store, *proxy.Proxy) {
	t.Helper()
	u, err := url.Parse(address)
	must(t, err)
	p := proxy.New(t, u.Host)
	u.Host, u.RawQuery = p.Addr, "sslmode=disable&pool_max_conns=1"
	return open(t, u.String(), o), p
}

// A write that loses its connection is Unavailable only if the object is absent, and is never stored twice or in part.
func TestLostConnection(t *testing.T) {
	const marker = "the connection is cut here"
	address := servers.Database(t)
	direct := open(t, address, Options{Clock: func() time.Time { return time.Now().Add(2 * uploadIdleLimit) }})
	for _, c := range []struct {
		name           string
		size, markerAt int
		afterCommit    bool
		want           queue.Kind
		stored         bool
	}{
		{"small object, before the commit", 1000, 0, false, queue.KindOutcomeUnknown, false},
		{"small object, after the commit", 1000, 0, true, queue.KindOutcomeUnknown, true},
		{"first piece, before the commit", pieceBytes + 100, 0, false, queue.KindUnavailable, false},
		{"first piece, after the commit", pieceBytes + 100, 0, true, queue.KindUnavailable, false},
		{"last piece, before the commit", pieceBytes + 100, pieceBytes, false, queue.KindOutcomeUnknown, false},
		{"last piece, after the commit", pieceBytes + 100, pieceBytes, true, queue.KindOutcomeUnknown, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			s, p := openThroughProxy(t, address, Options{})
			data := random(c.size)
			copy(data[c.markerAt:], marker)
			p.CutBefore(marker)
			if c.afterCommit {
				p.CutAfter(marker, "COMMIT")
			}
			_, err := s.Create(t.Context(), blob.PrefixBatches, data)
			wantKind(t, err, c.want)
			must(t, direct.sweep(t.Context()))
			if c.stored {
				wantRows(t, direct, 1, c.size/chunkBytes+1, 0)
				page, err := direct.List(t.Context(), "", "", 1)
				must(t, err)
				wantContent(t, s, page.Objects[0].Key, data)
				must(t, s.Delete(t.Context(), page.Objects[0].Key))
			}
			wantRows(t, direct, 0, 0, 0)
		})
	}
}

func TestLostConnectionDuringReadAndDelete(t *testing.T) {
	s, p := openThroughProxy(t, servers.Database(t), Options{})
	data := append(random(2*chunkBytes), "the end"...)
	key, err := s.Create(t.Context(), blob.PrefixBatches, data)
	must(t, err)
	p.CutAfter(key, "the end")
	wantContent(t, s, key, data) // the read is repeated
	if p.Disarm() {
		t.Fatal("the connection was not cut")
	}
	p.CutBefore(key)
	wantKind(t, s.Delete(t.Context(), key), queue.KindOutcomeUnknown)
	wantContent(t, s, key, data)
	p.CutAfter(key, "COMMIT")
	wantKind(t, s.Delete(t.Context(), key), queue.KindOutcomeUnknown)
	wantRows(t, s, 0, 0, 0)
}

func TestUnreachableDatabase(t *testing.T) {
	address := servers.Database(t)
	s, p := openThroughProxy(t, address, Options{})
	p.Cut()
	_, err := s.Head(t.Context(), uploadKey)
	wantKind(t, err, queue.KindUnavailable)
	_, err = s.Create(t.Context(), blob.PrefixBatches, []byte("x"))
	wantKind(t, err, queue.KindUnavailable)
	wantRows(t, open(t, address, Options{}), 0, 0, 0)
}

func TestRoundTrips(t *testing.T) {
	s, p := openThroughProxy(t, servers.Database(t), Options{})
	ctx, data := t.Context(), random(pieceBytes+1)
	var key string
	create := func(size int) func() error {
		return func() (err error) {
			key, err = s.Create(ctx, blob.PrefixBatches, data[:size])
			return err
		}
	}
	for _, c := range []struct {
		name string
		want int
		call func() error
	}{
		{"create 1 MiB", 1, create(1 << 20)},
		{"create two pieces", 2, create(len(data))},
		{"get a span", 1, func() error { _, err := s.Get(ctx, key, blob.Span{Pos: chunkBytes - 5, Len: 10}, nil); return err }},
		{"get all", 1, func() error { _, err := s.Get(ctx, key, blob.Span{}, nil); return err }},
		{"stream all", 3, func() error {
			r, _, err := s.Open(ctx, key, blob.Span{})
			if err == nil {
				_, err = io.Copy(io.Discard, r)
			}
			return err
		}},
		{"head", 1, func() error { _, err := s.Head(ctx, key); return err }},
		{"list", 1, func() error { _, err := s.List(ctx, "", "", 10); return err }},
		{"delete", 1, func() error { return s.Delete(ctx, key) }},
	} {
		// The first call also prepares statements, and a health check may fall into any other.
		least := math.MaxInt
		for i := 0; i < 20 && (i < 2 || least > c.want); i++ {
			before := p.RoundTrips()
			must(t, c.call())
			least = min(least, p.RoundTrips()-before)
		}
		if least != c.want {
			t.Errorf("%s: got %d round trips, want %d", c.name, least, c.want)
		}
	}
}

// Calls that share a transaction get their own results.
func TestSharedTransaction(t *testing.T) {
	s := open(t, servers.Database(t), Options{})
	var batch []*insert
	for i, key := range []string{"uploads/b", "uploads/a", "uploads/a"} {
		in := &insert{data: bytes.Repeat([]byte{'x'}, i+1)}
		in.Info, in.id = blob.Info{Key: key, Size: int64(i + 1), CRC32C: blob.CRC32C(in.data)}, s.opts.IDs.Nonce()
		batch = append(batch, in)
	}
	before := dbOf(s).Stats().Commits
	s.insertAll(context.Background(), opPut, batch)
	if got := dbOf(s).Stats().Commits - before; got != 1 || !batch[0].stored || batch[1].stored == batch[2].stored {
		t.Fatalf("got %d transactions and the results %+v, %+v, %+v; want one with one winner for each key", got, batch[0], batch[1], batch[2])
	}
	wantRows(t, s, 2, 2, 0)
	for _, in := range batch {
		must(t, in.err)
		if in.stored {
			wantContent(t, s, in.Key, in.data)
		}
	}
}

func TestThroughPgBouncer(t *testing.T) {
	s := open(t, servers.PgBouncer(t, servers.Database(t)), Options{})
	for _, size := range []int{10, pieceBytes + 1} {
		data := random(size)
		key, err := s.Create(t.Context(), blob.PrefixBatches, data)
		must(t, err)
		wantContent(t, s, key, data)
		must(t, s.Delete(t.Context(), key))
		must(t, s.sweep(t.Context()))
		wantRows(t, s, 0, 0, 0)
	}
}
