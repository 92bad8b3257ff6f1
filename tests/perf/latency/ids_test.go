package latency_test

import (
	"math/rand/v2"

	"github.com/spillway-mq/spillway/pkg/queue"
)

func newIDs(n byte) *queue.IDs {
	return queue.NewIDs(rand.NewChaCha8([32]byte{n}))
}

// rng draws for what a test works out beside the model.
func rng() *rand.Rand {
	return rand.New(rand.NewPCG(seed, 9)) // #nosec G404 -- repeatable
}
