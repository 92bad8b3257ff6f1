//go:build unix

package watchdog

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"sync"
	"syscall"
)

// Client starts the watchdog and passes pipes and process groups to it. It is safe for concurrent use. A nil Client watches no groups.
type Client struct {
	program string

	mu     sync.Mutex    // guards the fields below
	conn   *net.UnixConn // nil until the watchdog runs
	states *os.File      // the pipe for the states of groups; set together with conn
	groups groups
}

// New returns a client whose watchdog is the executable file program. It starts nothing yet.
func New(program string) *Client { return &Client{program: program, groups: make(groups)} }

// Guard is the watchdog's hold on one pipe. It ends with a call of Complete or Abandon.
type Guard struct {
	// reports is a pipe to the watchdog. Write errors are ignored: they mean that the watchdog, and its hold, are gone.
	reports *os.File
}

// Guard makes the watchdog hold w, the write end of a pipe.
func (c *Client) Guard(w *os.File) (*Guard, error) {
	theirs, ours, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer func() { _ = theirs.Close() }()
	if err := c.send(syscall.UnixRights(descriptor(w), descriptor(theirs))); err != nil {
		_ = ours.Close()
		return nil, err
	}
	return &Guard{reports: ours}, nil
}

// Started names the process group to kill if this program disappears.
func (g *Guard) Started(group int) { _, _ = fmt.Fprintln(g.reports, group) }

// Complete lets the reader see the end of the pipe.
func (g *Guard) Complete() { g.end(reportComplete) }

// Abandon leaves the pipe open until it has no reader, and kills nothing.
func (g *Guard) Abandon() { g.end(reportAbandoned) }

func (g *Guard) end(report string) {
	_, _ = fmt.Fprintln(g.reports, report)
	_ = g.reports.Close()
}

// send passes descriptors to the watchdog. It starts one if there is none, or if the last one was killed.
func (c *Client) send(rights []byte) (err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conn != nil {
		if err = exchange(c.conn, rights); err == nil {
			return nil
		}
	}
	if err := c.restart(); err != nil {
		return fmt.Errorf("start the watchdog: %w", err)
	}
	return exchange(c.conn, rights)
}

// restart starts a watchdog, which takes over the groups of the last one. The caller holds c.mu.
func (c *Client) restart() error {
	if c.conn != nil {
		for group := range c.groups { // if it is still alive, it takes the end of the pipe for the end of this program
			_ = writeState(c.states, group, groupFinished)
		}
		_ = errors.Join(c.conn.Close(), c.states.Close())
		c.conn = nil
	}
	theirs, ours, err := os.Pipe()
	if err != nil {
		return err
	}
	c.conn, err = start(c.program, theirs)
	_ = theirs.Close()
	if err != nil {
		_ = ours.Close()
		return err
	}
	c.states = ours
	for group, state := range c.groups {
		_ = writeState(ours, group, state)
	}
	return nil
}

// exchange sends descriptors, and waits until the watchdog confirms that it has them.
func exchange(conn *net.UnixConn, rights []byte) error {
	var b [1]byte
	if _, _, err := conn.WriteMsgUnix(b[:], rights, nil); err != nil {
		return err
	}
	_, err := io.ReadFull(conn, b[:])
	return err
}

// start starts a watchdog whose standard input is the other end of the returned connection.
func start(program string, states *os.File) (*net.UnixConn, error) {
	syscall.ForkLock.RLock() // no command may inherit the sockets, and macOS cannot set the flag atomically
	pair, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	if err == nil {
		syscall.CloseOnExec(pair[0])
		syscall.CloseOnExec(pair[1])
	}
	syscall.ForkLock.RUnlock()
	if err != nil {
		return nil, err
	}
	ours, theirs := os.NewFile(uintptr(pair[0]), "watchdog"), os.NewFile(uintptr(pair[1]), "watchdog")
	defer func() { _ = errors.Join(ours.Close(), theirs.Close()) }()
	cmd := exec.Command(program, Argument) //nolint:noctx // it is this program, and must outlive every context
	cmd.Stdin, cmd.ExtraFiles = theirs, []*os.File{states}
	cmd.Env = []string{}                                 // it needs none of the secrets there
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // a signal to this program's group must not reach it
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	go func() { _ = cmd.Wait() }()
	return unixConn(ours)
}

func unixConn(f *os.File) (*net.UnixConn, error) {
	conn, err := net.FileConn(f)
	if err != nil {
		return nil, err
	}
	if unix, ok := conn.(*net.UnixConn); ok {
		return unix, nil
	}
	return nil, errors.Join(errors.New("not a Unix socket"), conn.Close())
}

// descriptor returns the descriptor of an open file. File.Fd would also make it blocking, which disables deadlines.
func descriptor(f *os.File) int {
	fd := -1
	if raw, err := f.SyscallConn(); err == nil {
		_ = raw.Control(func(n uintptr) { fd = int(n) })
	}
	return fd
}
