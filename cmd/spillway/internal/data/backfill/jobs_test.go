package backfill

import (
	"bytes"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestJobsAreReadFromAnyPositionOfFileAndBuffer(t *testing.T) {
	const count, size = 3500, memoryBytes / 2400
	f := &fixture{T: t}
	jobs := f.jobs()
	body := func(n uint64) []byte { return fmt.Appendf(nil, "%*d", size, n) }
	for n := range uint64(count) {
		f.must(jobs.Add(client.Message{Body: body(n), TTL: time.Duration(n) * time.Second}))
	}
	if jobs.fileBytes == 0 || len(jobs.buffer) == 0 {
		t.Fatalf("got %d bytes in the file and %d in memory, want some in both", jobs.fileBytes, len(jobs.buffer))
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

// TestChecksumIsStable protects the backfills that an earlier version of the program has begun.
func TestChecksumIsStable(t *testing.T) {
	jobs := (&fixture{T: t}).jobs(client.Message{
		Key: []byte("k"), Headers: map[string]string{"h": "v"}, Body: []byte("body"), DedupID: "d", TTL: time.Hour,
	})
	if got, want := jobs.checksum(), "60fe0ffd441403e31a9739ebb6dbb3a048461b6184205e0785398396802a5b3e"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// TestChecksumOfLargeJobsIsStable covers hashing in the background, also of a job whose place in the buffer the next one takes.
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
	for skip, wantLen := range map[bool]uint64{false: 5, true: 3} {
		f := &fixture{T: t}
		jobs := f.jobs()
		jobs.SkipDuplicates = skip
		for _, m := range []client.Message{
			{Body: []byte("a")}, {Body: []byte("a")}, {Key: []byte("k"), Body: []byte("a")}, {Body: []byte("b"), DedupID: "1"}, {Body: []byte("c"), DedupID: "1"},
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
