package app

import (
	"runtime"
)

// Shell returns the program and arguments that run a command line on this platform.
func Shell() []string {
	if runtime.GOOS == "windows" {
		return []string{"cmd", "/C"}
	}
	return []string{"sh", "-c"}
}
