//go:build linux

package boltmeta

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestUnchangedAt(t *testing.T) {
	write := func(path string) error { return os.WriteFile(path, []byte("entry"), 0o600) }
	for name, c := range map[string]struct {
		change func(path string) error
		want   bool
	}{
		"overwritten": {write, true},
		"removed":     {os.Remove, false},
		"truncated":   {func(path string) error { return os.Truncate(path, 1) }, false},
		"replaced":    {func(path string) error { return errors.Join(os.Rename(path, path+".old"), write(path)) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "wal")
			check(t, write(path))
			file, err := os.Stat(path)
			check(t, err)
			check(t, c.change(path))
			if got := unchangedAt(path, file); got != c.want {
				t.Errorf("unchangedAt = %t, want %t", got, c.want)
			}
			if got := unchangedByStat(path, file); got != c.want {
				t.Errorf("unchangedByStat = %t, want %t", got, c.want)
			}
		})
	}
}
