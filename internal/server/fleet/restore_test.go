package fleet

import (
	"bytes"
	"context"
	"io"
	"io/fs"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/iotest"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The error of a full disk comes from the reader here, and takes the same way as that of a write.
func TestUnpackExplainsFullFolder(t *testing.T) {
	const size = 1 << 20
	var archive bytes.Buffer
	w, err := backup.NewWriter(t.Context(), &archive, time.Now())
	if err == nil {
		err = w.Add(backup.MetaName, size, time.Now(), bytes.NewReader(make([]byte, size)))
	}
	if err != nil {
		t.Fatal(err)
	}
	full := iotest.ErrReader(&fs.PathError{Op: "write", Path: backup.MetaName, Err: syscall.ENOSPC})
	parent := t.TempDir()
	_, err = Unpack(t.Context(), func(ctx context.Context, dir string) error {
		_, err := new(local.Restorer).Restore(ctx, io.MultiReader(io.LimitReader(&archive, size/2), full), dir)
		return err
	}, parent)
	if !queue.Is(err, queue.KindFull) || !strings.Contains(err.Error(), parent) || !strings.Contains(err.Error(), "--temp-dir") {
		t.Errorf("got %v, want Full with the folder and the flag", err)
	}
	if left, err := os.ReadDir(parent); err != nil || len(left) > 0 {
		t.Errorf("the folder has %v, error %v", left, err)
	}
}
