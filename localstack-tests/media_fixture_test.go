//go:build localstack

package localstack

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
)

// media is a deployment of examples/media.
type media struct {
	*deployment
	deployer *deployer
	admin    *client.Client
	relay    *relay
	// project is the folder of the copy. origin is the address of the page, and backend that of the same API for a client
	// that cannot resolve the origin.
	project, origin, backend string
	userPool, clientID       string
}

// buildPackages returns the folder of a release with the SDKs and the CDK packages.
func (w *deployer) buildPackages(t *testing.T) string {
	t.Helper()
	out := filepath.Join(w.dir, "release")
	w.command(t, 15*time.Minute, "go", "run", "./tools/release", "-version", "v1.2.3", "-artifacts", "python,npm,cdk", "-arch", runtime.GOARCH, "-out", out)
	return out
}

// shell runs a script in a folder. $1 and the following are the arguments, and pip installs pinned versions.
func (w *deployer) shell(t *testing.T, dir, script string, args ...string) string {
	t.Helper()
	in := *w
	in.root = dir
	pins := url.URL{Scheme: "file", Path: filepath.Join(w.root, "tests", "external", "clients", "python", "requirements-runtime.txt")}
	script = `export CDK_DISABLE_CLI_TELEMETRY=true PIP_CONSTRAINT="$1"; shift; ` + script
	return in.command(t, deployTimeout, "sh", append([]string{"-ec", script, "sh", pins.String()}, args...)...)
}

// deployMedia runs the commands of the example's README. The synthesis includes cdk-nag.
func (w *deployer) deployMedia(t *testing.T, release string) *media {
	t.Helper()
	m := &media{deployer: w, project: filepath.Join(w.dir, "media")}
	w.shell(t, w.root, `mkdir "$1"; cd examples/media; cp $(git ls-files) "$1"`, m.project)
	// The emulator runs functions with this machine's Python, which cannot load the native wheels for Lambda's.
	w.shell(t, m.project, `sed 's/ --platform [^ ]* --python-version [^ ]*//' package.json >edited.json; mv edited.json package.json`)
	w.shell(t, m.project, `mkdir vendor
		cp "$1"/spillway-mq-*.tgz "$1"/spillway-cdk-*.tgz "$1"/spillway_mq-*.whl vendor
		npm install --no-audit --prefer-offline ./vendor/*.tgz`, release)
	w.validating().shell(t, m.project, `npx --no -- cdk bootstrap --no-notices -c "$1"
		npx --no -- cdk deploy --no-notices -c "$1" --require-approval never --progress events --outputs-file outputs.json`, "arch="+runtime.GOARCH)

	var outputs struct{ Media map[string]string }
	text, err := os.ReadFile(filepath.Join(m.project, "outputs.json"))
	done[any](t)(nil, err)
	done[any](t)(nil, json.Unmarshal(text, &outputs))
	o := outputs.Media
	ofSpillway := func(name string) string { // the CDK adds the construct's path and a hash to these keys
		for key, value := range o {
			if strings.Contains(key, name) {
				return value
			}
		}
		return ""
	}
	m.deployment = w.locate(t, "Media", &deployment{
		ApiUrl: ofSpillway("ApiUrl"), TableName: ofSpillway("TableName"), BucketName: ofSpillway("BucketName"), Version: ofSpillway("Version"),
	})
	m.admin = sdkClient(t, m.deployment)
	t.Cleanup(func() { m.admin.Close() })
	m.userPool, m.backend = o["UserPool"], w.url+"/_aws/execute-api/"+idOf(t, o["Page"])+"/$default"
	m.origin = strings.Replace(w.url, "127.0.0.1", idOf(t, o["Page"])+".execute-api.localhost", 1)

	m.relay = newRelay(t, m.deployment)
	m.redirectFunctions(t)
	var config struct{ ClientID string }
	m.fetch(t, "GET", m.backend+"/config", nil, nil).into(t, &config)
	m.clientID = config.ClientID
	return m
}

// redirectFunctions points the example's functions at the relay, because the stack has given them an address at AWS.
func (m *media) redirectFunctions(t *testing.T) {
	t.Helper()
	redirected := 0
	for _, f := range m.functions(t) {
		if strings.HasPrefix(f.FunctionName, m.stack+"-") && f.Environment.Variables["SPILLWAY_ENDPOINT"] == m.ApiUrl {
			m.with(t, f, map[string]string{"SPILLWAY_ENDPOINT": m.relay.url})
			redirected++
		}
	}
	if redirected != 2 {
		t.Fatalf("%d functions have the endpoint %s, want 2", redirected, m.ApiUrl)
	}
}

const (
	password = "Only-for-the-emulator-1"
	cognito  = "AWSCognitoIdentityProviderService."
)

func (m *media) addUser(t *testing.T, name string) string {
	t.Helper()
	m.service(t, "cognito-idp", "POST", "/", cognito+"AdminCreateUser", object{"UserPoolId": m.userPool, "Username": name}, &object{})
	m.service(t, "cognito-idp", "POST", "/", cognito+"AdminSetUserPassword",
		object{"UserPoolId": m.userPool, "Username": name, "Password": password, "Permanent": true}, &object{})
	return name
}

// signIn returns a new customer.
func (m *media) signIn(t *testing.T, name string) customer {
	t.Helper()
	var out struct{ AuthenticationResult struct{ IDToken string } }
	m.service(t, "cognito-idp", "POST", "/", cognito+"InitiateAuth", object{
		"AuthFlow": "USER_PASSWORD_AUTH", "ClientId": m.clientID, "AuthParameters": object{"USERNAME": m.addUser(t, name), "PASSWORD": password},
	}, &out)
	return customer{m, out.AuthenticationResult.IDToken}
}

// relay forwards requests to a deployment's API, and can hold acks back.
type relay struct {
	url string

	mu       sync.Mutex // guards what follows
	toHold   int
	held     map[string]bool // by receipt
	released chan struct{}
}

func newRelay(t *testing.T, d *deployment) *relay {
	t.Helper()
	target, err := url.Parse(d.url)
	done[any](t)(nil, err)
	forward := &httputil.ReverseProxy{Transport: d.client.Transport, Rewrite: func(r *httputil.ProxyRequest) {
		r.SetURL(target)
		r.Out.Host = r.In.Host // the signature covers the host and the path
	}}
	r := &relay{}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
		if strings.HasSuffix(request.URL.Path, "/ack") {
			body, err := io.ReadAll(request.Body)
			if err != nil {
				http.Error(w, err.Error(), http.StatusBadRequest)
				return
			}
			request.Body = io.NopCloser(bytes.NewReader(body))
			r.awaitRelease(body)
		}
		forward.ServeHTTP(w, request)
	}))
	t.Cleanup(server.Close)
	r.url = server.URL + strings.TrimPrefix(d.gateway, d.url)
	return r
}

// holdAcks makes the acks of the next n jobs wait until release. held reports whether all of them have arrived.
func (r *relay) holdAcks(n int) (held func() bool, release func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	released := make(chan struct{})
	r.toHold, r.held, r.released = n, map[string]bool{}, released
	held = func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		return len(r.held) == n
	}
	return held, sync.OnceFunc(func() { close(released) })
}

// awaitRelease recognizes a job by its receipt, because the SDK repeats an ack that gets no response in time.
func (r *relay) awaitRelease(ack []byte) {
	receipt := string(receiptsField.Find(ack))
	r.mu.Lock()
	if len(r.held) < r.toHold {
		r.held[receipt] = true
	}
	hold, released := r.held[receipt], r.released
	r.mu.Unlock()
	if hold {
		<-released
	}
}

var receiptsField = regexp.MustCompile(`"receipts?":\s*\[?"[^"]+"`)
