package blobtest

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// fileCases covers objects that other programs read, which a driver may store differently.
func fileCases() []testCase {
	const day = blob.PrefixFiles + "t/day=2026-12-22/"
	return []testCase{
		{"a file is an object like others", func(t *testing.T, s blob.Store) {
			// Some of these keys look like plain files but cannot be: a folder cannot share a file's name, and two file
			// names cannot differ only by case.
			keys := []string{day + "a.parquet", day + "b.parquet", day + "B.parquet", day + "a.parquet/c.parquet", day + "a.txt", blob.PrefixFiles + "t.parquet", blob.PrefixFiles + "t/x.parquet"}
			for i, key := range keys {
				mustPut(t, s, key, pattern(i, 100_000*i))
			}
			other := mustPut(t, s, "uploads/a", nil).Key
			for i, key := range keys {
				data := pattern(i, 100_000*i)
				if got := mustGet(t, s, key, blob.Span{}); !bytes.Equal(got, data) {
					t.Errorf("%s reads %d bytes that differ from the %d written", key, len(got), len(data))
				}
				if i > 0 && !bytes.Equal(mustGet(t, s, key, blob.Span{Pos: 10, Len: 100}), data[10:110]) {
					t.Errorf("%s has other bytes at 10", key)
				}
				info, err := s.Head(context.Background(), key)
				wantFile(t, info, err, key, data)
				r, info, err := s.Open(context.Background(), key, blob.Span{})
				if wantFile(t, info, err, key, data); err == nil {
					_ = r.Close()
				}
				_, err = s.Put(context.Background(), key, bytes.NewReader(nil), blob.Expected{})
				wantKind(t, err, queue.KindExists)
			}
			slices.Sort(keys)
			for _, limit := range []int{1, 3, 100} {
				for prefix, want := range map[string][]string{"": append(keys, other), "f": keys, blob.PrefixFiles: keys, day + "b": {day + "b.parquet"}, blob.PrefixFiles + "u": nil} {
					var got []string
					for _, info := range listAll(t, s, prefix, limit) {
						got = append(got, info.Key)
					}
					if !slices.Equal(got, want) {
						t.Errorf("list %q by %d returns %q, want %q", prefix, limit, got, want)
					}
				}
			}
			if err := s.Delete(context.Background(), keys...); err != nil {
				t.Fatal(err)
			}
			for _, key := range keys {
				wantGone(t, s, key)
			}
		}},
		{"exactly one concurrent put of a file succeeds despite deletes in its folder", func(t *testing.T, s blob.Store) {
			for i := range 20 {
				key := day + string(rune('a'+i)) + ".parquet"
				var wg sync.WaitGroup
				errs := make([]error, 4)
				for w := range errs {
					wg.Go(func() {
						data := pattern(w, 1000)
						_, errs[w] = s.Put(context.Background(), key, bytes.NewReader(data), expectedFor(data))
					})
				}
				wg.Go(func() { _ = s.Delete(context.Background(), day+"other.parquet") })
				wg.Wait()
				won := slices.Index(errs, nil)
				for w, err := range errs {
					if won < 0 || w != won && !queue.Is(err, queue.KindExists) {
						t.Fatalf("the puts ended with %v", errors.Join(errs...))
					}
				}
				if !bytes.Equal(mustGet(t, s, key, blob.Span{}), pattern(won, 1000)) {
					t.Fatal("the file is not that of the put that succeeded")
				}
				if err := s.Delete(context.Background(), key); err != nil {
					t.Fatal(err)
				}
			}
		}},
	}
}

func wantFile(t *testing.T, info blob.Info, err error, key string, data []byte) {
	t.Helper()
	if err != nil || info.Key != key || info.Size != int64(len(data)) || info.Modified.IsZero() || info.CRC32C != 0 && info.CRC32C != blob.CRC32C(data) {
		t.Errorf("info of %s is %+v, %v", key, info, err)
	}
}
