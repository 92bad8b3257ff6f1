//go:build !linux

package main

import (
	"errors"
	"os/exec"
)

// These functions let the program compile on other systems, where checkPlatform explains why it cannot run.

func runGroup(*exec.Cmd) error { return errors.ErrUnsupported }

func watchTerminal(func()) {}
