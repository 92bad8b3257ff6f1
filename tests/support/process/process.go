// Package process runs the built server as a separate process, for tests that kill it.
//
// Restarts reuse the same address and data folder, and only one process runs at a time. No process outlives its test.
package process

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

const (
	// startTimeout bounds the wait for a server that starts.
	startTimeout = 20 * time.Second
	// logShown is the number of bytes from the end of the log that a failed test prints.
	logShown = 8000
)

// Server is a spillway process that can be restarted. Only Pool and PID are safe for concurrent use.
type Server struct {
	// Addr is the server's listen address, such as "127.0.0.1:8080".
	Addr string
	// Pool holds the connections of the test's clients. Connections to a killed process are closed.
	Pool *http.Transport

	t      *testing.T
	o      Options
	binary string
	log    *os.File
	cmd    *exec.Cmd
	pid    atomic.Int64
	ended  chan struct{} // closed when cmd has ended
}

// Options configures a Server. The zero value runs `spillway serve` on a temporary folder.
type Options struct {
	// Build are the arguments of go build, after its -o.
	Build []string
	// Args returns the program's arguments for a listen address and a data folder.
	Args func(addr, data string) []string
	// Data is the data folder.
	Data string
}

// New calls NewWith with the default options.
func New(t *testing.T) *Server {
	t.Helper()
	return NewWith(t, Options{})
}

// NewWith builds the server and chooses an address; Start runs it. It is killed when the test ends, and its log
// shown if the test has failed.
func NewWith(t *testing.T, o Options) *Server {
	t.Helper()
	dir := t.TempDir()
	if o.Build == nil {
		o.Build = []string{"github.com/spillway-mq/spillway/cmd/spillway"}
	}
	if o.Args == nil {
		o.Args = func(addr, data string) []string { return []string{"serve", "--listen", addr, "--data", data} }
	}
	if o.Data == "" {
		o.Data = filepath.Join(dir, "data")
	}
	s := &Server{
		t: t, o: o, binary: filepath.Join(dir, "spillway"), Addr: freeAddress(t),
		Pool: &http.Transport{MaxIdleConnsPerHost: 64},
	}
	build := exec.CommandContext(t.Context(), "go", append([]string{"build", "-o", s.binary}, o.Build...)...) // #nosec G204 -- the test's own
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build the server: %v\n%s", err, out)
	}
	var err error
	if s.log, err = os.Create(filepath.Join(dir, "log")); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		s.Kill()
		if log, err := os.ReadFile(s.log.Name()); err == nil && t.Failed() {
			t.Logf("the server's log ends:\n%s", log[max(0, len(log)-logShown):])
		}
	})
	return s
}

func freeAddress(t *testing.T) string {
	t.Helper()
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	return l.Addr().String()
}

// URL returns the server's base URL.
func (s *Server) URL() string { return "http://" + s.Addr }

// Start runs the server and waits until it is ready.
func (s *Server) Start() {
	s.t.Helper()
	if err := s.TryStart(); err != nil {
		s.t.Fatal(err)
	}
}

// TryStart is like Start, but returns an error if the server fails to start. The process has then exited.
func (s *Server) TryStart() error {
	s.cmd = exec.CommandContext(s.t.Context(), s.binary, s.o.Args(s.Addr, s.o.Data)...) // #nosec G204 -- what NewWith built
	s.cmd.Stdout, s.cmd.Stderr = s.log, s.log
	if err := s.cmd.Start(); err != nil {
		s.cmd = nil
		return err
	}
	s.pid.Store(int64(s.cmd.Process.Pid))
	s.ended = make(chan struct{})
	go func(cmd *exec.Cmd, ended chan struct{}) {
		defer close(ended)
		_ = cmd.Wait()
	}(s.cmd, s.ended)
	client := &http.Client{Transport: s.Pool}
	for deadline := time.Now().Add(startTimeout); time.Now().Before(deadline); time.Sleep(5 * time.Millisecond) {
		select {
		case <-s.ended:
			err := fmt.Errorf("the server has ended: %s", s.cmd.ProcessState)
			s.gone()
			return err
		default:
		}
		req, err := http.NewRequestWithContext(s.t.Context(), http.MethodGet, s.URL()+"/readyz", nil)
		if err != nil {
			return err
		}
		resp, err := client.Do(req)
		if err == nil {
			_ = resp.Body.Close()
			if resp.StatusCode == http.StatusOK {
				return nil
			}
		}
	}
	s.Kill()
	return fmt.Errorf("the server is not ready after %v", startTimeout)
}

// PID returns the ID of the running process, or 0 if there is none. It may be called at any time.
func (s *Server) PID() int { return int(s.pid.Load()) }

// Log returns the path of the server's log file.
func (s *Server) Log() string { return s.log.Name() }

// Signal sends the process a signal.
func (s *Server) Signal(sig syscall.Signal) error {
	if s.cmd == nil {
		return os.ErrProcessDone
	}
	return s.cmd.Process.Signal(sig)
}

// Stop shuts the server down gracefully with SIGTERM. It returns an error if the exit code is not 0, or if the server
// does not exit in time and has to be killed.
func (s *Server) Stop(within time.Duration) error {
	if err := s.Signal(syscall.SIGTERM); err != nil {
		return err
	}
	select {
	case <-s.ended:
	case <-time.After(within):
		s.Kill()
		return fmt.Errorf("the server did not end within %v", within)
	}
	state := s.cmd.ProcessState
	s.gone()
	if !state.Success() {
		return errors.New("the server ended with " + state.String())
	}
	return nil
}

// Kill kills the server with SIGKILL, so no handler runs.
func (s *Server) Kill() {
	if s.cmd == nil {
		return
	}
	_ = s.cmd.Process.Signal(syscall.SIGKILL)
	<-s.ended
	s.gone()
}

func (s *Server) gone() {
	s.cmd = nil
	s.pid.Store(0)
	s.Pool.CloseIdleConnections()
}
