package blobtest

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// folders returns every kind of prefix that may be listed.
func folders() []string {
	return []string{
		"", blob.PrefixBatches, blob.PrefixSegments, blob.PrefixProbes, blob.PrefixUploads, blob.PrefixFiles,
		blob.PrefixFiles + "t1/", blob.PrefixFiles + "none/",
	}
}

func listCases() []testCase {
	return []testCase{
		{"list returns keys in order, by folder, in pages", listPages},
		{"list continues after an object that was deleted", listWhileDeleting},
		{"list without matches is empty", func(t *testing.T, s blob.Store) {
			for _, folder := range folders() {
				if got := listAll(t, s, folder, 10); len(got) != 0 {
					t.Fatalf("list %q returns %d objects", folder, len(got))
				}
			}
		}},
		{"list rejects a bad limit", func(t *testing.T, s blob.Store) {
			for _, limit := range []int{-1, 0, queue.MaxPageSize + 1} {
				_, err := s.List(context.Background(), "", "", limit)
				wantKind(t, err, queue.KindInvalid)
			}
		}},
	}
}

// fillLayout stores objects in every kind of folder, and returns their content by key.
func fillLayout(t *testing.T, s blob.Store) map[string][]byte {
	objects := map[string][]byte{}
	put := func(key string, data []byte) { objects[mustPut(t, s, key, data).Key] = data }
	put(blob.OwnerMarkerKey, []byte("x"))
	// A driver may keep large objects apart from small ones.
	objects[mustCreate(t, s, blob.PrefixBatches, pattern(1, 2<<20))] = pattern(1, 2<<20)
	for i := range 12 {
		data := pattern(i, 10+i)
		objects[mustCreate(t, s, blob.PrefixBatches, data)] = data
		put(fmt.Sprintf("batches/%02d-x", i), data)
		put(fmt.Sprintf("segments/%d", i), data)
		for _, topic := range []string{"t1", "t10", "t2"} {
			put(fmt.Sprintf("uploads/%s/%d", topic, i), data)
			put(fmt.Sprintf("files/%s/day=2026-12-2%d/s-%d.parquet", topic, i%3, i), data)
		}
	}
	return objects
}

func keysBelow(objects map[string][]byte, folder string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(objects)), func(key string) bool { return !strings.HasPrefix(key, folder) })
}

func listPages(t *testing.T, s blob.Store) {
	objects := fillLayout(t, s)
	for _, folder := range folders() {
		// With 4 and 12, pages end exactly where folders do.
		for _, limit := range []int{1, 4, 7, 12, queue.MaxPageSize} {
			var got []string
			for _, info := range listAll(t, s, folder, limit) {
				got = append(got, info.Key)
				wantListed(t, info, info.Key, objects[info.Key])
			}
			if want := keysBelow(objects, folder); !slices.Equal(got, want) {
				t.Fatalf("list %q by %d returns %q, want %q", folder, limit, got, want)
			}
		}
	}
}

// listWhileDeleting deletes the last object of each page, as the sweeps may do, and at times all objects of its folder.
func listWhileDeleting(t *testing.T, s blob.Store) {
	objects := fillLayout(t, s)
	for _, folder := range []string{blob.PrefixBatches, blob.PrefixUploads, blob.PrefixFiles + "t1/", blob.PrefixFiles} {
		want := keysBelow(objects, folder)
		var got []string
		for after, more := "", true; more; {
			page, err := s.List(context.Background(), folder, after, 4)
			if err != nil || len(got) > len(want) {
				t.Fatalf("list %q after %q: %d objects so far, %v", folder, after, len(got), err)
			}
			var gone []string
			for i, info := range page.Objects {
				got = append(got, info.Key)
				if folder != blob.PrefixBatches || i == len(page.Objects)-1 {
					gone = append(gone, info.Key)
					delete(objects, info.Key)
				}
			}
			if err := s.Delete(context.Background(), gone...); err != nil {
				t.Fatal(err)
			}
			after, more = page.Next(), page.More
		}
		if !slices.Equal(got, want) {
			t.Fatalf("list %q returns %q, want %q", folder, got, want)
		}
	}
}
