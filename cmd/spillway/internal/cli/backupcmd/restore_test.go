package backupcmd

import (
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestRestoreLogsItsProgressWithoutATerminal(t *testing.T) {
	for flag, want := range map[string]string{
		"":              "spillway: restoring: listing the backup, 0 B downloaded\nspillway: restoring: 1 of 2 files, 500 B downloaded\n",
		"--no-progress": "",
	} {
		faketime.Test(t, func(t *testing.T) {
			r, c := &backupRun{file: "s3://backups"}, new(cobra.Command)
			r.Register(c)
			if err := c.ParseFlags(strings.Fields(flag)); err != nil {
				t.Fatal(err)
			}
			var log strings.Builder
			progress := r.showRestoreProgress(&app.Env{Stderr: &log})
			time.Sleep(6 * time.Second)
			r.status.Store("1 of 2 files")
			r.copied.Add(500)
			time.Sleep(6 * time.Second)
			progress.End()
			if log.String() != want {
				t.Errorf("with %q: got %q, want %q", flag, log.String(), want)
			}
		})
	}
}
