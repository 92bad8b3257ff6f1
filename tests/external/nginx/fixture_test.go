//go:build postgres

package nginx_test

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/certs"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

const token, keyID, keySecret, password = "token-of-the-nginx-test", "KEY", "secret-of-the-nginx-test", "password"

// layout says how a deployment differs from the guide's.
type layout struct {
	// publicURL sets --public-url, with prefix as its path.
	publicURL bool
	prefix    string
	// edits are pairs of a text in the guide's configuration and its replacement.
	edits []string
}

// deployment is a server with a token and a key, behind nginx.
type deployment struct {
	*testing.T
	// origin is nginx's address, and url adds the prefix.
	origin, url       string
	binary            string
	caFile, accessLog string
	http              *http.Client
	client            *client.Client
}

// guideBlocks returns the guide's main configuration, and its location for basic authentication.
func guideBlocks(t *testing.T) (main, basicAuth string) {
	guide := must(os.ReadFile("../../../docs/guides/running.md"))
	blocks := regexp.MustCompile("(?s)```nginx\n(.*?)```").FindAllSubmatch(guide, -1)
	if len(blocks) != 2 {
		t.Fatalf("the guide has %d nginx blocks, want 2", len(blocks))
	}
	return string(blocks[0][1]), string(blocks[1][1])
}

func deploy(t *testing.T, binary string, l layout) *deployment {
	addr := process.FreeAddress(t)
	d := &deployment{T: t, binary: binary, origin: "https://" + addr, url: "https://" + addr + l.prefix}
	keys := d.write("keys", "[app]\naws_access_key_id = "+keyID+"\naws_secret_access_key = "+keySecret+"\nrights = admin\n")
	server := process.NewWith(t, process.Options{Binary: binary, Env: []string{"SPILLWAY_TOKEN=" + token}, Args: func(listen, data string) []string {
		args := []string{"serve", "--listen", listen, "--data", data, "--aws-keys", keys, "--webhook-allow", "localhost"}
		if l.publicURL {
			args = append(args, "--public-url", d.url)
		}
		return args
	}})
	server.Start()

	authority := certs.Issue(t, nil)
	d.caFile, _ = certs.Write(t, authority)
	cert, key := certs.Write(t, certs.Issue(t, authority, "127.0.0.1"))
	config, _ := guideBlocks(t)
	config = d.edit(config, l.edits...)
	config = d.edit(config, "127.0.0.1:8080", server.Addr, "listen 443", "listen "+addr, "/etc/nginx/queue.crt", cert, "/etc/nginx/queue.key", key)
	d.accessLog = servers.Nginx(t, addr, config)

	trust := &tls.Config{RootCAs: x509.NewCertPool()}
	trust.RootCAs.AddCert(authority.Leaf)
	d.http = &http.Client{Transport: &http.Transport{TLSClientConfig: trust}}
	d.client = must(client.New(d.url, client.Options{Token: token, TLS: trust}))
	t.Cleanup(d.client.Close)
	return d
}

func (d *deployment) edit(config string, pairs ...string) string {
	d.Helper()
	for i := 0; i < len(pairs); i += 2 {
		d.wantContains(config, pairs[i])
		config = strings.Replace(config, pairs[i], pairs[i+1], 1)
	}
	return config
}

func (d *deployment) write(name, content string) string { return writeFile(d.T, name, content) }

func writeFile(t *testing.T, name, content string) string {
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// try runs a command of the program through nginx.
func (d *deployment) try(input string, args ...string) (stdout, stderr string, err error) {
	cmd := exec.CommandContext(d.Context(), d.binary, append(args, "--endpoint", d.url, "--ca-file", d.caFile)...)
	var out, diagnostics strings.Builder
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(input), &out, &diagnostics
	cmd.Env = []string{"SPILLWAY_TOKEN=" + token}
	err = cmd.Run()
	return out.String(), diagnostics.String(), err
}

// run is try for a command that must succeed.
func (d *deployment) run(input string, args ...string) string {
	d.Helper()
	stdout, stderr, err := d.try(input, args...)
	if err != nil {
		d.Fatalf("spillway %s: %v\n%.2000s", strings.Join(args, " "), err, stderr)
	}
	return stdout
}

// request returns the status line, the final URL and the body of a response. headers are pairs of names and values.
func (d *deployment) request(method, url, body string, headers ...string) string {
	r := must(http.NewRequestWithContext(d.Context(), method, url, strings.NewReader(body)))
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	return d.send(r)
}

func (d *deployment) send(r *http.Request) string {
	resp := must(d.http.Do(r))
	defer func() { _ = resp.Body.Close() }()
	return resp.Status + " " + resp.Request.URL.String() + "\n" + string(must(io.ReadAll(resp.Body)))
}

func (d *deployment) wantContains(got, want string) {
	d.Helper()
	if !strings.Contains(got, want) {
		d.Errorf("got %.2000s\nwant it to contain %s", got, want)
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
