package postgres

import (
	"net"
	"testing"

	"golang.org/x/sys/unix"
)

func TestSocketParametersReachTheSocket(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close() //nolint:errcheck // nothing was written
	type option struct{ level, name int }
	keepalive := option{unix.SOL_SOCKET, unix.SO_KEEPALIVE}
	for parameters, want := range map[string]map[option]int{
		"":             {keepalive: 1, {unix.IPPROTO_TCP, unix.TCP_KEEPIDLE}: 15, {unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT}: 0},
		"keepalives=0": {keepalive: 0},
		"keepalives_idle=31 keepalives_interval=7 keepalives_count=4 tcp_user_timeout=9000": {
			keepalive: 1, {unix.IPPROTO_TCP, unix.TCP_KEEPIDLE}: 31, {unix.IPPROTO_TCP, unix.TCP_KEEPINTVL}: 7,
			{unix.IPPROTO_TCP, unix.TCP_KEEPCNT}: 4, {unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT}: 9000,
		},
	} {
		conn, err := mustParse(t, "host=127.0.0.1 "+parameters).DialFunc(t.Context(), "tcp", listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		socket, err := conn.(*net.TCPConn).SyscallConn()
		if err != nil {
			t.Fatal(err)
		}
		err = socket.Control(func(fd uintptr) {
			for o, value := range want {
				if got, err := unix.GetsockoptInt(int(fd), o.level, o.name); got != value || err != nil {
					t.Errorf("%q: option %v is %d (%v), want %d", parameters, o, got, err, value)
				}
			}
		})
		_ = conn.Close()
		if err != nil {
			t.Fatal(err)
		}
	}
}
