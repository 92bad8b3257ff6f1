package main

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
)

func TestOptions(t *testing.T) {
	o, err := parseOptions(strings.Fields("-port 5000 -c preset=lean -c triggers=a/b=f"), io.Discard)
	if err != nil || o.port != 5000 || o.settings["preset"] != "lean" || o.settings["triggers"] != "a/b=f" {
		t.Errorf("got %+v, %v", o, err)
	}
	for args, want := range map[string]string{
		"-- --profile prod": "unexpected argument",
		"--profile prod":    "not defined: -profile",
		"-c preset":         "KEY=VALUE",
		"-c arch=arm64":     "remove the setting arch",
		"-port 65535":       "1 to 65534",
		"-port 0":           "1 to 65534",
	} {
		if _, err := parseOptions(strings.Fields(args), io.Discard); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", args, err, want)
		}
	}
}

func TestPrerequisites(t *testing.T) {
	for platform, supported := range map[string]bool{"linux/amd64": true, "linux/arm64": true, "linux/riscv64": false, "darwin/arm64": false} {
		goos, goarch, _ := strings.Cut(platform, "/")
		if err := checkPlatform(goos, goarch); (err == nil) != supported {
			t.Errorf("%s: %v", platform, err)
		}
	}
	t.Setenv("PATH", t.TempDir())
	_, err := checkPrograms(t.Context())
	if err == nil || !strings.Contains(err.Error(), "install Node.js") || !strings.Contains(err.Error(), "install Python") {
		t.Errorf("got %v, want both missing programs", err)
	}
}

func TestPortInUse(t *testing.T) {
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	_, port, _ := net.SplitHostPort(server.Listener.Addr().String())
	n, _ := strconv.Atoi(port)
	if _, _, err := listen(t.Context(), n); err == nil || !strings.Contains(err.Error(), "port "+port+" is in use") || !strings.Contains(err.Error(), "PORT=") {
		t.Errorf("got %v, want the port and how to choose another", err)
	}
}

// setDecoys sets variables that could lead a program to another account. Each value contains "decoy".
func setDecoys(t *testing.T, others ...string) {
	t.Helper()
	for _, name := range append(others, strings.Fields(`AWS_PROFILE AWS_DEFAULT_PROFILE AWS_SESSION_TOKEN AWS_ACCESS_KEY_ID AWS_CONFIG_FILE
		AWS_WEB_IDENTITY_TOKEN_FILE AWS_CONTAINER_CREDENTIALS_FULL_URI AWS_ENDPOINT_URL_DYNAMODB AWS_IGNORE_CONFIGURED_ENDPOINT_URLS
		AWS_USE_FIPS_ENDPOINT AWS_USE_DUALSTACK_ENDPOINT CDK_PROFILE CDK_ARGS SPILLWAY_TOKEN`)...) {
		t.Setenv(name, "decoy")
	}
}

func checkEnvironment(t *testing.T, env []string, want ...string) {
	t.Helper()
	for _, variable := range env {
		if strings.HasSuffix(variable, "=decoy") {
			t.Errorf("the environment has %s", variable)
		}
	}
	for _, variable := range want {
		if !slices.Contains(env, variable) {
			t.Errorf("the environment lacks %s", variable)
		}
	}
}

func TestIsolatedEnvironment(t *testing.T) {
	setDecoys(t, "HOME", "HTTPS_PROXY", "NODE_OPTIONS", "PERSIST_STATE")
	checkEnvironment(t, isolatedEnvironment("http://127.0.0.1:1", "/temp", "/node"),
		"HOME=/temp", "TMPDIR=/temp", "AWS_ENDPOINT_URL=http://127.0.0.1:1", "AWS_ACCESS_KEY_ID=test", "AWS_EC2_METADATA_DISABLED=true")
}

func TestBuildEnvironment(t *testing.T) {
	setDecoys(t)
	t.Setenv("GOPROXY", "off")
	checkEnvironment(t, buildEnvironment("/temp"), "GOPROXY=off", "TMPDIR=/temp")
}

func TestShellScript(t *testing.T) {
	const binDir = "/it's a $folder"
	setDecoys(t, "BOTO_CONFIG")
	t.Setenv("no_proxy", "")
	t.Setenv("NO_PROXY", "internal.example")
	script := shellScript(deployment{emulatorURL: "http://127.0.0.1:1", apiURL: "http://127.0.0.1:2"}, binDir, "/cdk")
	output, err := exec.CommandContext(t.Context(), "sh", "-euc", script+"env").Output()
	if err != nil {
		t.Fatal(err)
	}
	checkEnvironment(t, strings.Split(string(output), "\n"),
		"AWS_ENDPOINT_URL=http://127.0.0.1:1", "SPILLWAY_ENDPOINT=http://127.0.0.1:2", "SPILLWAY_AUTH=iam", "AWS_SHARED_CREDENTIALS_FILE=/dev/null",
		"no_proxy=127.0.0.1,internal.example", "NO_PROXY=127.0.0.1,internal.example", "PATH="+binDir+":"+os.Getenv("PATH")+":/cdk")
	if script := shellScript(deployment{usesTokens: true}, binDir, "/cdk"); strings.Contains(script, "SPILLWAY_AUTH=") {
		t.Errorf("with auth=jwt, the command line would sign instead of sending the token:\n%s", script)
	}
}

func TestProxyKeepsWhatIsSigned(t *testing.T) {
	emulator := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, r.Host+" "+r.RequestURI)
	}))
	defer emulator.Close()
	proxy := gatewayProxy(emulator.Listener.Addr().String(), "id")
	for _, path := range []string{"/", "/000000000000/jobs.fifo", "/v1/topics/t/jobs/a%2Fb%20c?z=1;2&a=%2B"} {
		response := httptest.NewRecorder()
		proxy.ServeHTTP(response, httptest.NewRequestWithContext(t.Context(), http.MethodPost, "http://127.0.0.1:2"+path, http.NoBody))
		if got, want := response.Body.String(), "127.0.0.1:2 /_aws/execute-api/id/$default"+path; got != want {
			t.Errorf("the emulator received %q, want %q", got, want)
		}
	}
}
