//go:build clients

package clients

import (
	"bytes"
	"encoding/json"
	"io"
	"mime"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/restclient"
)

// printed is the expected output of every worker.
const printed = `good: produced
flaky: produced
refused: invalid_argument ttl
c1 new good 1: acknowledged
c2 old flaky 1: released
c2 old flaky 2: acknowledged
missing: not there
`

// TestWorkers generates a client for each language, type-checks its worker, and runs it.
func TestWorkers(t *testing.T) {
	t.Parallel()
	server := process.NewWith(t, process.Options{Binary: buildServer(t)})
	server.Start()
	later := httptest.NewServer(laterVersion(t, server.URL()))
	defer later.Close()
	tools, python, node := installed(t)
	spec := absolute(t, "../../../docs/openapi.yaml")
	for language, commands := range map[string][][]string{
		"python": {
			{python + "/openapi-python-client", "generate", "--path", spec, "--meta", "none", "--config", "generator.yaml", "--output-path", "spillway_client"},
			{python + "/mypy", "worker.py"},
			{python + "/python", "worker.py"},
		},
		"typescript": {
			{"ln", "-s", node, "node_modules"},
			{tools + "/typegen/node_modules/.bin/openapi-typescript", spec, "--output", "spillway.d.ts"},
			{node + "/.bin/tsc", "--project", "."},
			{"node", "worker.js"},
		},
		"go": {
			{"mkdir", "api"},
			{tools + "/oapi-codegen", "-generate", "types,client", "-package", "api", "-o", "api/api.go", spec},
			{"go", "vet", "./..."},
			{"go", "run", "."},
		},
	} {
		t.Run(language, func(t *testing.T) {
			dir := t.TempDir()
			if err := os.CopyFS(dir, os.DirFS(language)); err != nil {
				t.Fatal(err)
			}
			last := len(commands) - 1
			for _, args := range commands[:last] {
				run(t, dir, args)
			}
			if got := run(t, dir, append(commands[last], later.URL, language)); got != printed {
				t.Errorf("the worker printed\n%s\nwant\n%s", got, printed)
			}
			var sub struct {
				Status struct {
					Ready, Delayed uint64
					InFlight       uint64 `json:"in_flight"`
					Segments       []struct{ Floor uint64 }
				}
			}
			c := restclient.Client{HTTP: http.DefaultClient, URL: server.URL}
			if err := c.Call(t.Context(), "GET", "/v1/topics/"+language+"/subscriptions/worker", nil, &sub); err != nil {
				t.Fatal(err)
			}
			if s := sub.Status; s.Ready+s.Delayed+s.InFlight != 0 || len(s.Segments) != 1 || s.Segments[0].Floor != 2 {
				t.Errorf("unexpected subscription status: %+v", s)
			}
		})
	}
}

// installed returns the folder of tools/clients, and its folders of Python programs and Node modules.
func installed(t *testing.T) (tools, python, node string) {
	t.Helper()
	tools = absolute(t, "../../../.tools/clients")
	return tools, filepath.Join(tools, "python", "bin"), filepath.Join(tools, "typescript", "node_modules")
}

func absolute(t *testing.T, path string) string {
	t.Helper()
	out, err := filepath.Abs(path)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// run returns a command's output. A failing command ends the test.
func run(t *testing.T, dir string, args []string, env ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), args[0], args[1:]...) // #nosec G204 -- the tests' own
	// tools/clients does not precompile bytecode, so let the first import cache it.
	cmd.Env = append(append(cmd.Environ(), "PYTHONDONTWRITEBYTECODE="), env...)
	var out, complaints bytes.Buffer
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, &out, &complaints
	if err := cmd.Run(); err != nil {
		t.Fatalf("%q: %v\n%s%s", args, err, &out, &complaints)
	}
	return out.String()
}

// laterVersion simulates a later server version by adding an unknown field to the objects in each response.
func laterVersion(t *testing.T, server string) http.Handler {
	t.Helper()
	target, err := url.Parse(server)
	if err != nil {
		t.Fatal(err)
	}
	return &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(target)
			r.Out.Header.Del("Accept-Encoding") // the transport then decompresses the body for ModifyResponse
		},
		ModifyResponse: func(resp *http.Response) error {
			if media, _, _ := mime.ParseMediaType(resp.Header.Get("Content-Type")); !strings.HasSuffix(media, "json") {
				return nil
			}
			var v any
			if err := json.NewDecoder(resp.Body).Decode(&v); err != nil {
				return err
			}
			addUnknownField(v)
			body, err := json.Marshal(v)
			if err != nil {
				return err
			}
			_ = resp.Body.Close()
			resp.Body, resp.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
			resp.Header.Set("Content-Length", strconv.Itoa(len(body)))
			return nil
		},
	}
}

// addUnknownField adds a field to every object, except those whose keys the caller chose.
func addUnknownField(v any) {
	switch v := v.(type) {
	case []any:
		for _, entry := range v {
			addUnknownField(entry)
		}
	case map[string]any:
		for name, field := range v {
			if name != "headers" && name != "attributes" {
				addUnknownField(field)
			}
		}
		v["added_later"] = map[string]any{"since": 2}
	}
}
