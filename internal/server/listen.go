package server

import (
	"net"
	"sync"
)

// reservedFiles is the number of file descriptors kept free for the stores, however many clients connect.
const reservedFiles = 256

// limitConnections limits the open connections so that the process does not run out of file descriptors. Further
// connections wait in the listen backlog.
func limitConnections(l net.Listener) net.Listener {
	files := maxOpenFiles()
	if files == 0 {
		return l
	}
	return newLimitListener(l, max(1, files-min(reservedFiles, files/2)))
}

type limitListener struct {
	net.Listener
	slots  chan struct{} // holds a token for each open connection
	closed chan struct{}
	once   sync.Once
}

func newLimitListener(l net.Listener, n int) *limitListener {
	return &limitListener{Listener: l, slots: make(chan struct{}, n), closed: make(chan struct{})}
}

// Accept implements net.Listener.
func (l *limitListener) Accept() (net.Conn, error) {
	select {
	case l.slots <- struct{}{}:
	case <-l.closed:
		return nil, net.ErrClosed
	}
	conn, err := l.Listener.Accept()
	if err != nil {
		<-l.slots
		return nil, err
	}
	return &limitedConn{Conn: conn, release: sync.OnceFunc(func() { <-l.slots })}, nil
}

// Close implements net.Listener.
func (l *limitListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return l.Listener.Close()
}

type limitedConn struct {
	net.Conn
	release func()
}

// Close implements net.Conn.
func (c *limitedConn) Close() error {
	defer c.release()
	return c.Conn.Close()
}
