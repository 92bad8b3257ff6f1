package storeformat_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/storeformat"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func storeAt(t *testing.T, number record.FormatNumber) *teststore.Stores {
	s := teststore.New(t, teststore.Options{})
	if number > 0 {
		s.PutRecord(&record.Format{Number: number})
	}
	return s
}

func wantFormat(t *testing.T, s *teststore.Stores, want record.FormatNumber) {
	t.Helper()
	if got, err := storeformat.Read(t.Context(), s.Records); err != nil || got != want {
		t.Fatalf("got format %d and %v, want %d", got, err, want)
	}
}

func TestStamp(t *testing.T) {
	for from, ops := range map[record.FormatNumber]string{0: "get 1, put format 1", 10: "get format 1, put format 1", storeformat.Writes: "get format 1"} {
		s := storeAt(t, from)
		s.WantOps("a stamp", ops, func() {
			if previous, err := storeformat.Stamp(t.Context(), s.Meta, s.IDs); err != nil || previous != from {
				t.Errorf("got %d and %v, want %d", previous, err, from)
			}
		})
		wantFormat(t, s, storeformat.Writes)
	}
	s := storeAt(t, storeformat.Reads+1)
	if _, err := storeformat.Stamp(t.Context(), s.Meta, s.IDs); !errors.Is(err, storeformat.ErrNewer) {
		t.Errorf("got %v, want a newer format", err)
	}
	wantFormat(t, s, storeformat.Reads+1)
}

// undecodable is a store whose format record cannot be decoded.
type undecodable struct {
	meta.Store
	cause meta.Cause
}

func (u undecodable) Get(_ context.Context, key meta.Key) (meta.Item, error) {
	return meta.Item{}, &queue.Error{Kind: queue.KindCorrupt, Err: &meta.Damaged{At: key, Cause: u.cause, Err: errors.New("undecodable")}}
}

func TestUndecodableNumberIsRefusedOnlyIfIntact(t *testing.T) {
	if needed, err := storeformat.NeedsStamp(t.Context(), undecodable{cause: meta.CauseContent}); needed || err != nil {
		t.Errorf("damage: got %t and %v, want neither a stamp nor an error", needed, err)
	}
	if err := storeformat.Check(t.Context(), undecodable{cause: meta.CauseFormat}); !errors.Is(err, storeformat.ErrNewer) {
		t.Errorf("an unknown field: got %v, want a newer format", err)
	}
}

func TestRequireSupport(t *testing.T) {
	for name, c := range map[string]struct {
		reads   record.FormatNumber
		age     time.Duration
		refused bool
	}{
		"older server":                   {age: 100 * time.Second, refused: true},
		"older server with a fast clock": {age: -time.Hour, refused: true},
		"older server that died":         {age: 121 * time.Second},
		"previous format":                {reads: storeformat.Writes - 1, refused: true},
		"current server":                 {reads: storeformat.Writes},
		"next release":                   {reads: storeformat.Writes + 1},
	} {
		t.Run(name, func(t *testing.T) {
			s := storeAt(t, 0)
			s.PutRecord(&record.Server{ID: "a", Version: "v1", Reads: c.reads, Address: "http://a.test", Heartbeat: queue.MillisOf(s.Now().Add(-c.age))})
			err := storeformat.RequireSupport(t.Context(), s.Records, s.Now())
			if !c.refused {
				s.Must(err)
			} else if !queue.Is(err, queue.KindConflict) || !strings.Contains(err.Error(), "a (version v1, http://a.test,") {
				t.Errorf("got %v, want a conflict that names the server", err)
			}
		})
	}
}

func TestGuard(t *testing.T) {
	s := storeAt(t, storeformat.Writes)
	guard, ctx := storeformat.Guard(s.Meta, s.Now, s.IDs, slog.New(slog.DiscardHandler)), t.Context()
	put := meta.Put{Record: &record.Lease{Name: "a"}, Version: 1}
	s.WantOps("the first call", "get format 1, put lease 1", func() { s.Must(guard.Apply(ctx, put)) })
	s.Advance(3 * time.Minute)
	s.WantOps("a later call", "put lease 1", func() { s.Must(guard.Apply(ctx, put)) })

	s.PutRecord(&record.Format{Number: storeformat.Reads + 1})
	s.Advance(time.Minute)
	for name, call := range map[string]func() error{
		"get":      func() error { _, err := guard.Get(ctx, put.Target()); return err },
		"get all":  func() error { _, err := guard.GetAll(ctx, []meta.Key{put.Target()}); return err },
		"query":    func() error { _, err := guard.Query(ctx, meta.Range{PK: "a", Limit: 1}); return err },
		"apply":    func() error { _, err := guard.Apply(ctx, put); return err },
		"transact": func() error { _, err := guard.Transact(ctx, []meta.Op{put}); return err },
	} {
		s.WantOps(name, "get format 1", func() {
			if err := call(); !errors.Is(err, storeformat.ErrNewer) || !queue.Is(err, queue.KindUnavailable) {
				t.Errorf("%s: got %v, want a newer format that can be retried", name, err)
			}
		})
	}
}

func putLease(t *testing.T, records meta.Store) error {
	_, err := records.Apply(t.Context(), meta.Put{Record: &record.Lease{Name: "a"}, Version: 1})
	return err
}

func TestGuardStampsBeforeTheFirstCall(t *testing.T) {
	s := storeAt(t, storeformat.Writes-1)
	var log strings.Builder
	guard := storeformat.Guard(s.Meta, s.Now, s.IDs, slog.New(slog.NewTextHandler(&log, nil)))
	s.WantOps("the first call", "get format 2, put format 1, put lease 1, query 1", func() { s.Must(putLease(t, guard)) })
	wantFormat(t, s, storeformat.Writes)
	s.WantOps("the second call", "put lease 1", func() { s.Must(putLease(t, guard)) })
	if strings.Count(log.String(), "restore a backup") != 1 {
		t.Errorf("the log is %q, want one entry about the stamp", log.String())
	}
}

func TestGuardWaitsForAnOlderServer(t *testing.T) {
	const previous = storeformat.Writes - 1
	s := storeAt(t, previous)
	s.PutRecord(&record.Server{ID: "old", Reads: previous, Heartbeat: queue.MillisOf(s.Now())})
	guard := storeformat.Guard(s.Meta, s.Now, s.IDs, slog.New(slog.DiscardHandler))
	if err := putLease(t, guard); !queue.Is(err, queue.KindUnavailable) || !strings.Contains(err.Error(), "old (version") {
		t.Errorf("got %v, want an error that can be retried and names the server", err)
	}
	wantFormat(t, s, previous)
	s.Advance(3 * time.Minute)
	s.Must(putLease(t, guard))
	wantFormat(t, s, storeformat.Writes)
}

func TestGuardWritesNothingWithoutTheStamp(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		s := storeAt(t, storeformat.Writes-1)
		records, _ := s.Faulty(plan)
		_ = putLease(t, storeformat.Guard(records, s.Now, s.IDs, slog.New(slog.DiscardHandler)))
		if len(s.QueryAll(record.LeaseKey("a").PK)) > 0 {
			wantFormat(t, s, storeformat.Writes)
		}
		s.Must(putLease(t, storeformat.Guard(s.Meta, s.Now, s.IDs, slog.New(slog.DiscardHandler))))
		wantFormat(t, s, storeformat.Writes)
	})
}
