package s3blob_test

import (
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/s3blob"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fakes3"
)

const (
	versionedKey = "uploads/t/a"
	// longerKey is listed with versionedKey.
	longerKey = versionedKey + "b"
)

// newVersioned returns a versioned bucket in which each of two objects holds its own key. The first was deleted the given
// number of times, and the second once.
func newVersioned(t *testing.T, deletions int) (*fixture, *fakes3.Versioned) {
	t.Helper()
	fake := fakes3.NewVersioned(newStrictFake(), time.Now)
	e := serve(t, fake)
	e.ownServer = true
	f := newFixtureAt(t, e)
	for _, key := range []string{versionedKey, longerKey} {
		if _, err := f.Put(t.Context(), key, strings.NewReader(key), blob.Expected{Size: int64(len(key))}); err != nil {
			t.Fatal(err)
		}
	}
	for _, key := range append(slices.Repeat([]string{versionedKey}, deletions), longerKey) {
		if err := f.Delete(t.Context(), key); err != nil {
			t.Fatal(err)
		}
	}
	f.faults.reset()
	return f, fake
}

func TestVersionsReadWithoutUndeleting(t *testing.T) {
	for name, c := range map[string]struct {
		deletions int
		requests  string
	}{
		"current":                        {0, "get head get"},
		"deleted":                        {1, "get versions get head get"},
		"more markers than a page holds": {25, "get versions versions get head get"},
	} {
		t.Run(name, func(t *testing.T) {
			f, fake := newVersioned(t, c.deletions)
			before := fake.Deleted(f.bucket)
			versions := s3blob.NewVersions(f.Store)
			if got, err := versions.Get(t.Context(), versionedKey, blob.Span{Pos: 8, Len: 3}, []byte(">")); err != nil || string(got) != ">t/a" {
				t.Errorf("Get = %q, %v", got, err)
			}
			if info, err := versions.Head(t.Context(), versionedKey); err != nil || info.CRC32C != blob.CRC32C([]byte(versionedKey)) {
				t.Errorf("Head = %+v, %v", info, err)
			}
			body, _, err := versions.Open(t.Context(), versionedKey, blob.Span{})
			if err != nil {
				t.Fatal(err)
			}
			defer body.Close() //nolint:errcheck // only read
			if got, err := io.ReadAll(body); err != nil || string(got) != versionedKey {
				t.Errorf("Open read %q, %v", got, err)
			}
			if got := f.faults.ops(); got != c.requests {
				t.Errorf("requests = %q, want %q", got, c.requests)
			}
			if after := fake.Deleted(f.bucket); !slices.Equal(after, before) {
				t.Errorf("the deleted keys changed from %v to %v", before, after)
			}
		})
	}
}

func TestUndeleteRemovesEveryMarkerOfOneKey(t *testing.T) {
	for _, deletions := range []int{0, 1, 25} {
		f, fake := newVersioned(t, deletions)
		versions := s3blob.NewVersions(f.Store)
		for _, want := range []bool{deletions > 0, false} {
			if got, err := versions.Undelete(t.Context(), versionedKey); err != nil || got != want {
				t.Errorf("%d deletions: Undelete = %v, %v, want %v", deletions, got, err, want)
			}
		}
		if page, err := f.List(t.Context(), "", "", 10); err != nil || len(page.Objects) != 1 || page.Objects[0].Key != versionedKey {
			t.Errorf("%d deletions: List = %+v, %v", deletions, page, err)
		}
		if got := fake.Deleted(f.bucket); !slices.Equal(got, []string{longerKey}) {
			t.Errorf("%d deletions: deleted keys = %v", deletions, got)
		}
	}
}

func TestUndeleteCanBeRepeatedAfterAFailure(t *testing.T) {
	for name, do := range map[string]fault{"before": cutOff, "after": lost, "denied": s3Error(http.StatusForbidden, "AccessDenied")} {
		for _, op := range []string{"versions", "undelete"} {
			t.Run(op+" "+name, func(t *testing.T) {
				f, _ := newVersioned(t, 2)
				versions := s3blob.NewVersions(f.Store)
				f.faults.on(op, 0, do)
				if _, err := versions.Undelete(t.Context(), versionedKey); err == nil || queue.Is(err, queue.KindNotFound) {
					t.Fatalf("Undelete = %v, want a failure", err)
				}
				f.faults.reset()
				if _, err := versions.Undelete(t.Context(), versionedKey); err != nil {
					t.Fatal(err)
				}
				if _, err := f.Head(t.Context(), versionedKey); err != nil {
					t.Error(err)
				}
			})
		}
	}
}

func TestExpiredVersionIsNotFound(t *testing.T) {
	f, fake := newVersioned(t, 1)
	fake.Expire(f.bucket, versionedKey)
	versions := s3blob.NewVersions(f.Store)
	for _, key := range []string{versionedKey, "uploads/t/never"} {
		if _, err := versions.Get(t.Context(), key, blob.Span{}, nil); !queue.Is(err, queue.KindNotFound) {
			t.Errorf("Get(%s) = %v, want NotFound", key, err)
		}
		if _, err := versions.Undelete(t.Context(), key); !queue.Is(err, queue.KindNotFound) {
			t.Errorf("Undelete(%s) = %v, want NotFound", key, err)
		}
	}
}
