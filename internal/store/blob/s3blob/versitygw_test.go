//go:build versitygw

package s3blob_test

import (
	"bytes"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

const (
	versitygwAccess = "spillway-test"
	versitygwSecret = "spillway-test-secret"
	startTimeout    = 20 * time.Second
)

func TestVersitygw(t *testing.T) {
	e := startVersitygw(t)
	testServer(t, e)
	t.Run("modified URLs", func(t *testing.T) { tamperedURLs(t, e) })
}

// startVersitygw starts versitygw on a free port.
func startVersitygw(t testing.TB) endpoint {
	t.Helper()
	binary := versitygwBinary(t)
	if _, err := os.Stat(binary); err != nil {
		t.Fatalf("versitygw is not installed: run make test SUITE=s3 (%v)", err)
	}
	address := freeAddress(t)
	root, sidecar := t.TempDir(), t.TempDir()
	log := &bytes.Buffer{}
	// The sidecar replaces extended attributes, which some file systems lack.
	cmd := exec.Command(binary, "--access", versitygwAccess, "--secret", versitygwSecret, "--port", address,
		"--region", "us-east-1", "--health", "/health", "posix", "--sidecar", sidecar, root)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.Dir = t.TempDir()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		if t.Failed() {
			t.Logf("versitygw output:\n%s", tail(log.String(), 2000))
		}
	})
	e := endpoint{url: "http://" + address, key: versitygwAccess, secret: versitygwSecret}
	for deadline := time.Now().Add(startTimeout); ; time.Sleep(20 * time.Millisecond) {
		resp, err := http.Get(e.url + "/health")
		if err == nil {
			_ = resp.Body.Close()
			if resp.StatusCode == http.StatusOK {
				return e
			}
		}
		if time.Now().After(deadline) {
			t.Fatalf("versitygw does not respond on %s: %v", address, err)
		}
	}
}

func tail(text string, n int) string { return text[max(0, len(text)-n):] }

func freeAddress(t testing.TB) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	address := l.Addr().String()
	if err = l.Close(); err != nil {
		t.Fatal(err)
	}
	return address
}

// versitygwBinary returns the path at which tools/versitygw installs the binary.
func versitygwBinary(t testing.TB) string {
	t.Helper()
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	for {
		if _, err = os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return filepath.Join(dir, ".tools", "bin", "versitygw")
		}
		if dir == filepath.Dir(dir) {
			t.Fatal("no go.mod above this folder")
		}
		dir = filepath.Dir(dir)
	}
}
