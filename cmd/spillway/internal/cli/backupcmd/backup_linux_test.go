package backupcmd

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// redirect makes an open file refer to a device. Writes to /dev/full fail with ENOSPC, and fsync of /dev/null with
// EINVAL.
func redirect(t *testing.T, w io.Writer, device string) {
	t.Helper()
	to, err := os.OpenFile(device, os.O_WRONLY, 0)
	if err == nil {
		err = errors.Join(syscall.Dup3(int(to.Fd()), int(w.(*os.File).Fd()), syscall.O_CLOEXEC), to.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
}

func TestFailedBackupKeepsTheEarlierOne(t *testing.T) {
	for name, c := range map[string]struct {
		device string
		want   error
	}{
		"the disk is full": {"/dev/full", syscall.ENOSPC},
		"the sync fails":   {"/dev/null", syscall.EINVAL},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			path, earlier := filepath.Join(dir, "spillway.tar"), backup.Magic+" of yesterday"
			if err := os.WriteFile(path, []byte(earlier), 0o600); err != nil {
				t.Fatal(err)
			}
			err := saveBackup(path, func(w io.Writer) error {
				redirect(t, w, c.device)
				out, err := backup.NewWriter(t.Context(), w, time.Now())
				if err == nil {
					_, err = out.Close()
				}
				return err
			})
			if !errors.Is(err, c.want) {
				t.Errorf("got %v, want %v", err, c.want)
			}
			kept, _ := os.ReadFile(path)
			if files, _ := os.ReadDir(dir); string(kept) != earlier || len(files) != 1 {
				t.Errorf("the backup is now %.50q, and the folder has %v", kept, files)
			}
		})
	}
}

func TestBackupFromServerReportsFullDisk(t *testing.T) {
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer full.Close() //nolint:errcheck // nothing was written
	stream := &backupStream{from: strings.NewReader("a response"), to: full, silence: time.NewTimer(wait.Limit), timeout: wait.Limit}
	if _, err := io.ReadAll(stream); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("got %v", err)
	}
}
