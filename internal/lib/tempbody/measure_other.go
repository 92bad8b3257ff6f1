//go:build !(linux || darwin || freebsd || windows)

package tempbody

import "errors"

// measure is not supported on this system, so a full folder counts as unusable.
func measure(string) (capacity, free int64, _ error) { return 0, 0, errors.ErrUnsupported }
