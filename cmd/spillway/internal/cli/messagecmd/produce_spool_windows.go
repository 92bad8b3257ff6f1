package messagecmd

import (
	"crypto/rand"
	"os"
	"path/filepath"

	"golang.org/x/sys/windows"
)

const tempDirVariable = "TMP"

// createSpoolFile returns a temporary file that Windows deletes when it is closed, even if the process is killed.
func createSpoolFile() (*os.File, error) {
	path := filepath.Join(os.TempDir(), "spillway-upload-"+rand.Text())
	return os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL|windows.FILE_FLAG_DELETE_ON_CLOSE, 0o600)
}
