package memblob_test

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/blobtest"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestConformance(t *testing.T) {
	blobtest.Run(t, blobtest.Harness{
		New: func(testing.TB) blob.Store {
			// The suite breaks the caller's rules on purpose, so nothing is reported.
			return memblob.New(nil, time.Now, memblob.Options{})
		},
		HugeBytes: -1,
	})
}

type recorder struct{ reports []string }

func (r *recorder) Helper() {}

func (r *recorder) Errorf(format string, args ...any) {
	r.reports = append(r.reports, fmt.Sprintf(format, args...))
}

func put(s blob.Store, key, data string) error {
	_, err := s.Put(context.Background(), key, strings.NewReader(data), blob.Expected{Size: int64(len(data))})
	return err
}

func TestReportsBrokenRules(t *testing.T) {
	cases := []struct {
		name string
		run  func(t *testing.T, s blob.Store)
		want string
	}{
		{"retry of the same bytes", func(t *testing.T, s blob.Store) {
			if err := put(s, "uploads/a", "x"); !queue.Is(err, queue.KindExists) {
				t.Fatal(err)
			}
		}, ""},
		{"other bytes", func(t *testing.T, s blob.Store) {
			if err := put(s, "uploads/a", "y"); !queue.Is(err, queue.KindExists) {
				t.Fatal(err)
			}
		}, `object "uploads/a" is written again with other bytes`},
		{"again after a delete", func(t *testing.T, s blob.Store) {
			if err := s.Delete(context.Background(), "uploads/a"); err != nil {
				t.Fatal(err)
			}
			if err := put(s, "uploads/a", "x"); err != nil {
				t.Fatal(err)
			}
		}, `object "uploads/a" is written again after its deletion`},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			rec := &recorder{}
			s := memblob.New(rec, time.Now, memblob.Options{})
			if err := put(s, "uploads/a", "x"); err != nil {
				t.Fatal(err)
			}
			c.run(t, s)
			got := strings.Join(rec.reports, "; ")
			if (c.want == "") != (got == "") || !strings.Contains(got, c.want) {
				t.Fatalf("reported %q, want %q", got, c.want)
			}
		})
	}
}

func TestKeysAreDerivedFromTheIDSource(t *testing.T) {
	create := func() string {
		s := memblob.New(t, time.Now, memblob.Options{IDs: queue.NewIDs(bytes.NewReader(make([]byte, 10)))})
		key, err := s.Create(context.Background(), blob.PrefixBatches, []byte("x"))
		if err != nil {
			t.Fatal(err)
		}
		return key
	}
	if a, b := create(), create(); a != b || a != "batches/0000000000000000" {
		t.Fatalf("keys %q and %q", a, b)
	}
}

func TestFull(t *testing.T) {
	s := memblob.New(t, time.Now, memblob.Options{MaxBytes: 10})
	key, err := s.Create(context.Background(), blob.PrefixBatches, make([]byte, 8))
	if err != nil {
		t.Fatal(err)
	}
	if err = put(s, "uploads/a", "abc"); !queue.Is(err, queue.KindFull) {
		t.Fatal(err)
	}
	if err = s.Delete(context.Background(), key); err != nil {
		t.Fatal(err)
	}
	if err = put(s, "uploads/a", "abc"); err != nil {
		t.Fatal(err)
	}
}

func TestPartsTakeSpaceUntilTheirUploadIsAbandoned(t *testing.T) {
	now := time.Now()
	s := memblob.New(t, func() time.Time { return now }, memblob.Options{MaxBytes: 10})
	first := blobtest.StartUpload(t, s, "uploads/a", 8)
	clone := s.Clone()
	first.MustPut(t, s, 1)
	now = now.Add(blob.MultipartIdleLimit)
	second := blobtest.StartUpload(t, s, "uploads/b", 8)
	if err := second.Put(s, 1); !queue.Is(err, queue.KindFull) {
		t.Fatalf("got %v, want a full store", err)
	}
	now = now.Add(time.Millisecond)
	blobtest.StartUpload(t, s, "uploads/c", 8)
	second.MustPut(t, s, 1)
	second.MustComplete(t, s)
	if got := s.Multiparts(); got != 1 {
		t.Errorf("%d uploads are in progress, want 1", got)
	}
	first.MustPut(t, clone, 1) // the clone has the upload, but not the later part
}
