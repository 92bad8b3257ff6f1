//go:build unix

package command

import (
	"os"
	"os/exec"
	"syscall"
)

// separate gives a command a process group of its own: Ctrl-C in a terminal reaches the whole group of this
// program, and a command that it ends would look like one that failed.
func separate(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} }

// terminate tells a command's group to end.
func terminate(p *os.Process) error { return syscall.Kill(-p.Pid, syscall.SIGTERM) }
