//go:build linux || darwin

package client

import (
	"context"
	"crypto/tls"
	"net/http/httptrace"
	"runtime"
	"syscall"
)

// maxUnsentBytes limits the bytes that wait in the socket of an upload. Those in flight do not count, so it does not limit
// the throughput.
const maxUnsentBytes = 128 << 10

// withSmallSendQueue returns a context whose request sets TCP_NOTSENT_LOWAT on its connection. Otherwise the kernel queues
// megabytes and wakes the writer only when a third of them are gone, so that a slow link looks like a stalled one.
func withSmallSendQueue(ctx context.Context) context.Context {
	option := 25 // package syscall does not name it everywhere
	if runtime.GOOS == "darwin" {
		option = 0x201
	}
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) {
		conn := info.Conn
		if secure, ok := conn.(*tls.Conn); ok {
			conn = secure.NetConn()
		}
		socket, ok := conn.(syscall.Conn)
		if !ok {
			return
		}
		if raw, err := socket.SyscallConn(); err == nil { // the upload also works without the option
			_ = raw.Control(func(fd uintptr) { _ = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, option, maxUnsentBytes) })
		}
	}})
}
