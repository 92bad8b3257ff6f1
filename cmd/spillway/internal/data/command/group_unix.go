//go:build unix

package command

import (
	"os"
	"os/exec"
	"syscall"
	"time"
)

// configure puts a command in its own process group. Ctrl-C in a terminal signals this program's whole group, and
// a command killed that way would appear to have failed.
func configure(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} }

// terminate sends SIGTERM to a command's process group.
func terminate(p *os.Process) error { return syscall.Kill(-p.Pid, syscall.SIGTERM) }

// endGroup waits for the process group of a terminated command, and kills what is left of it at the deadline.
func endGroup(p *os.Process, deadline time.Time) {
	for syscall.Kill(-p.Pid, 0) == nil {
		if time.Now().After(deadline) {
			_ = syscall.Kill(-p.Pid, syscall.SIGKILL)
			return
		}
		time.Sleep(reapDelay / 4)
	}
}
