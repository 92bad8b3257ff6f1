//go:build !windows

package tempbody

import (
	"errors"
	"syscall"
)

// variable names the temporary folder.
const variable = "TMPDIR"

func isTooLarge(err error) bool { return errors.Is(err, syscall.EFBIG) }

func isFull(err error) bool { return errors.Is(err, syscall.ENOSPC) }
