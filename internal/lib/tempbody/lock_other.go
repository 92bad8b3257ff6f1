//go:build !unix || aix || solaris

package tempbody

import (
	"os"
	"runtime"
)

// hold does nothing, because Windows refuses to remove a file for as long as it is open.
func hold(*os.File) {}

// isAbandoned reports whether nobody has a lock file open, and removes it in that case. Only Windows can tell.
func isAbandoned(path string, _ os.FileInfo) bool {
	return runtime.GOOS == "windows" && os.Remove(path) == nil
}
