package app

import (
	"runtime"
)

// Shell returns the program and arguments that run a command line on this platform.
func Shell() []string {
	if runtime.GOOS == "windows" {
		return []string{"cmd", "/S", "/C"} // with /S, it removes only the outermost quotes
	}
	return []string{"sh", "-c"}
}
