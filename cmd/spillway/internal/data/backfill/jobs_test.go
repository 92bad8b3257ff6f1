package backfill

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func hasFile(jobs *Jobs) bool {
	content, _, _ := jobs.encoded.Content().Outer()
	_, isFile := content.(*os.File)
	return isFile
}

func TestJobsAreReadFromAnyPositionOfFileAndBuffer(t *testing.T) {
	const count, size = 3500, memoryBytes / 2400
	f := &fixture{T: t}
	jobs := f.jobs()
	body := func(n uint64) []byte { return fmt.Appendf(nil, "%*d", size, n) }
	for n := range uint64(count) {
		f.must(jobs.Add(client.Message{Body: body(n), TTL: time.Duration(n) * time.Second}))
	}
	if !hasFile(jobs) || jobs.writer.Buffered() == 0 {
		t.Fatalf("got %d bytes written and %d buffered, want a file and a buffer", jobs.encoded.Content().Size(), jobs.writer.Buffered())
	}
	for _, skip := range []uint64{0, 1, indexInterval - 1, indexInterval, 2500, 3001, count} {
		n := skip
		for next, err := range jobs.from(skip) {
			if err != nil || !bytes.Equal(next.Body, body(n)) || next.TTL != time.Duration(n)*time.Second {
				t.Fatalf("after skipping %d, job %d is wrong; error %v", skip, n, err)
			}
			n++
		}
		if n != count {
			t.Errorf("after skipping %d, the jobs end at %d, want %d", skip, n, count)
		}
	}
}

// TestLargeBodiesStayInTheCopy reuses the input's buffer as a reader of records does, and reads the bodies after all jobs, as uploads may.
func TestLargeBodiesStayInTheCopy(t *testing.T) {
	const large = maxInlineBytes + 1
	for name, sizes := range map[string][]int{
		"in memory": {1, large, maxInlineBytes, large, large},
		"in a file": {1, large, memoryBytes - 2*large, large, 0, largeBytes, 5, large},
	} {
		t.Run(name, func(t *testing.T) {
			f := &fixture{T: t}
			jobs, input := f.jobs(), make([]byte, memoryBytes)
			body := func(n int) []byte {
				_, _ = rand.NewChaCha8([32]byte{byte(n)}).Read(input[:sizes[n]])
				return input[:sizes[n]]
			}
			for n := range sizes {
				f.must(jobs.Add(client.Message{Key: []byte{byte(n)}, Body: body(n), DedupID: name[:n+1], TTL: time.Hour}))
			}
			if got, want := hasFile(jobs), name == "in a file"; got != want {
				t.Errorf("has a file: got %t, want %t", got, want)
			}
			var read []*job
			for next, err := range jobs.from(1) {
				f.must(err)
				read = append(read, next)
			}
			for n := 1; n < len(sizes); n++ {
				next := read[n-1]
				if (next.largeBody != nil) != (sizes[n] > maxInlineBytes) {
					t.Fatalf("job %d has %d of its %d bytes in memory", n, len(next.Body), sizes[n])
				}
				if next.largeBody != nil {
					var err error
					next.Body, err = io.ReadAll(next.largeBody)
					f.must(err)
				}
				if !bytes.Equal(next.Body, body(n)) || next.Key[0] != byte(n) || string(next.DedupID) != name[:n+1] || next.TTL != time.Hour {
					t.Errorf("job %d is wrong", n)
				}
			}
		})
	}
}

// TestChecksumIsStable protects the backfills that an earlier version of the program has begun.
func TestChecksumIsStable(t *testing.T) {
	jobs := (&fixture{T: t}).jobs(client.Message{
		Key: []byte("k"), Headers: map[string]string{"h": "v"}, Body: []byte("body"), DedupID: "d", TTL: time.Hour,
	})
	if got, want := jobs.checksum(), "60fe0ffd441403e31a9739ebb6dbb3a048461b6184205e0785398396802a5b3e"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// TestChecksumOfLargeJobsIsStable covers hashing in the background, and a skipped duplicate.
func TestChecksumOfLargeJobsIsStable(t *testing.T) {
	f := &fixture{T: t}
	jobs := f.jobs()
	jobs.SkipDuplicates = true
	for _, body := range []struct {
		letter byte
		size   int
	}{{'a', 17 << 20}, {'b', 1 << 20}, {'b', 1 << 20}, {'c', 8 << 20}, {'d', 1}, {'e', 4 << 20}} {
		f.must(jobs.Add(client.Message{Body: bytes.Repeat([]byte{body.letter}, body.size)}))
	}
	if got, want := jobs.checksum(), "e4392d947589bb552eb84ee885c96da6225dec2e10df9567c9f768757a8b08e0"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestDuplicatesAreCountedOrSkipped(t *testing.T) {
	for skip, wantLen := range map[bool]uint64{false: 6, true: 4} {
		f := &fixture{T: t}
		jobs := f.jobs()
		jobs.SkipDuplicates = skip
		for _, m := range []client.Message{
			{Body: []byte("a")},
			{Body: []byte("a")},
			{Key: []byte("k"), Body: []byte("a")},
			{Body: []byte("b"), DedupID: "1"},
			{Body: []byte("c"), DedupID: "1"},
			{Key: []byte("k"), Body: []byte("b"), DedupID: "1"},
		} {
			f.must(jobs.Add(m))
		}
		if jobs.Len() != wantLen || jobs.Duplicates != 2 {
			t.Errorf("skip %t: got %d jobs and %d duplicates, want %d and 2", skip, jobs.Len(), jobs.Duplicates, wantLen)
		}
	}
}

func TestJobsThatTheServerWouldRejectAreInvalid(t *testing.T) {
	jobs := (&fixture{T: t}).jobs()
	for name, m := range map[string]client.Message{
		"delay":    {Delay: new(time.Second)},
		"due time": {DeliverAt: time.Unix(1<<32, 0)},
		"key":      {Key: make([]byte, queue.MaxKeyBytes+1)},
		"header":   {Headers: map[string]string{"": "no name"}},
	} {
		if err := jobs.Add(m); !errors.As(err, new(InvalidJobError)) || jobs.Len() != 0 {
			t.Errorf("%s: got %v and %d jobs, want an InvalidJobError and none", name, err, jobs.Len())
		}
	}
}
