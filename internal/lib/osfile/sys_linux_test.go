package osfile

import (
	"errors"
	"syscall"
	"testing"
)

// Linux rejects fsync with EINVAL for both of these paths.
func TestUnsupportedSyncFailsOnlyForAFile(t *testing.T) {
	if err := Sync("/dev/null"); !errors.Is(err, syscall.EINVAL) {
		t.Errorf("a file: got %v, want EINVAL", err)
	}
	must(t, Sync("/proc"))
}
