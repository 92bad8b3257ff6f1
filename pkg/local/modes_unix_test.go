//go:build unix

package local_test

import (
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/local"
)

func TestWiderModesDoNotStopTheServer(t *testing.T) {
	dir, err := os.MkdirTemp("/tmp", "modes") // other users cannot enter the parent of t.TempDir
	succeeds(t, err)
	t.Cleanup(func() { succeeds(t, os.RemoveAll(dir)) })
	stop(t, start(t, local.Options{Dir: dir}))
	succeeds(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil && info.Mode()&0o077 != 0 {
			t.Errorf("%s was created with the mode %v", path, info.Mode())
		}
		return err
	}))
	for _, tc := range []struct {
		name         string
		folder, file fs.FileMode
		warnings     int
	}{
		{"fsGroup", 0o775, 0o660, 0},
		{"copied into a private folder", 0o700, 0o644, 0},
		{"readable by everyone", 0o755, 0o644, 2},
	} {
		succeeds(t, os.Chmod(dir, tc.folder))
		for _, name := range []string{"url.key", "meta.db"} {
			succeeds(t, os.Chmod(filepath.Join(dir, name), tc.file))
		}
		var log strings.Builder
		stop(t, start(t, local.Options{Dir: dir, Logger: slog.New(slog.NewTextHandler(&log, nil))}))
		if got := strings.Count(log.String(), "can read a file with secrets"); got != tc.warnings {
			t.Errorf("%s: got %d warnings, want %d:\n%s", tc.name, got, tc.warnings, log.String())
		}
	}
}
