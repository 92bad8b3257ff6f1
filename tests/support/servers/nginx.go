package servers

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
)

// nginxConfig keeps nginx in one process and its files in one folder. It changes no limit.
const nginxConfig = `daemon off;
master_process off;
pid nginx.pid;
error_log stderr;
events {}
http {
access_log access.log;
client_body_temp_path body;
proxy_temp_path proxy;
fastcgi_temp_path fastcgi;
uwsgi_temp_path uwsgi;
scgi_temp_path scgi;
%s
}
`

// Nginx starts nginx with the given content of its http block, which must listen on addr. It returns the path of the access log.
func Nginx(t testing.TB, addr, blocks string) (accessLog string) {
	t.Helper()
	dir := t.TempDir()
	config := filepath.Join(dir, "nginx.conf")
	if err := os.WriteFile(config, fmt.Appendf(nil, nginxConfig, blocks), 0o600); err != nil {
		t.Fatal(err)
	}
	// #nosec G204 -- the test's own program
	cmd := exec.CommandContext(context.Background(), filepath.Join(Bin(t, "nginx"), "nginx"), "-p", dir, "-c", config, "-e", "stderr")
	d := startDaemon(t, cmd, filepath.Join(dir, "log"), syscall.SIGKILL)
	t.Cleanup(func() {
		d.stop(syscall.SIGKILL)
		if t.Failed() {
			t.Log(logTail(d.log))
		}
	})
	d.await(t, "nginx to start", func(ctx context.Context) error {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
		if err != nil {
			return err
		}
		return conn.Close()
	})
	return filepath.Join(dir, "access.log")
}
