//go:build !unix

package command

import (
	"os"
	"os/exec"
)

func separate(*exec.Cmd) {}

func terminate(p *os.Process) error { return p.Kill() }
