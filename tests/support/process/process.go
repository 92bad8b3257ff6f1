// Package process runs the built server as a separate process, for tests that kill it.
//
// A Server runs one process at a time, and its restarts reuse the same address and data folder. NewCluster returns several
// servers that share a PostgreSQL database. No process outlives its test.
package process

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/targets"
)

const (
	// startTimeout is the target for the start of a server.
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

	t     *testing.T
	o     Options
	log   *os.File
	cmd   *exec.Cmd
	pid   atomic.Int64
	ended <-chan struct{} // closed when cmd has ended
}

// Options configures a Server. The zero value runs `spillway serve` on a temporary folder.
type Options struct {
	// Build are the arguments of go build, after its -o.
	Build []string
	// Binary is a program that Build returned, which several servers can share. If it is set, nothing is built.
	Binary string
	// Env holds additional environment variables, as NAME=value.
	Env []string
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
	if o.Binary == "" {
		o.Binary = Build(t, o.Build...)
	}
	if o.Args == nil {
		o.Args = func(addr, data string) []string { return []string{"serve", "--listen", addr, "--data", data} }
	}
	if o.Data == "" {
		o.Data = filepath.Join(dir, "data")
	}
	s := &Server{t: t, o: o, Addr: FreeAddress(t), Pool: &http.Transport{MaxIdleConnsPerHost: 64}}
	var err error
	if s.log, err = os.Create(filepath.Join(dir, "log")); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		s.Kill()
		_ = s.log.Close() // Windows cannot remove an open file
		if log, err := os.ReadFile(s.log.Name()); err == nil && t.Failed() {
			t.Logf("the server's log ends:\n%s", log[max(0, len(log)-logShown):])
		}
	})
	return s
}

// Build runs go build with the given arguments, by default on cmd/spillway, and returns the path of the program.
func Build(t *testing.T, args ...string) string {
	t.Helper()
	if len(args) == 0 {
		args = []string{"github.com/spillway-mq/spillway/cmd/spillway"}
	}
	binary := filepath.Join(t.TempDir(), "spillway")
	if runtime.GOOS == "windows" {
		binary += ".exe"
	}
	build := exec.CommandContext(t.Context(), "go", append([]string{"build", "-o", binary}, args...)...) // #nosec G204 -- the test's own
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build the server: %v\n%s", err, out)
	}
	return binary
}

// Binary returns the path of the program, for running its other commands.
func (s *Server) Binary() string { return s.o.Binary }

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
	s.cmd = exec.CommandContext(s.t.Context(), s.o.Binary, s.o.Args(s.Addr, s.o.Data)...) // #nosec G204 -- what NewWith built
	s.cmd.Stdout, s.cmd.Stderr = s.log, s.log
	s.cmd.Env = append(os.Environ(), s.o.Env...)
	var err error
	if s.ended, err = StartChild(s.cmd, syscall.SIGKILL); err != nil {
		s.cmd = nil
		return err
	}
	s.pid.Store(int64(s.cmd.Process.Pid))
	client := &http.Client{Transport: s.Pool}
	limit := targets.Timeout(startTimeout)
	for deadline := time.Now().Add(limit); time.Now().Before(deadline); time.Sleep(5 * time.Millisecond) {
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
	return fmt.Errorf("the server is not ready after %v", limit)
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
