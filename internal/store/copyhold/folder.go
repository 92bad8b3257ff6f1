package copyhold

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/spillway-mq/spillway/internal/lib/osfile"
	"github.com/spillway-mq/spillway/internal/lib/shell"
)

// MarkerName is the empty file that marks the data folder of a drill. It is no record, so no backup has it, and it can be removed
// while a server has the folder locked.
const MarkerName = "deliveries-held"

// MarkFolder makes a data folder hold back its deliveries. The caller must sync the folder.
func MarkFolder(dir string) error { return os.WriteFile(filepath.Join(dir, MarkerName), nil, 0o600) }

// CheckFolder returns the Check of a data folder.
func CheckFolder(dir string) Check {
	return func(context.Context) (Verdict, error) {
		switch _, err := os.Stat(filepath.Join(dir, MarkerName)); {
		case errors.Is(err, fs.ErrNotExist):
			return Verdict{Final: true}, nil
		case err != nil:
			return Verdict{}, err
		}
		return Verdict{Reason: "the data folder was restored for a drill", Command: "spillway resume-copy --data " + shell.Quote(dir)}, nil
	}
}

// ResumeFolder lets a data folder deliver, and reports whether it was marked.
func ResumeFolder(dir string) (wasHeld bool, _ error) {
	switch err := os.Remove(filepath.Join(dir, MarkerName)); {
	case errors.Is(err, fs.ErrNotExist):
		return false, nil
	case err != nil:
		return false, err
	}
	return true, osfile.Sync(dir)
}
