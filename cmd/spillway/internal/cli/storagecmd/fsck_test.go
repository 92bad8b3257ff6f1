package storagecmd

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/internal/background/fsck"
)

// TestFsckDoesNotLeakToken verifies that the token is not sent to a redirect target, and not at all with --auth none.
func TestFsckDoesNotLeakToken(t *testing.T) {
	other := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("a redirect was followed, with %q", r.Header.Get("Authorization"))
	}))
	defer other.Close()
	sent := ""
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		sent = r.Header.Get("Authorization")
		http.Redirect(w, r, other.URL, http.StatusTemporaryRedirect)
	}))
	defer server.Close()
	for auth, want := range map[string]string{app.AuthToken: "Bearer secret", app.AuthNone: ""} {
		c := app.Config{Endpoint: server.URL, Token: "secret", Auth: auth}
		if _, err := checkOnServer(t.Context(), &c, fsck.Options{}, "", nil); err == nil || sent != want {
			t.Errorf("--auth %s: %v, sent %q", auth, err, sent)
		}
	}
}
