package cloud_test

import (
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
)

// Presigned URLs expire with the credentials of a profile's role, and the SDK's default session is no longer than the
// URLs' lifetime.
func TestRoleSessionOutlastsPresignedURLs(t *testing.T) {
	var requested atomic.Value
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.FormValue("Action") == "AssumeRole" {
			requested.Store(r.FormValue("DurationSeconds"))
		}
		http.Error(w, "no", http.StatusForbidden)
	}))
	defer server.Close()
	file := filepath.Join(t.TempDir(), "config")
	const profiles = "[default]\nregion = eu-west-1\nrole_arn = arn:aws:iam::123456789012:role/spillway\nsource_profile = base\n" +
		"[profile base]\naws_access_key_id = key\naws_secret_access_key = secret\n"
	if err := os.WriteFile(file, []byte(profiles), 0o600); err != nil {
		t.Fatal(err)
	}
	for name, value := range map[string]string{
		"AWS_CONFIG_FILE": file, "AWS_SHARED_CREDENTIALS_FILE": file + ".none", "AWS_ENDPOINT_URL": server.URL, "AWS_ENDPOINT_URL_STS": server.URL,
		"AWS_PROFILE": "", "AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": "", "AWS_REGION": "",
	} {
		t.Setenv(name, value)
	}
	stores, err := cloud.Open(t.Context(), cloud.Config{Table: "table", Bucket: "bucket"})
	if err != nil {
		t.Fatal(err)
	}
	checked := stores.Check(t.Context())
	if checked == nil {
		t.Error("Check succeeded although the role could not be assumed")
	}
	if got := requested.Load(); got != "3600" {
		t.Errorf("requested session duration = %v seconds, want 3600; Check returned %v", got, checked)
	}
}
