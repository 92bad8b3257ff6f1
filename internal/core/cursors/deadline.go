package cursors

import (
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Deadline is the time after which a claim starts no further step of its work. Unlike a context's deadline, it interrupts no store
// call. The zero value never passes.
type Deadline struct {
	clock queue.Clock
	at    time.Time
}

// DeadlineAfter returns the deadline that passes after d.
func DeadlineAfter(clock queue.Clock, d time.Duration) Deadline {
	return Deadline{clock, clock().Add(d)}
}

// Passed reports whether the deadline has been reached.
func (d Deadline) Passed() bool { return d.clock != nil && !d.clock().Before(d.at) }

// AtLeast returns the deadline, postponed if necessary so that it leaves the given time from now.
func (d Deadline) AtLeast(left time.Duration) Deadline {
	if d.clock != nil && d.at.Sub(d.clock()) < left {
		return DeadlineAfter(d.clock, left)
	}
	return d
}
