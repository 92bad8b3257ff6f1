package local_test

import (
	"bytes"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// The metadata store keeps working, so only the object store can tell that producing fails.
func TestNotReadyWhileObjectsCannotBeWritten(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := startInMemory(t, local.Options{})
		wantReady := func(when string, want int) {
			t.Helper()
			if status, body := raw(t, s, http.MethodGet, "/readyz", nil); status != want {
				t.Errorf("%s: /readyz returned %d %s, want %d", when, status, body, want)
			}
		}
		call(t, s, http.MethodPut, "/v1/topics/t", struct{}{}, new(any))
		packs := filepath.Join(s.Dir(), "objects", "packs")
		succeeds(t, os.Rename(packs, packs+".away"))
		request := map[string]any{"messages": []map[string]string{{"body": strings.Repeat("x", 20_000)}}}
		if _, body := raw(t, s, http.MethodPost, "/v1/topics/t/messages", request); !bytes.Contains(body, []byte(`"retryable":true`)) {
			t.Errorf("the producer got %s, want a retryable error", body)
		}
		wantReady("after a failed write", http.StatusServiceUnavailable)
		succeeds(t, os.Rename(packs+".away", packs))
		time.Sleep(time.Second)
		wantReady("after the repair", http.StatusOK)
	})
}
