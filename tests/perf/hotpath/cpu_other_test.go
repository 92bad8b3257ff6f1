//go:build !unix

package hotpath

import "time"

// processorTime is not measured here.
func processorTime() time.Duration { return 0 }
