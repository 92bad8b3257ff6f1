package memmeta_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

type recorder struct{ reports []string }

func (r *recorder) Errorf(format string, args ...any) {
	r.reports = append(r.reports, fmt.Sprintf(format, args...))
}

func page(count uint32) *record.RefPage {
	return &record.RefPage{Segment: "seg", Refs: []record.Ref{{Kind: record.RefBatch, Object: "o", Count: count}}}
}

func TestViolations(t *testing.T) {
	for _, tc := range []struct {
		name    string
		first   meta.Record
		then    meta.Op
		want    string
		allowed bool
	}{
		{"page replaced blindly", page(1), meta.Put{Record: page(2), Version: 2}, "immutable", false},
		{"page replaced by its equal", page(1), meta.Put{Record: page(1), Version: 2}, "", true},
		{"page replaced by compare-and-swap", page(1), meta.Put{Record: page(2), If: meta.At(1), Version: 2}, "", true},
		{
			"payload replaced", &record.Payload{ID: "x", Data: []byte("a")},
			meta.Put{Record: &record.Payload{ID: "x", Data: []byte("b")}, If: meta.At(1), Version: 2},
			"immutable", false,
		},
		{"payload ID reused by an append", &record.Payload{ID: "x", Data: []byte("a")}, record.Append{
			Segment: "seg", Refs: page(1).Refs, Payload: &record.Payload{ID: "x", Data: []byte("b")},
		}, "reused", false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			rec := &recorder{}
			s := memmeta.New(rec)
			for _, r := range []meta.Record{&record.Head{Segment: "seg", Range: queue.Ring()}, tc.first} {
				if _, err := s.Apply(t.Context(), meta.Put{Record: r, Version: 1}); err != nil {
					t.Fatal(err)
				}
			}
			_, err := s.Apply(t.Context(), tc.then)
			if tc.allowed != (err == nil) {
				t.Errorf("got error %v, want success: %v", err, tc.allowed)
			}
			if reports := strings.Join(rec.reports, "\n"); tc.allowed != (reports == "") || !strings.Contains(reports, tc.want) {
				t.Errorf("got reports %q, want one that contains %q", reports, tc.want)
			}
		})
	}
}

func TestChangedSnapshotIsReported(t *testing.T) {
	rec := &recorder{}
	s := memmeta.New(rec)
	if _, err := s.Apply(t.Context(), meta.Put{Record: &record.Topic{ID: "t"}, Version: 1}); err != nil {
		t.Fatal(err)
	}
	item, err := s.Get(t.Context(), record.TopicKey("t"))
	if err != nil {
		t.Fatal(err)
	}
	item.Record.(*record.Topic).Epoch = 7
	if _, err := s.Apply(t.Context(), meta.Put{Record: &record.Topic{ID: "t"}, Version: 2}); !queue.Is(err, queue.KindInternal) {
		t.Errorf("the put: got %v, want KindInternal", err)
	}
	if len(rec.reports) != 1 {
		t.Errorf("got reports %q, want exactly one", rec.reports)
	}
}

func TestSweep(t *testing.T) {
	s := memmeta.New(t)
	for token, expires := range map[string]queue.Millis{"old": 10, "young": 11, "forever": 0} {
		if _, err := s.Apply(t.Context(), meta.Put{Record: &record.Attempt{Topic: "t", Token: token, Expires: expires}, Version: 1}); err != nil {
			t.Fatal(err)
		}
	}
	if n := s.Sweep(10); n != 1 || s.Len() != 2 {
		t.Errorf("swept %d and kept %d, want 1 and 2", n, s.Len())
	}
	if _, err := s.Get(t.Context(), record.AttemptKey("t", "old")); !queue.Is(err, queue.KindNotFound) {
		t.Errorf("get of a swept record: %v, want KindNotFound", err)
	}
}
