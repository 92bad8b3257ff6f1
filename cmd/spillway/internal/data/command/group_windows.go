package command

import (
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// configure passes the command line, which is the last argument, to cmd.exe unchanged. Go would escape its quotes with
// backslashes, which cmd.exe does not understand. A process group of its own keeps Ctrl-C from reaching the command.
func configure(cmd *exec.Cmd) {
	last := len(cmd.Args) - 1
	cmd.SysProcAttr = &syscall.SysProcAttr{
		CmdLine:       strings.Join(cmd.Args[:last], " ") + ` "` + cmd.Args[last] + `"`,
		CreationFlags: syscall.CREATE_NEW_PROCESS_GROUP,
	}
}

// terminate kills a command with its child processes. Killing only cmd.exe would leave the user's program running.
func terminate(p *os.Process) error {
	if exec.Command("taskkill", "/F", "/T", "/PID", strconv.Itoa(p.Pid)).Run() == nil { // #nosec G204 -- a number
		return nil
	}
	return p.Kill()
}

// endGroup has nothing to do, because terminate kills all processes at once.
func endGroup(*os.Process, time.Time) {}
