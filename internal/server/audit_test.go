package server_test

import (
	"context"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestBackupAndRepairAreLoggedWithTheirToken(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		memory, stores := newNetwork(t), teststore.New(t, teststore.Options{RealTime: true})
		log, err := os.Create(filepath.Join(t.TempDir(), "log"))
		stores.Must(err)
		t.Cleanup(func() { _ = log.Close() })
		o := server.Options{Maintenance: &server.Maintenance{Records: stores.Records, Backup: func(_ context.Context, w io.Writer) error {
			_, err := io.WriteString(w, "tar")
			return err
		}}}
		o.Listener, o.Meta, o.Blob, o.Logger = memory.listen(), stores.Meta, stores.Blob, slog.New(slog.NewTextHandler(log, nil))
		o.Tokens = []rest.Token{{Name: "oncall", Secret: "hush", Rights: []rest.Right{rest.RightAdmin}}}
		s := &shortServer{stores, start(t, o).URL(), memory.client}
		expect := func(request, line string, count int) {
			t.Helper()
			s.do("Authorization: Bearer hush", request, "")
			synctest.Wait()
			text, err := os.ReadFile(log.Name())
			s.Must(err)
			if got := strings.Count(string(text), line); got != count {
				t.Errorf("%s: got %d lines with %s, want %d:\n%s", request, got, line, count, text)
			}
		}
		expect("POST /backup", `msg="backup sent" token=oncall bytes=3`, 1)
		expect("POST /fsck?repair=true", "msg=repaired", 0)
		_, err = stores.Records.Apply(t.Context(), meta.Put{Record: &record.LoadSample{Topic: "00000000000000tt"}, Version: 1})
		s.Must(err)
		expect("POST /fsck", "msg=repaired", 0)
		expect("POST /fsck?repair=true", "msg=repaired token=oncall findings=1", 1)
	})
}
