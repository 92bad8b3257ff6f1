package app

import (
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/client/sigv4"
)

const (
	gatewayURL  = "https://abc.execute-api.eu-west-1.amazonaws.com"
	functionURL = "https://abc.lambda-url.eu-north-1.on.aws"
)

func TestChooseAuth(t *testing.T) {
	for name, c := range map[string]struct {
		endpoint, flag, env, token string
		want                       string // empty for a usage error
		limited                    bool
	}{
		"local server":                     {"http://127.0.0.1:1", "", "", "", AuthNone, false},
		"with a token":                     {"http://127.0.0.1:1", "", "", "t", AuthToken, false},
		"an API Gateway":                   {gatewayURL, "", "", "", AuthIAM, true},
		"an API Gateway that takes tokens": {gatewayURL, "", "", "t", AuthToken, true},
		"iam despite a token":              {gatewayURL, "iam", "", "t", AuthIAM, true},
		"a function URL":                   {functionURL, "", "", "", AuthIAM, true},
		"a function URL despite a token":   {functionURL, "", "", "t", AuthIAM, true},
		"an emulated function URL":         {"http://127.0.0.1:1/_aws/lambda-url/abc", "", "", "", AuthNone, true},
		"a function URL by another name":   {"https://queue.example", "iam-lambda", "", "", AuthIAMLambda, true},
		"custom domain":                    {"https://queue.example", "", "", "", AuthNone, false},
		"iam from the environment":         {"https://queue.example", "", "iam", "", AuthIAM, true},
		"flag overrides the environment":   {"https://queue.example", "none", "iam", "", AuthNone, false},
		"explicit auto":                    {gatewayURL, "auto", "none", "", AuthIAM, true},
		"no token":                         {gatewayURL, "token", "", "", "", false},
		"mistyped":                         {gatewayURL, "aim", "", "", "", false},
		"mistyped in the environment":      {gatewayURL, "", "aim", "", "", false},
	} {
		t.Run(name, func(t *testing.T) {
			env := map[string]string{EnvAuth: c.env, EnvToken: c.token}
			g := Globals{Endpoint: c.endpoint, Auth: c.flag, Output: OutputJSON, Timeout: units.NewDuration(time.Second)}
			got, err := Configure(g, func(name string) (string, bool) { v, ok := env[name]; return v, ok })
			if c.want == "" {
				if exit.CodeOf(err) != exit.Usage || !strings.Contains(err.Error(), "auth") && !strings.Contains(err.Error(), EnvAuth) {
					t.Errorf("got error %v, want a usage error", err)
				}
				return
			}
			if err != nil || got.Auth != c.want || got.BehindGateway() != c.limited || got.Token != c.token {
				t.Errorf("got %+v, %v, want auth %s", got, err, c.want)
			}
		})
	}
}

// awsEnvironment isolates the AWS SDK's configuration, so that it sees only the given variables.
func awsEnvironment(t *testing.T, set map[string]string) {
	t.Helper()
	for _, name := range []string{
		"AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_PROFILE", "AWS_REGION", "AWS_DEFAULT_REGION", "AWS_CA_BUNDLE",
		"AWS_ENDPOINT_URL", "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_WEB_IDENTITY_TOKEN_FILE",
	} {
		t.Setenv(name, set[name])
	}
	none := filepath.Join(t.TempDir(), "none")
	t.Setenv("AWS_CONFIG_FILE", none)
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", none)
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
}

func TestSigningOptions(t *testing.T) {
	awsEnvironment(t, map[string]string{"AWS_ACCESS_KEY_ID": "A", "AWS_SECRET_ACCESS_KEY": "s"})
	c := Config{Endpoint: gatewayURL, Auth: AuthIAM, Token: "t"}
	o, err := c.ClientOptions(t.Context(), "test")
	if err != nil || o.Token != "" || o.MaxRequestBytes != sigv4.MaxRequestBytes {
		t.Fatalf("got %+v, %v, want no token and the gateway's request limit", o, err)
	}
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, gatewayURL, http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	if err := o.Signer.Sign(req, nil); err != nil || !strings.Contains(req.Header.Get("Authorization"), "/eu-west-1/execute-api/") {
		t.Errorf("got headers %v, error %v, want a signature for eu-west-1", req.Header, err)
	}
	c.Endpoint = "https://queue.example"
	if _, err := c.ClientOptions(t.Context(), "test"); exit.CodeOf(err) != exit.Usage || !strings.Contains(err.Error(), "AWS_REGION") {
		t.Errorf("without a region: got %v, want a usage error that names AWS_REGION", err)
	}
	t.Setenv("AWS_PROFILE", "nobody")
	if _, err := c.ClientOptions(t.Context(), "test"); exit.CodeOf(err) != exit.Usage || !strings.Contains(err.Error(), `"nobody"`) {
		t.Errorf("missing profile: got error %v", err)
	}
}

func TestSignatureScope(t *testing.T) {
	awsEnvironment(t, map[string]string{"AWS_ACCESS_KEY_ID": "A", "AWS_SECRET_ACCESS_KEY": "s", "AWS_REGION": "us-east-2"})
	for want, c := range map[string]Config{
		"/eu-north-1/lambda/":     {Endpoint: functionURL, Auth: AuthIAM},
		"/us-east-2/lambda/":      {Endpoint: "https://queue.example", Auth: AuthIAMLambda},
		"/us-east-2/execute-api/": {Endpoint: "https://queue.example", Auth: AuthIAM},
	} {
		o, err := c.ClientOptions(t.Context(), "test")
		if err != nil {
			t.Fatal(err)
		}
		req := httptest.NewRequestWithContext(t.Context(), http.MethodGet, c.Endpoint, http.NoBody)
		if err := o.Signer.Sign(req, nil); err != nil || !strings.Contains(req.Header.Get("Authorization"), want) {
			t.Errorf("got headers %v, error %v, want a signature for %s", req.Header, err, want)
		}
	}
}

func TestNoCredentialsAnywhere(t *testing.T) {
	awsEnvironment(t, nil)
	c := Config{Endpoint: gatewayURL, Auth: AuthIAM}
	cl, err := c.NewClient(t.Context(), "test")
	if err != nil {
		t.Fatal(err)
	}
	defer cl.Close()
	_, err = cl.GetTopic(t.Context(), "orders")
	if line := exit.Line(err, gatewayURL); exit.CodeOf(err) != exit.Failure || !strings.Contains(line, "set AWS_PROFILE") || strings.Contains(line, "operation error") {
		t.Errorf("got exit code %d and line %q", exit.CodeOf(err), line)
	}
}

// TestFileTokenIsRereadAfterRejection verifies that a renewed token is read from its file when the server rejects the
// old one.
func TestFileTokenIsRereadAfterRejection(t *testing.T) {
	path := filepath.Join(t.TempDir(), "token")
	write := func(token string) {
		if err := os.WriteFile(path, []byte(token+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("first")
	f := &fileToken{path: path, token: "first"}
	sent := func() string {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, gatewayURL, http.NoBody)
		if err != nil {
			t.Fatal(err)
		}
		if err := f.Sign(req, nil); err != nil {
			t.Fatal(err)
		}
		return req.Header.Get("Authorization")
	}
	if again, advice := f.Refused(client.Refusal{}); again || !strings.Contains(advice, "expired") || strings.Contains(advice, "first") {
		t.Errorf("unchanged token: got retry %v, advice %q", again, advice)
	}
	write("second")
	if again, _ := f.Refused(client.Refusal{}); !again || sent() != "Bearer second" {
		t.Errorf("renewed token: got retry %v, sent %q", again, sent())
	}
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if again, _ := f.Refused(client.Refusal{}); again || sent() != "Bearer second" {
		t.Errorf("missing file: got retry %v, sent %q", again, sent())
	}
}
