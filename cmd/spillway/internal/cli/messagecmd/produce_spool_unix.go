//go:build !windows

package messagecmd

import (
	"errors"
	"os"
)

const tempDirVariable = "TMPDIR"

// createSpoolFile returns a temporary file without a name, which disappears even if the process is killed.
func createSpoolFile() (*os.File, error) {
	f, err := os.CreateTemp("", "spillway-upload-")
	if err != nil {
		return nil, err
	}
	if err := os.Remove(f.Name()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}
