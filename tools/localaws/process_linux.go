package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// gracePeriod is the time between SIGTERM and SIGKILL. npm uses it to roll back a partial installation.
const gracePeriod = 3 * time.Second

// runGroup runs cmd in a process group of its own, and then kills and waits for whatever remains of the group.
func runGroup(cmd *exec.Cmd) error {
	// Orphaned descendants become our children, so that we can wait for them before we remove their files.
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("become a subreaper: %w", err)
	}
	// In a new session, a password prompt fails instead of blocking. Pdeathsig covers a SIGKILL of this program.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	cmd.WaitDelay = gracePeriod
	if err := cmd.Start(); err != nil {
		return err
	}
	result := cmd.Wait()
	group := -cmd.Process.Pid
	_ = syscall.Kill(group, syscall.SIGKILL) // fails if the group is already empty
	for {
		if _, err := syscall.Wait4(group, nil, 0, nil); err != nil && !errors.Is(err, syscall.EINTR) {
			return result
		}
	}
}

// watchTerminal calls closed when the controlling terminal, if there is one, is closed. SIGHUP is not enough: without a
// shell, as in `ssh -t HOST make local-aws`, only make receives it, and make does not forward it.
func watchTerminal(closed func()) {
	terminal, err := os.Open("/dev/tty")
	if err != nil {
		return
	}
	defer func() { _ = terminal.Close() }()
	for {
		// Without requested events, poll returns only for a hangup or an error.
		_, err := unix.Poll([]unix.PollFd{{Fd: int32(terminal.Fd())}}, -1) // #nosec G115 -- a file descriptor fits
		if err == nil {
			closed()
		}
		if !errors.Is(err, syscall.EINTR) {
			return
		}
	}
}
