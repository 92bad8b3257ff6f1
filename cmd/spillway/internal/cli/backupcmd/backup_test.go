package backupcmd

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
)

// TestBackupIgnoresDefaultFolder verifies that backup ignores a folder in the default location, which may be stale.
func TestBackupIgnoresDefaultFolder(t *testing.T) {
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	r := backupRun{Config: app.Config{Endpoint: server.URL, Timeout: time.Hour}, data: t.TempDir()}
	if from, _, err := r.create(t.Context(), io.Discard); from != server.URL || err == nil {
		t.Errorf("from %s: %v", from, err)
	}
}
