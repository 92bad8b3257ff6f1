//go:build clients

package clients

import (
	"crypto/tls"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/certs"
	"github.com/spillway-mq/spillway/tests/support/process"
)

// quietRuntimes turns off the telemetry and update checks of Bun and Deno.
func quietRuntimes(t *testing.T) []string {
	t.Helper()
	return []string{"DO_NOT_TRACK=1", "BUN_ENABLE_CRASH_REPORTING=0", "DENO_NO_UPDATE_CHECK=1", "DENO_DIR=" + t.TempDir(), "NO_COLOR=1"}
}

// TestTypeScriptRuntimes runs the README's worker and a whole job queue under Node.js, Bun and Deno, and in bundles.
func TestTypeScriptRuntimes(t *testing.T) {
	t.Parallel()
	tools, _, _ := installed(t)
	project, gateway := installedProject(t), startTLSGateway(t)
	bun := built(t, tools, "runtimes/node_modules/@oven/bun-*/bin/bun")
	deno := []string{built(t, tools, "runtimes/node_modules/@deno/*/deno"), "run", "--no-prompt", "--cached-only", "--allow-net=127.0.0.1"}

	direct := func(args ...string) func(*testing.T, string) []string {
		return func(_ *testing.T, program string) []string { return append(slices.Clone(args), program) }
	}
	bundled := func(format, name string) func(*testing.T, string) []string {
		return func(t *testing.T, program string) []string {
			out := t.TempDir() + "/" + name
			esbuild := tools + "/media/node_modules/.bin/esbuild"
			run(t, project, []string{esbuild, program, "--bundle", "--platform=node", "--format=" + format, "--outfile=" + out})
			return []string{"node", out}
		}
	}
	for _, runtime := range []struct {
		name    string
		command func(t *testing.T, program string) []string
		// CommonJS has no top-level await, which the README's worker uses.
		topLevelAwait bool
	}{
		{"node", direct("node"), true},
		{"bun", direct(bun, "--no-install"), true},
		{"deno", direct(slices.Concat(deno, []string{"--allow-env", "--allow-read", "--allow-write", "--allow-sys"})...), true},
		{"ES bundle", bundled("esm", "bundle.mjs"), true},
		{"CommonJS bundle", bundled("cjs", "bundle.cjs"), false},
	} {
		t.Run(runtime.name, func(t *testing.T) {
			if runtime.topLevelAwait {
				runReadmeWorker(t, project, func(program string) []string { return runtime.command(t, program) })
			}
			for _, trust := range []string{"NODE_EXTRA_CA_CERTS", "CA_FILE"} {
				gateway.runQueue(t, runtime.command(t, project+"/queue.mjs"), trust)
			}
		})
	}

	t.Run("deno with only the network", func(t *testing.T) {
		runReadmeWorker(t, project, func(program string) []string { return append(slices.Clone(deno), program) })
		// The SDK reads the environment for the default address, and to mask the secrets in a reason.
		write(t, project+"/failing.mjs", `import { Client } from "spillway-mq";
			import { makeMessage, runHandler } from "spillway-mq/testing";
			const { reason } = await runHandler(() => Promise.reject(new Error("failed")), makeMessage());
			console.log(new Client().endpoint, reason);`)
		env := append(quietRuntimes(t), "SPILLWAY_ENDPOINT=http://127.0.0.1:1")
		expectValue(t, "output", run(t, project, append(slices.Clone(deno), "failing.mjs"), env...), documentedAddress+" Error: failed\n")
	})
}

// installedProject returns a project with queue.mjs, in which the SDK is installed from a tarball.
func installedProject(t *testing.T) string {
	t.Helper()
	_, _, node := installed(t)
	source, project := t.TempDir(), t.TempDir()
	run(t, "../../../sdk/typescript", []string{"sh", "-c", `cp -R src *.json "$0"`, source})
	must(t, os.Symlink(node, source+"/node_modules"))
	run(t, source, []string{"npm", "pack"})
	write(t, project+"/package.json", "{}")
	run(t, project, []string{"npm", "install", "--prefer-offline", "--no-audit", built(t, source, "*.tgz")})
	run(t, ".", []string{"cp", "typescript/runtimes/queue.mjs", project})
	return project
}

func runReadmeWorker(t *testing.T, project string, command func(program string) []string) {
	t.Helper()
	readme := manualWorkers()[0]
	write(t, project+"/worker.mjs", readme.prepare(t, "ts"))
	runUntilOutput(t, command(project+"/worker.mjs"), quietRuntimes(t), readme.want)
}

// tlsGateway is a server behind a gateway that offers HTTP/2.
type tlsGateway struct {
	url, caFile   string
	http2Requests atomic.Int64
}

func startTLSGateway(t *testing.T) *tlsGateway {
	t.Helper()
	front := httptest.NewUnstartedServer(nil)
	authority := certs.Issue(t, nil)
	g := &tlsGateway{url: "https://" + front.Listener.Addr().String()}
	g.caFile, _ = certs.Write(t, authority)
	server := process.NewWith(t, process.Options{Binary: buildServer(t), Args: func(addr, data string) []string {
		return []string{"serve", "--listen", addr, "--data", data, "--public-url", g.url}
	}})
	server.Start()
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: server.Addr})
	front.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ProtoMajor == 2 {
			g.http2Requests.Add(1)
		}
		forward.ServeHTTP(w, r)
	})
	front.EnableHTTP2 = true
	front.TLS = &tls.Config{
		Certificates: []tls.Certificate{*certs.Issue(t, authority, "127.0.0.1")},
		NextProtos:   []string{"h2", "http/1.1"},
		MinVersion:   tls.VersionTLS12,
	}
	front.StartTLS()
	t.Cleanup(front.Close)
	return g
}

// runQueue runs queue.mjs, with the gateway's authority in the variable trust. The SDK must decline HTTP/2, where a timeout would not
// close a dead connection.
func (g *tlsGateway) runQueue(t *testing.T, args []string, trust string) {
	t.Helper()
	g.http2Requests.Store(0)
	got := run(t, t.TempDir(), args, append(quietRuntimes(t), "SPILLWAY_ENDPOINT="+g.url, trust+"="+g.caFile)...)
	expectValue(t, "output with "+trust, got, "words: 6\nprogress: 40\nfailure: no words\nlarge: true true\nlarge: true true\n")
	expectValue(t, "requests over HTTP/2 with "+trust, g.http2Requests.Load(), 0)
}
