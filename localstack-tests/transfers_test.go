//go:build localstack

package localstack

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/sdkworker"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

const (
	// partsBytes is the size of a body that an SDK uploads in three parts.
	partsBytes = 17 << 20
	// inlineUploadBytes is the size of a body that an SDK uploads, and that still fits into the response to a claim.
	inlineUploadBytes = 1<<20 + 1
)

// largeBodies has each SDK and the command line send a body in parts and receive it whole, and get a URL for tools.
func largeBodies(t *testing.T, w *deployer, d *deployment) {
	cli := newProgram(t, w, d)
	// The workers have these names built in.
	d.call(t, "PUT", "/v1/topics/jobs", object{}).into(t, &object{})
	d.call(t, "PUT", "/v1/topics/jobs/subscriptions/worker", object{"visibility_timeout": longClaim}).into(t, &object{})
	defer d.call(t, "DELETE", "/v1/topics/jobs", nil)
	dir := t.TempDir()
	for _, name := range sdkworker.Names() {
		t.Run(name, func(t *testing.T) {
			built, err := sdkworker.Checkout(w.root).Build(t.Context(), name, dir, cli.path)
			done[any](t)(nil, err)
			worker := startSigningProxy(t, d, built)

			body := worker.upload(t, partsBytes)
			if got := worker.completions.Load(); got != 1 {
				t.Errorf("the worker completed %d multipart uploads, want 1", got)
			}
			output := worker.run(t, "download", "stream")
			if lineAfter(output, "sha256 ") != fmt.Sprintf("%x", sha256.Sum256(body)) || lineAfter(output, "type ") != "video/mp4" {
				t.Errorf("the handler did not get the body with its content type:\n%s", output)
			}

			body = worker.upload(t, inlineUploadBytes)
			url := lineAfter(worker.run(t, "download", "url"), "url ")
			if a := d.fetch(t, "GET", url, nil, nil); a.status != http.StatusOK || !bytes.Equal(a.body, body) {
				t.Errorf("the bare URL returned status %d and %d bytes, want the body", a.status, len(a.body))
			}
			if got := worker.renewals.Load(); got != 1 {
				t.Errorf("the worker asked for %d fresh URLs, want 1 for the body that was delivered inline", got)
			}
		})
	}
}

// signedWorker is a worker whose requests to the API pass a proxy that signs them. Bodies go straight to the bucket.
type signedWorker struct {
	sdkworker.Worker
	endpoint              string
	completions, renewals atomic.Int64
}

func startSigningProxy(t *testing.T, d *deployment, worker sdkworker.Worker) *signedWorker {
	t.Helper()
	w := &signedWorker{Worker: worker}
	server := httptest.NewServer(http.HandlerFunc(func(out http.ResponseWriter, in *http.Request) {
		body, err := io.ReadAll(in.Body)
		if err != nil {
			return // the worker has disconnected
		}
		if strings.HasSuffix(in.URL.Path, "/uploads") && bytes.Contains(body, []byte(`"complete"`)) {
			w.completions.Add(1)
		}
		if strings.HasSuffix(in.URL.Path, "/extend") && bytes.Contains(body, []byte(`"references"`)) {
			w.renewals.Add(1)
		}
		req := d.request(t, in.Method, in.URL.RequestURI(), body)
		req.Header = in.Header.Clone()
		req.Header.Del("Connection") // it concerns only the way to the proxy
		a, err := d.send(in.Context(), d.signingName, req, body)
		if err != nil {
			panic(http.ErrAbortHandler)
		}
		maps.Copy(out.Header(), a.header)
		out.WriteHeader(a.status)
		_, _ = out.Write(a.body) // #nosec G705 -- the worker is no browser, and may have disconnected
	}))
	t.Cleanup(server.Close)
	w.endpoint = server.URL
	return w
}

// run returns the output of a worker's command, which must succeed.
func (w *signedWorker) run(t *testing.T, command, argument string) string {
	t.Helper()
	cmd, err := w.Command(wait.Context(t), map[string]any{"content_type": "video/mp4", "wait": 1}, command, w.endpoint, argument)
	done[any](t)(nil, err)
	if bundle := os.Getenv("AWS_CA_BUNDLE"); bundle != "" {
		cmd.Env = append(cmd.Env, "SSL_CERT_FILE="+bundle, "NODE_EXTRA_CA_CERTS="+bundle)
	}
	output, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", command, err, output[max(0, len(output)-4000):])
	}
	return string(output)
}

// upload sends a random body, and returns it.
func (w *signedWorker) upload(t *testing.T, size int) []byte {
	t.Helper()
	body, path := []byte(noise(size)), filepath.Join(t.TempDir(), "body")
	done[any](t)(nil, os.WriteFile(path, body, 0o600))
	w.run(t, "upload", path)
	return body
}

// lineAfter returns the rest of the first line that starts with prefix, or "".
func lineAfter(output, prefix string) string {
	for line := range strings.Lines(output) {
		if rest, ok := strings.CutPrefix(line, prefix); ok {
			return strings.TrimSpace(rest)
		}
	}
	return ""
}

// renewedURL checks that the holder of a claim gets a fresh URL that works without headers, and that nobody gets one after the ack.
func renewedURL(t *testing.T, d *deployment) {
	d.topic(t, "renewed", object{}, object{"visibility_timeout": longClaim})
	body := []byte(noise(inlineUploadBytes))
	d.produceUpload(t, "renewed", "k", body)
	got := d.claim(t, "renewed", object{"wait": 5})
	if len(got) != 1 {
		t.Fatalf("claimed %d messages, want 1", len(got))
	}
	renew := func() message {
		var out struct{ Results []message }
		d.call(t, "POST", "/v1/topics/renewed/subscriptions/s/extend", object{"receipts": []string{got[0].Receipt}, "references": true}).into(t, &out)
		return out.Results[0]
	}
	if renewed := renew(); !bytes.Equal(d.download(t, renewed), body) || len(renewed.Reference.Headers) > 0 {
		t.Errorf("the renewed reference needs the headers %v, or leads to another body", renewed.Reference.Headers)
	}
	d.ack(t, "renewed", got...)
	if renew().Reference != nil {
		t.Error("the receipt of an acknowledged message got a URL")
	}
}
