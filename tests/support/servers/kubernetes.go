package servers

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/certs"
	"github.com/spillway-mq/spillway/tests/support/process"
)

// APIServer is a Kubernetes API server without controllers or nodes: it validates and stores resources, but runs nothing.
type APIServer struct {
	// Kubeconfig is the path of a configuration file for clients.
	Kubeconfig string
	url, token string
	client     *http.Client
}

// Kubernetes starts an API server and its etcd, and defines the resources ServiceMonitor and PrometheusRule.
func Kubernetes(t testing.TB) *APIServer {
	t.Helper()
	bin, dir := Bin(t, "kubernetes"), t.TempDir()
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	start := func(program string, args ...string) *daemon {
		cmd := exec.CommandContext(context.Background(), filepath.Join(bin, program), args...) // #nosec G204 -- installed by tools/servers
		cmd.Dir, cmd.Env = dir, []string{"HOME=" + dir}
		d := startDaemon(t, cmd, filepath.Join(dir, program+".log"), syscall.SIGKILL)
		t.Cleanup(func() { d.stop(syscall.SIGKILL) })
		return d
	}
	etcd, peer := "http://"+process.FreeAddress(t), "http://"+process.FreeAddress(t)
	start("etcd", "--data-dir=etcd", "--listen-client-urls="+etcd, "--advertise-client-urls="+etcd,
		"--listen-peer-urls="+peer, "--initial-advertise-peer-urls="+peer, "--initial-cluster=default="+peer)

	addr, cert, roots := process.FreeAddress(t), certs.Issue(t, nil, "127.0.0.1"), x509.NewCertPool()
	roots.AddCert(cert.Leaf)
	certFile, keyFile := certs.Write(t, cert)
	s := &APIServer{
		url: "https://" + addr, token: randomHex(16),
		client: &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}}},
	}
	t.Cleanup(s.client.CloseIdleConnections)
	s.Kubeconfig = write("kubeconfig", fmt.Sprintf(`
apiVersion: v1
kind: Config
clusters: [{name: test, cluster: {server: %q, certificate-authority: %q}}]
users: [{name: test, user: {token: %q}}]
contexts: [{name: test, context: {cluster: test, user: test}}]
current-context: test
`, s.url, certFile, s.token))
	signingKey := write("accounts.pem", newSigningKey(t))
	server := start("kube-apiserver", "--etcd-servers="+etcd,
		"--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--secure-port="+portOf(addr), "--endpoint-reconciler-type=none",
		"--tls-cert-file="+certFile, "--tls-private-key-file="+keyFile, "--cert-dir="+dir,
		"--anonymous-auth=false", "--token-auth-file="+write("tokens.csv", s.token+",test,test,system:masters\n"),
		"--service-account-issuer="+s.url, "--service-account-key-file="+signingKey, "--service-account-signing-key-file="+signingKey,
		"--service-cluster-ip-range=10.0.0.0/24",
		"--disable-admission-plugins=ServiceAccount", // it waits for accounts that a controller would create
	)
	await := func(path string) {
		server.await(t, path, func(ctx context.Context) error {
			_, err := s.Request(ctx, http.MethodGet, path, nil)
			return err
		})
	}
	await("/readyz")
	for _, resource := range []string{"servicemonitors", "prometheusrules"} {
		definition, err := os.ReadFile(filepath.Join(bin, "..", "crds", "monitoring.coreos.com_"+resource+".yaml"))
		if err == nil {
			_, err = s.Request(t.Context(), http.MethodPost, "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
		}
		if err != nil {
			t.Fatal(err)
		}
		await("/apis/monitoring.coreos.com/v1/" + resource)
	}
	return s
}

// Request sends a body in YAML, and returns the response in JSON. A warning is an error.
func (s *APIServer) Request(ctx context.Context, method, path string, body []byte) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, method, s.url+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Authorization", "Bearer "+s.token)
	req.Header.Set("Content-Type", "application/yaml")
	resp, err := s.client.Do(req)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	text, err := io.ReadAll(resp.Body)
	if resp.StatusCode >= http.StatusMultipleChoices {
		return nil, fmt.Errorf("%s %s: %s: %s", method, path, resp.Status, text)
	}
	if warnings := resp.Header.Values("Warning"); len(warnings) > 0 {
		return nil, fmt.Errorf("%s %s: warning %s", method, path, strings.Join(warnings, "; "))
	}
	return text, err
}

// newSigningKey returns a key for the tokens of service accounts, without which the API server does not start.
func newSigningKey(t testing.TB) string {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	der, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	return string(pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: der}))
}
