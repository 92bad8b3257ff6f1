//go:build clients

package clients

import (
	"bytes"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/sdkworker"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// TestPythonPackage runs the examples on an installation from git, which has only the dependencies that the package declares and therefore no
// OpenTelemetry. It runs the package's tests on an installation from a wheel.
func TestPythonPackage(t *testing.T) {
	t.Parallel()
	_, python, _ := installed(t)
	repository, dir, env := sdkRepository(t), t.TempDir(), sdkServer(t)
	source := filepath.Join(repository, "sdk", "python")
	offline := []string{"--no-index", "--no-build-isolation", "--no-deps"}
	run(t, dir, append([]string{python + "/pip", "wheel", source}, offline...))
	for target, from := range map[string]string{
		"git": "git+file://" + repository + "#subdirectory=sdk/python", "wheel": built(t, dir, "*.whl"),
	} {
		run(t, dir, append([]string{python + "/pip", "install", "--target", target, from}, offline...))
		built(t, dir, target+"/spillway/py.typed")
		built(t, dir, target+"/spillway/testing.py")
		built(t, dir, target+"/spillway_mq-*.dist-info/licenses/LICENSE")
	}

	run(t, ".", []string{python + "/python", "link_dependencies.py", dir + "/git"})
	if _, err := os.Stat(dir + "/git/opentelemetry"); err == nil {
		t.Error("the package requires OpenTelemetry")
	}
	// With -S, Python sees only the standard library and PYTHONPATH.
	runExample(t, []string{python + "/python", "-S", source + "/examples/orders.py"}, append(env, "PYTHONPATH="+dir+"/git"))
	for _, w := range manualWorkers() {
		write(t, dir+"/worker.py", w.prepare(t, "python"))
		runUntilOutput(t, []string{python + "/python", "-S", dir + "/worker.py"}, []string{"PYTHONPATH=" + dir + "/git"}, w.want)
	}
	webhook, runWebhook := manualWebhook(t, "python")
	write(t, dir+"/encoder.py", webhook)
	runWebhook([]string{python + "/python", "-S", dir + "/encoder.py"}, "PYTHONPATH="+dir+"/git")
	run(t, source+"/tests", []string{python + "/python", "-m", "unittest", "discover"}, append(env, "PYTHONPATH="+dir+"/wheel")...)
}

// TestTypeScriptPackage runs the examples on an installation from git, which has only the dependencies that the package declares and therefore
// no OpenTelemetry. It runs the package's tests on an installation from a tarball.
func TestTypeScriptPackage(t *testing.T) {
	t.Parallel()
	_, _, node := installed(t)
	repository, dir, env := sdkRepository(t), t.TempDir(), sdkServer(t)
	source, examples, tests := filepath.Join(repository, "sdk", "typescript"), dir+"/examples", dir+"/tests"
	run(t, source, []string{"ln", "-s", node, "node_modules"})
	run(t, source, []string{node + "/.bin/tsc", "--project", "tsconfig.web.json"}) // the core compiles without Node's types
	run(t, source, []string{"npm", "pack"})
	run(t, source, []string{"cp", "-R", "examples", "tests", dir})
	for project, from := range map[string]string{examples: "git+file://" + repository, tests: built(t, source, "*.tgz")} {
		write(t, project+"/package.json", `{"type": "module"}`)
		run(t, project, []string{"npm", "install", from}, "npm_config_prefer_offline=true", "npm_config_audit=false")
		built(t, project, "node_modules/spillway-mq/README.md")
		built(t, project, "node_modules/spillway-mq/LICENSE")
	}

	if _, err := os.Stat(examples + "/node_modules/@opentelemetry/api"); err == nil {
		t.Error("the package requires OpenTelemetry")
	}
	for _, w := range manualWorkers() {
		write(t, examples+"/"+w.name+"-worker.ts", w.prepare(t, "ts"))
	}
	webhook, runWebhook := manualWebhook(t, "ts")
	write(t, examples+"/encoder.ts", webhook)
	compile(t, examples)
	runWebhook([]string{"node", examples + "/encoder.js"})
	for _, w := range manualWorkers() {
		runUntilOutput(t, []string{"node", examples + "/" + w.name + "-worker.js"}, nil, w.want)
	}
	runExample(t, []string{"node", examples + "/orders.js"}, env)
	nodeExample(t, examples, env)
	nodeExampleHealth(t, examples)

	const link = `mkdir -p node_modules/@opentelemetry && ln -s "$0"/@opentelemetry/* node_modules/@opentelemetry &&
		ln -s "$0"/undici node_modules`
	run(t, tests, []string{"sh", "-c", link, node})
	compile(t, tests)
	run(t, tests, []string{"sh", "-c", "node --test --test-concurrency=4 *.test.js"}, append(env, consumerRules(t))...)

	runCommonJS(t, built(t, source, "*.tgz"), env)
	run(t, examples, []string{"node", "--input-type=commonjs", "--eval", `new (require("spillway-mq").Client)()`})
	runBundles(t, examples, sdkServer(t))
}

// runBundles bundles the project's orders.js for Node.js, as an ES module without a shim for require, and runs it. It also bundles
// the package for a browser, which fails if anything imports a module of Node.js.
func runBundles(t *testing.T, project string, env []string) {
	t.Helper()
	tools, _, _ := installed(t)
	esbuild, out := tools+"/media/node_modules/.bin/esbuild", t.TempDir()
	run(t, project, []string{esbuild, "spillway-mq", "--bundle", "--platform=browser", "--outfile=" + out + "/page.js"})
	run(t, project, []string{esbuild, "orders.js", "--bundle", "--platform=node", "--format=esm", "--outfile=" + out + "/orders.mjs"})
	runExample(t, []string{"node", out + "/orders.mjs"}, env)
}

// nodeExampleHealth expects the example's health check to pass while its server runs, and to fail during an outage.
func nodeExampleHealth(t *testing.T, project string) {
	t.Helper()
	token := strings.Repeat("t", 32)
	server := serveWith(t, "--token-file", token)
	addr := process.FreeAddress(t)
	host, port, err := net.SplitHostPort(addr)
	must(t, err)
	run(t, project, []string{"cp", absolute(t, "../../../examples/node-worker/worker.js"), "health.js"})
	env := []string{"SPILLWAY_ENDPOINT=" + server.URL(), "SPILLWAY_TOKEN=" + token, "HEALTH_HOST=" + host, "HEALTH_PORT=" + port}
	worker := command{args: []string{"node", project + "/health.js"}, env: env}.start(t)
	awaitStatus := func(want int) {
		wait.For(t, "the health status "+http.StatusText(want), func() bool {
			req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+addr, http.NoBody)
			must(t, err)
			resp, err := http.DefaultClient.Do(req)
			if err != nil {
				return false
			}
			must(t, resp.Body.Close())
			return resp.StatusCode == want
		})
	}
	awaitStatus(http.StatusOK)
	server.Kill()
	awaitStatus(http.StatusServiceUnavailable)
	server.Start()
	awaitStatus(http.StatusOK)
	worker.stop()
}

// runCommonJS installs the package in a CommonJS project, checks its types there, and runs that project's tests with Jest's default
// configuration. The project has its own lock file, so that the gate does not install Jest.
func runCommonJS(t *testing.T, tarball string, env []string) {
	t.Helper()
	dir := t.TempDir()
	must(t, os.CopyFS(dir, os.DirFS("typescript/jest")))
	run(t, dir, []string{"npm", "install", "--no-save", "--ignore-scripts", "--prefer-offline", "--no-audit", tarball})
	write(t, dir+"/required.cts", `import { Client, Postpone } from "spillway-mq";
		import { makeMessage } from "spillway-mq/testing";
		export const client = new Client(), message = makeMessage(), postpone = () => Promise.reject(new Postpone(1));`)
	write(t, dir+"/imported.mts", `import { Producer } from "spillway-mq";
		import { runHandler } from "spillway-mq/testing";
		import { client, message, postpone } from "./required.cjs";
		new Producer(client, "t");
		if ((await runHandler(postpone, message)).action !== "postpone") throw new Error("the entry points have different classes");`)
	compile(t, dir)
	run(t, dir, []string{"node", "imported.mjs"})
	run(t, dir, []string{"node_modules/.bin/jest", "--testTimeout=300000", "--cacheDirectory", t.TempDir()}, env...)
}

// consumerRules returns the variable through which a copy of the TypeScript tests finds the cases that all SDKs share.
func consumerRules(t *testing.T) string {
	t.Helper()
	return "CONSUMER_RULES=" + absolute(t, "../../../sdk/testdata/consumer-rules.json")
}

const tscFlags = sdkworker.TypeScriptFlags

// compile checks the types of the TypeScript files in a folder, and writes JavaScript beside them. The folder's node_modules must have
// Node's types.
func compile(t *testing.T, dir string) {
	t.Helper()
	_, _, node := installed(t)
	run(t, dir, []string{"sh", "-c", `"$0" *.*ts ` + tscFlags, node + "/.bin/tsc"})
}

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// built returns the only file that matches pattern.
func built(t *testing.T, dir, pattern string) string {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(dir, pattern))
	if err != nil || len(found) != 1 {
		t.Fatalf("%s matches %q: %v", pattern, found, err)
	}
	return found[0]
}

// sdkRepository makes a git repository of sdk/ as it is now, committed or not.
func sdkRepository(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	run(t, "../../..", []string{"cp", "-R", "sdk", "package.json", "README.md", "LICENSE", ".gitignore", dir})
	for _, command := range []string{"init", "add .", "-c user.name=test -c user.email= commit --no-gpg-sign -m sdk", "clean -dfx"} {
		run(t, dir, strings.Fields("git "+command))
	}
	return dir
}

// runExample waits for the example's output and expects it to exit cleanly on SIGTERM.
func runExample(t *testing.T, args, env []string) {
	t.Helper()
	runUntilOutput(t, args, env, "log: placed paid shipped\norder-17 placed\norder-17 paid\norder-17 shipped\n")
}

// runUntilOutput runs a worker until it has printed want, and expects it to exit cleanly on SIGTERM.
func runUntilOutput(t *testing.T, args, env []string, want string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), args[0], args[1:]...) // #nosec G204 -- the tests' own
	cmd.Env, cmd.Stderr = append(cmd.Environ(), env...), os.Stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	got, _ := io.ReadAll(io.LimitReader(out, int64(len(want))))
	_ = cmd.Process.Signal(syscall.SIGTERM) // Wait reports the result if the process has already exited
	if err := cmd.Wait(); err != nil || string(got) != want {
		t.Errorf("the example exited with %v and printed\n%s\nwant\n%s", err, got, want)
	}
}

// serveWith starts a server with a flag that names a file of secrets.
func serveWith(t *testing.T, flag, secrets string, more ...string) *process.Server {
	t.Helper()
	file := filepath.Join(t.TempDir(), "secrets")
	write(t, file, secrets)
	server := process.NewWith(t, process.Options{Binary: buildServer(t), Args: func(addr, data string) []string {
		return append([]string{"serve", "--listen", addr, "--data", data, flag, file}, more...)
	}})
	server.Start()
	return server
}

// sdkServer starts a server behind faulty and returns the environment that points to it. SPILLWAY_IAM_ENDPOINT reaches
// the same server through requireIAM.
func sdkServer(t *testing.T) []string {
	t.Helper()
	token := strings.Repeat("t", 32)
	server := serveWith(t, "--token-file", token, "--webhook-allow", "127.0.0.1")
	proxy := httptest.NewServer(faulty(httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: server.Addr})))
	t.Cleanup(proxy.Close)
	iam := httptest.NewServer(requireIAM(token, proxy.Config.Handler))
	t.Cleanup(iam.Close)
	return []string{"SPILLWAY_ENDPOINT=" + proxy.URL, "SPILLWAY_IAM_ENDPOINT=" + iam.URL, "SPILLWAY_TOKEN=" + token}
}

// faulty injects the fault that a request's X-Fault header names.
func faulty(next http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // the server rejects a truncated body
		r.Body = io.NopCloser(bytes.NewReader(body))
		switch r.Header.Get("X-Fault") {
		case "throttle":
			w.Header().Set("Retry-After", "1")
			http.Error(w, `{"error": {"code": "throttled", "message": "wait", "retryable": true}}`, http.StatusTooManyRequests)
		case "gateway":
			http.Error(w, "<h1>Bad Gateway</h1>", http.StatusBadGateway)
		case "unavailable":
			http.Error(w, `{"error": {"code": "unavailable", "message": "later", "retryable": true}}`, http.StatusServiceUnavailable)
		case "entry":
			_, _ = io.WriteString(w, `{"results": [{"error": {"code": "unavailable", "message": "later", "retryable": true}}]}`)
		case "segment-removed":
			http.Error(w, `{"error": {"code": "segment_not_found", "message": "no such segment"}}`, http.StatusNotFound)
		case "warning":
			w.Header().Set(wire.HeaderWarning, "100% of this will be undone")
			next.ServeHTTP(w, r)
		case "lose":
			next.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		case "by-reference": // as Lambda responds to a claim of large batches
			claim := map[string]any{}
			_ = json.Unmarshal(body, &claim) // the SDKs send objects
			claim["deliver"] = wire.DeliverReference
			body, _ = json.Marshal(claim)
			r.Body, r.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
			next.ServeHTTP(w, r)
		default:
			next.ServeHTTP(w, r)
		}
	}
}
