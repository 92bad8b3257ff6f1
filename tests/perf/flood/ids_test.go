package flood_test

import (
	"math/rand/v2"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// newIDs makes a process's ids.
func newIDs(seed byte) *queue.IDs {
	return queue.NewIDs(rand.NewChaCha8([32]byte{seed}))
}
