package cli

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/config/exit"
)

// A failed deployment has no report, so standard error must give its cause, the leftovers and their commands.
func TestSelftestDeployPrintsLeftovers(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if action := r.FormValue("Action"); action != "GetCallerIdentity" {
			http.Error(w, "<ErrorResponse><Error><Code>Broken</Code><Message>"+action+" failed</Message></Error></ErrorResponse>", http.StatusBadRequest)
			return
		}
		_, _ = io.WriteString(w, "<Response><GetCallerIdentityResult><Account>123456789012</Account></GetCallerIdentityResult></Response>")
	}))
	defer server.Close()
	for name, value := range map[string]string{
		"ENDPOINT_URL": server.URL, "ENDPOINT_URL_STS": server.URL, "ENDPOINT_URL_CLOUDFORMATION": server.URL, "IGNORE_CONFIGURED_ENDPOINT_URLS": "false",
		"ACCESS_KEY_ID": "test", "SECRET_ACCESS_KEY": "test", "EC2_METADATA_DISABLED": "true",
		"PROFILE": "", "CONFIG_FILE": os.DevNull, "SHARED_CREDENTIALS_FILE": os.DevNull,
	} {
		t.Setenv("AWS_"+name, value)
	}
	release := t.TempDir()
	const template = `{"Parameters":{"forwardAdmins":{}},"Mappings":{"Archives":{"arm64":{}}}}`
	if err := os.WriteFile(filepath.Join(release, "template.json"), []byte(template), 0o600); err != nil {
		t.Fatal(err)
	}
	var stderr strings.Builder
	code := Main(Program{
		Name: "spillway", Args: []string{"selftest", "--deploy", release, "--yes", "--region", "eu-west-1"},
		Stdout: io.Discard, Stderr: &stderr, LookupEnv: func(string) (string, bool) { return "", false },
	})
	got := regexp.MustCompile(`spillway-selftest-\w+`).ReplaceAllString(stderr.String(), "NAME")
	for _, want := range []string{
		"CreateStack failed", "stack NAME-keys may be left", "DescribeStacks failed",
		"To remove stack NAME-keys, run:\n  aws cloudformation delete-stack --stack-name NAME-keys --region eu-west-1\n",
	} {
		if code != int(exit.Failure) || !strings.Contains(got, want) {
			t.Errorf("got exit code %d, want 1 and %q in:\n%s", code, want, got)
		}
	}
}
