package server_test

import (
	"crypto/x509"
	"encoding/pem"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// withHost sends a request to the server's own address, with another Host header.
func withHost(t *testing.T, c *http.Client, method, url, host string) (status int, body string) {
	t.Helper()
	req, err := http.NewRequest(method, url, http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	req.Host = host
	resp, err := c.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode, string(text)
}

func TestAllowedHosts(t *testing.T) {
	for name, c := range map[string]struct {
		options            server.Config
		accepted, rejected string
	}{
		"default": {
			accepted: "127.0.0.1 127.0.0.1:80 192.0.2.7:8080 [::1] [::1]:8080 [::ffff:127.0.0.1]:80 localhost LOCALHOST:8080 localhost. spillway my_queue:8080 " +
				"app.localhost mac.local host.docker.internal:9324 queue.test. localhost.localstack.cloud:4566 sqs.us-east-1.localhost.localstack.cloud",
			rejected: "site.example site.example.:8080 localhost.site.example 127.0.0.1.site.example site.notlocal site.latest " +
				"localstack.cloud notlocalhost.localstack.cloud localhost.localstack.cloud.site.example",
		},
		"named hosts": {
			options:  server.Config{Access: server.Access{Hosts: []string{"Queue.Example.", "*.dev.example"}}},
			accepted: "queue.example QUEUE.example:443 a.b.dev.example localhost", rejected: "a.queue.example dev.example adev.example",
		},
		"all hosts": {options: server.Config{Access: server.Access{Hosts: []string{"*"}}}, accepted: "site.example"},
		"hosts of other settings": {
			options: server.Config{
				Access:  server.Access{Origins: []string{"https://app.example:3000", "*"}},
				BaseURL: "https://base.example/queue", Triggers: target.Options{BaseURL: "http://reference.example:8080"},
			},
			accepted: "app.example base.example reference.example", rejected: "site.example",
		},
		"token":    {options: server.Config{Access: server.Access{Token: "secret"}}, accepted: "site.example"},
		"insecure": {options: server.Config{Access: server.Access{Insecure: true}}, accepted: "site.example"},
		"insecure with named hosts": {
			options:  server.Config{Access: server.Access{Insecure: true, Hosts: []string{"localhost"}}},
			accepted: "localhost spillway", rejected: "site.example",
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := startWith(t, c.options)
			for want, hosts := range map[int]string{http.StatusOK: c.accepted, http.StatusForbidden: c.rejected} {
				for host := range strings.FieldsSeq(hosts) {
					if status, body := withHost(t, http.DefaultClient, "GET", s.URL()+"/healthz", host); status != want {
						t.Errorf("Host %s: status %d, want %d: %s", host, status, want, body)
					}
				}
			}
		})
	}
}

func TestForeignHostIsRejectedOnEveryPath(t *testing.T) {
	s := start(t, server.Options{Objects: func(blob.Store) http.Handler {
		return http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("an object request was served") })
	}})
	setUp(t, s)
	for request, code := range map[string]string{
		"GET /v1/topics/t/messages": `"forbidden"`, "DELETE /v1/topics/t": `"forbidden"`, "POST /backup": `"forbidden"`, "GET /metrics": `"forbidden"`,
		"PUT /v1/objects/uploads/x": `"forbidden"`, "GET /?Action=ListQueues": "<Code>AccessDenied</Code>",
	} {
		method, path, _ := strings.Cut(request, " ")
		status, body := withHost(t, http.DefaultClient, method, s.URL()+path, "site.example")
		if status != http.StatusForbidden || !strings.Contains(body, code) || !strings.Contains(body, "--allow-host") {
			t.Errorf("%s: got %d %s, want 403 with %s and a hint", request, status, body, code)
		}
	}
	if got := call(http.DefaultClient, "GET", s.URL()+"/v1/topics/t", nil); got.status != http.StatusOK {
		t.Errorf("the topic after the rejected deletion: got %+v, want 200", got)
	}
}

func TestHostOfTheCertificateIsAllowed(t *testing.T) {
	donor := httptest.NewTLSServer(nil) // its certificate is for example.com and 127.0.0.1
	defer donor.Close()
	key, err := x509.MarshalPKCS8PrivateKey(donor.TLS.Certificates[0].PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	files := server.TLS{Cert: filepath.Join(t.TempDir(), "cert"), Key: filepath.Join(t.TempDir(), "key")}
	for path, block := range map[string]*pem.Block{files.Cert: {Type: "CERTIFICATE", Bytes: donor.Certificate().Raw}, files.Key: {Type: "PRIVATE KEY", Bytes: key}} {
		if err := os.WriteFile(path, pem.EncodeToMemory(block), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	s := startWith(t, server.Config{Access: server.Access{TLS: files}})
	for host, want := range map[string]int{"example.com": http.StatusOK, "site.example": http.StatusForbidden} {
		if status, body := withHost(t, donor.Client(), "GET", s.URL()+"/v1/topics", host); status != want {
			t.Errorf("Host %s: got %d %s, want %d", host, status, body, want)
		}
	}
}

func TestMalformedAllowedHosts(t *testing.T) {
	for _, host := range []string{"", "https://queue.example", "queue.example:8080", "queue.example/path", "*example.com", "a..b"} {
		if err := (server.Access{Listen: server.DefaultListen, Hosts: []string{host}}).Validate(); !queue.Is(err, queue.KindInvalid) {
			t.Errorf("%q: got %v, want Invalid", host, err)
		}
	}
}
