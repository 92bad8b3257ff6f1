package queue

import "time"

// Limits of reader groups.
const (
	// MaxGroupMembers bounds the members of a group: each heartbeat reads all of them.
	MaxGroupMembers = 256
	// DefaultReaderLease, MinReaderLease and MaxReaderLease are for how long a member may be silent before it is replaced.
	DefaultReaderLease = 10 * time.Second
	MinReaderLease     = time.Second
	MaxReaderLease     = time.Hour
)
