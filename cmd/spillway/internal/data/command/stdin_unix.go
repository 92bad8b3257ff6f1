//go:build unix

package command

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"syscall"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/watchdog"
)

// pipeBytes is the usual capacity of a pipe.
const pipeBytes = 64 << 10

// openStdin returns a pipe. Content that fits is written before the command starts, and longer content is streamed.
func (c *Command) openStdin(content io.Reader) (stdin, error) {
	head, err := io.ReadAll(io.LimitReader(content, pipeBytes+1))
	if err != nil {
		return nil, FetchError(err)
	}
	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	written := writeWithoutBlocking(w, head[:min(len(head), pipeBytes)])
	if written == len(head) {
		_ = w.Close()
		return completeStdin{r}, nil
	}
	if c.Watchdog != nil {
		if guard, err := c.Watchdog.Guard(w); err == nil {
			rest := io.MultiReader(bytes.NewReader(head[written:]), content)
			return &streamedStdin{r: r, w: w, guard: guard, rest: rest, grace: cmp.Or(c.outputWait, killDelay)}, nil
		}
	}
	_ = errors.Join(r.Close(), w.Close())
	return spoolStdin(io.MultiReader(bytes.NewReader(head), content))
}

// writeWithoutBlocking writes as much of p as the pipe has room for, and returns that length.
func writeWithoutBlocking(w *os.File, p []byte) (n int) {
	if raw, err := w.SyscallConn(); err == nil {
		_ = raw.Write(func(fd uintptr) bool {
			n, _ = syscall.Write(int(fd), p) // os.Pipe has made it non-blocking
			return true
		})
	}
	return max(n, 0)
}

// streamedStdin is a pipe that is filled while the command runs.
type streamedStdin struct {
	r, w  *os.File
	guard *watchdog.Guard
	rest  io.Reader
	// grace is how long the children of a successful command may continue to read.
	grace time.Duration

	process *os.Process
	// done is closed when feed has set the fields below.
	done     chan struct{}
	complete bool
	readErr  error
}

func (s *streamedStdin) file() *os.File { return s.r }

func (s *streamedStdin) started(ctx context.Context, p *os.Process) {
	s.guard.Started(p.Pid)
	_ = s.r.Close()
	s.process = p
	s.done = make(chan struct{})
	go s.feed(ctx)
}

// feed copies the content to the pipe, and closes the pipe only if it has copied everything.
func (s *streamedStdin) feed(ctx context.Context) {
	defer close(s.done)
	buf := make([]byte, pipeBytes)
	for {
		n, err := s.rest.Read(buf)
		if err != nil && err != io.EOF { // an error that wraps io.EOF is a broken connection
			s.readErr = err
			if ctx.Err() == nil { // a canceled command gets SIGTERM and some time to exit
				s.killGroup()
			}
			return
		}
		if _, err := s.w.Write(buf[:n]); err != nil {
			return // the command does not want the rest
		}
		if err != nil {
			s.complete = true
			s.guard.Complete()
			_ = s.w.Close()
			return
		}
	}
}

func (s *streamedStdin) finish(ctx context.Context, succeeded bool) (err error) {
	if s.process == nil {
		s.guard.Abandon()
		_ = errors.Join(s.r.Close(), s.w.Close())
		return nil
	}
	deadline := time.Now()
	if succeeded && ctx.Err() == nil {
		deadline = deadline.Add(s.grace)
	}
	_ = s.w.SetWriteDeadline(deadline)
	<-s.done
	switch {
	case s.complete:
		return nil
	case ctx.Err() != nil:
		s.killGroup()
		err = context.Cause(ctx)
	case s.readErr != nil:
		err = FetchError(s.readErr)
	}
	s.guard.Abandon()
	_ = s.w.Close()
	return err
}

// killGroup uses SIGKILL, because a command that handles SIGTERM might finish its work with what it has read.
func (s *streamedStdin) killGroup() { _ = syscall.Kill(-s.process.Pid, syscall.SIGKILL) }
