package bucketbackup

import (
	"bytes"
	"os"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestCorruptBatchIsReportedOnlyIfARecordNeedsIt(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := openFolder(t, t.TempDir(), nil)
		s.set("a", "intact and acknowledged")
		must(s.objects.Create(t.Context(), blob.PrefixBatches, []byte("intact and never acknowledged")))
		s.kill()
		pack := s.fileOf("a")
		must(0, os.WriteFile(pack, bytes.ReplaceAll(must(os.ReadFile(pack)), []byte("intact"), []byte("broken")), 0o600))
		s = startServer(t, s.dir, newBucket(t))
		settle()
		if got := s.shipper.Status(); got.DamagedObjects != 1 {
			t.Errorf("got %+v, want one damaged object", got)
		}
	})
}
