package boltmeta

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// residentFile returns the resident memory of this process's mapped files, in KiB.
func residentFile(t *testing.T) int {
	t.Helper()
	status, err := os.ReadFile("/proc/self/status")
	if err != nil {
		t.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(status), "RssFile:")
	var kib int
	if _, err := fmt.Sscan(rest, &kib); err != nil {
		t.Fatal(err)
	}
	return kib
}

// TestOpenAfterCrashTakesNoMemory_Slow checks that the walk of a file that was not closed leaves no pages resident, and that
// pages which were read can be dropped.
func TestOpenAfterCrashTakesNoMemory_Slow(t *testing.T) {
	const payloads, size = 100, 300 << 10
	path := filepath.Join(t.TempDir(), "meta.db")
	s, err := Open(path, Options{})
	if err != nil {
		t.Fatal(err)
	}
	for n := range payloads {
		must(t, s, meta.Put{Record: &record.Payload{ID: fmt.Sprintf("%04d", n), Data: make([]byte, size)}, If: meta.Absent(), Version: 1})
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	// Leave the file as a killed process would: without a free list.
	db, err := openFile(path, time.Second)
	if err != nil {
		t.Fatal(err)
	}
	if err := db.Update(createBuckets); err != nil {
		t.Fatal(err)
	}
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	const most = payloads * size / 4 / 1024
	before := residentFile(t)
	if s, err = Open(path, Options{}); err != nil {
		t.Fatal(err)
	}
	defer s.Close() //nolint:errcheck // the test is over
	if grown := residentFile(t) - before; grown > most {
		t.Errorf("opening takes %d KiB", grown)
	}
	for n := range payloads {
		if _, err := s.Get(t.Context(), record.PayloadKey(fmt.Sprintf("%04d", n))); err != nil {
			t.Fatal(err)
		}
	}
	if grown := residentFile(t) - before; grown < most {
		t.Errorf("reading all takes %d KiB: the test measures nothing", grown)
	}
	s.dropMappedPages()
	if grown := residentFile(t) - before; grown > most {
		t.Errorf("%d KiB are still resident after dropping the pages", grown)
	}
	if _, err := s.Get(t.Context(), record.PayloadKey("0007")); err != nil {
		t.Error(err)
	}
}
