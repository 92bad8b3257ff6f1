// Package teststore is the shared test fixture at the store level: a pair of memory stores, a clock that the test
// controls, fault injection, and counts of store calls.
//
// It imports no engine package, so the in-package tests of those can use it. Package testsys adds assembled processes.
package teststore

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/blobtest"
	"github.com/spillway-mq/spillway/internal/store/blob/fileblob"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// TB is the part of testing.TB that *rapid.T also implements.
type TB interface {
	seed.TB
	Context() context.Context
	Error(args ...any)
	Errorf(format string, args ...any)
	Fatal(args ...any)
}

// Options configure New. The zero value selects a clock that only Advance and SetTime move.
type Options struct {
	// Start is the clock's initial time. The default is noon UTC on 30 November 2026.
	Start time.Time
	// Tick advances the clock by one millisecond on every reading, so that later events have later timestamps.
	Tick bool
	// Running makes the clock follow real time, plus whatever Advance has added. Start and Tick are ignored.
	Running bool
	// RealTime uses time.Now, and makes Advance sleep. It is meant for synctest bubbles. Start and Tick are ignored.
	RealTime bool
	// Stream selects one of several sequences of IDs. Under one seed (see package seed), stores with the same Stream
	// draw the same IDs, so a scenario can be repeated call for call.
	Stream byte
}

// Stores is a metadata store and an object store in memory, with their clock. It is safe for concurrent use.
type Stores struct {
	T   TB
	IDs *queue.IDs
	// Records and Objects are the bare stores, for setting up and inspecting state. Calls to them are not counted.
	Records *memmeta.Store
	Objects *memblob.Store
	// Meta and Blob are the same stores for the code under test. Meter counts the calls to them.
	Meta  meta.Store
	Blob  blob.Store
	Meter *meter.Meter

	options Options
	mu      sync.Mutex // guards now and offset
	now     time.Time
	offset  time.Duration // the sum of all advances, for Options.Running
}

// New returns empty stores. They fail t if a caller violates a store contract.
func New(t TB, o Options) *Stores {
	s := &Stores{T: t, IDs: queue.NewIDs(seed.Stream(t, o.Stream)), Meter: meter.New(), options: o, now: o.Start}
	if o.Start.IsZero() {
		s.now = time.Date(2026, 11, 30, 12, 0, 0, 0, time.UTC)
	}
	s.Records, s.Objects = memmeta.New(t), memblob.New(t, s.Now, memblob.Options{IDs: s.IDs})
	s.Meta, s.Blob = s.Meter.Meta(s.Records), s.Meter.Blob(blobtest.Checked(t, s.Objects))
	return s
}

// Faulty returns the stores wrapped so that calls fail as the plan says. Calls are counted, including the failed ones.
func (s *Stores) Faulty(plan *fault.Plan) (meta.Store, blob.Store) {
	return s.Meter.Meta(fault.Meta(s.Records, plan)), s.Meter.Blob(fault.Blob(blobtest.Checked(s.T, s.Objects), plan))
}

// Now returns the clock's time. The method value s.Now is a queue.Clock.
func (s *Stores) Now() time.Time {
	if s.options.RealTime {
		return time.Now()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.options.Running {
		return time.Now().Add(s.offset)
	}
	if s.options.Tick {
		s.now = s.now.Add(time.Millisecond)
	}
	return s.now
}

// Millis returns Now in milliseconds.
func (s *Stores) Millis() queue.Millis { return queue.MillisOf(s.Now()) }

// Advance moves the clock by d, which may be negative. With Options.RealTime it sleeps instead.
func (s *Stores) Advance(d time.Duration) {
	if s.options.RealTime {
		time.Sleep(d)
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.now, s.offset = s.now.Add(d), s.offset+d
}

// SetTime sets the clock. It has no effect with Options.Running or Options.RealTime.
func (s *Stores) SetTime(now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.now = now
}

// Count returns the store calls that were made while f ran.
func (s *Stores) Count(f func()) meter.Snapshot {
	before := s.Meter.Snapshot()
	f()
	return s.Meter.Snapshot().Sub(before)
}

// WantOps checks that f performs exactly the given store ops, written as Ops formats them.
func (s *Stores) WantOps(what, want string, f func()) {
	s.T.Helper()
	WantOps(s.T, what, s.Count(f), want)
}

// Must takes the results of a call and stops the test if the last one is a non-nil error.
func (s *Stores) Must(results ...any) {
	s.T.Helper()
	if err := LastError(results...); err != nil {
		s.T.Fatal(err)
	}
}

// PutRecord writes a record unconditionally.
func (s *Stores) PutRecord(r meta.Record) {
	s.T.Helper()
	s.Must(s.Records.Apply(s.T.Context(), meta.Put{Record: r, Version: meta.NewVersion(s.IDs)}))
}

// QueryAll returns all items of a partition, in key order.
func (s *Stores) QueryAll(pk string) []meta.Item {
	s.T.Helper()
	var items []meta.Item
	for q := (meta.Range{PK: pk, Limit: meta.MaxQueryLimit}); ; {
		page, err := s.Records.Query(s.T.Context(), q)
		s.Must(err)
		items = append(items, page.Items...)
		if !page.More {
			return items
		}
		q.From = meta.After(items[len(items)-1].Record.Key().SK)
	}
}

// ObjectKeys returns the keys of all objects, sorted.
func (s *Stores) ObjectKeys() []string {
	s.T.Helper()
	var keys []string
	for after := ""; ; {
		page, err := s.Objects.List(s.T.Context(), "", after, queue.MaxPageSize)
		s.Must(err)
		for _, o := range page.Objects {
			keys = append(keys, o.Key)
		}
		after = page.Next()
		if after == "" {
			return keys
		}
	}
}

// Ops formats the op counts of a snapshot, sorted by name: "get cursor 1, take 1".
func Ops(s meter.Snapshot) string {
	counts := make([]string, len(s.Rows))
	for i, row := range s.Rows {
		counts[i] = fmt.Sprint(row.Op, " ", row.Ops)
	}
	return strings.Join(counts, ", ")
}

// WantOps checks that a snapshot has exactly the given store ops, written as Ops formats them.
func WantOps(t TB, what string, s meter.Snapshot, want string) {
	t.Helper()
	if got := Ops(s); got != want {
		t.Errorf("%s: got store ops %q, want %q", what, got, want)
	}
}

// WantCode stops the test unless err is an error with the given code.
func WantCode(t TB, err error, code queue.Code) {
	t.Helper()
	if err == nil || queue.CodeOf(err) != code {
		t.Fatalf("got error %v, want code %s", err, code)
	}
}

// LastError takes the results of a call and returns the last one, which must be an error or nil.
func LastError(results ...any) error {
	last := results[len(results)-1]
	if last == nil {
		return nil
	}
	err, ok := last.(error)
	if !ok {
		panic(fmt.Sprintf("teststore: the last result is a %T, not an error", last))
	}
	return err
}

// Presigner is a blob.Presigner whose URLs are "/" followed by the key. Nothing serves them.
type Presigner struct{}

// PresignPut implements blob.Presigner.
func (Presigner) PresignPut(_ context.Context, key string, _ blob.Expected, _ time.Time) (blob.Request, error) {
	return blob.Request{Method: "PUT", URL: "/" + key}, nil
}

// PresignPart implements blob.Presigner.
func (p Presigner) PresignPart(ctx context.Context, up blob.Multipart, _ int, want blob.Expected, expires time.Time) (blob.Request, error) {
	return p.PresignPut(ctx, up.Key, want, expires)
}

// RequiresMD5 implements blob.Presigner.
func (Presigner) RequiresMD5() bool { return false }

// PresignGet implements blob.Presigner.
func (Presigner) PresignGet(_ context.Context, key, _ string, _ time.Time) (blob.Request, error) {
	return blob.Request{Method: "GET", URL: "/" + key}, nil
}

// OpenEmbedded opens the on-disk stores of a single server in a temporary directory, and closes them when the test ends.
func OpenEmbedded(tb testing.TB, clock queue.Clock) (*boltmeta.Store, *fileblob.Store) {
	tb.Helper()
	dir := tb.TempDir()
	records, err := boltmeta.Open(filepath.Join(dir, "meta.db"), boltmeta.Options{Clock: clock})
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		if err := records.Close(); err != nil {
			tb.Error(err)
		}
	})
	objects, err := fileblob.Open(filepath.Join(dir, "objects"), clock, fileblob.Options{})
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		if err := objects.Close(); err != nil {
			tb.Error(err)
		}
	})
	return records, objects
}
