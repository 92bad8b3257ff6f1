package local_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestReserveMustBeSmallerThanTheVolume(t *testing.T) {
	parent := t.TempDir()
	for _, dir := range []string{parent, filepath.Join(parent, "new", "folder")} {
		_, err := local.Start(t.Context(), local.Options{Dir: dir, Listen: "127.0.0.1:0", DiskReserve: 1 << 62})
		if !queue.Is(err, queue.KindInvalid) || !strings.Contains(err.Error(), "disk-reserve") {
			t.Fatalf("got %v, want an invalid disk-reserve", err)
		}
	}
	if created, err := os.ReadDir(parent); err != nil || len(created) > 0 {
		t.Errorf("a refused start has created %v, %v", created, err)
	}
}
