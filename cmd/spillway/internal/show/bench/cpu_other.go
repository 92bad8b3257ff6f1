//go:build !unix

package bench

import "time"

// CPU returns 0, because CPU time is not available on this platform.
func CPU() time.Duration { return 0 }
