package sim

import (
	"math/rand/v2"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

func forwardMutations() []Mutation {
	return []Mutation{
		onForwardSteps("a batch is forwarded twice", func(ops []meta.Op) []meta.Op {
			return ops[1:] // without the ack, the claim expires and the batch is delivered again
		}).detectedBy(ruleForwardOnce),
		onForwardSteps("a forward skips a batch", func(ops []meta.Op) []meta.Op {
			return ops[:1]
		}).detectedBy(ruleForwardSkipped),
		onForwardSteps("a forward does not reserve its dedup IDs", func(ops []meta.Op) []meta.Op {
			return slices.DeleteFunc(ops, putsRecord[*record.Dedup])
		}).detectedBy(ruleForwardOnce),
	}
}

// onForwardSteps returns a mutation that rewrites a quarter of the transactions that forward messages.
func onForwardSteps(name string, change func([]meta.Op) []meta.Op) Mutation {
	return Mutation{Name: name, Workload: forwardWorkload, Records: func(s meta.Store, rng *rand.Rand) meta.Store {
		return &mutant{Store: s, rewrite: func(ops []meta.Op) []meta.Op {
			if isForwardStep(ops) && !putsRecord[*record.TriggerState](ops[1]) && rng.IntN(4) == 0 {
				return change(ops)
			}
			return ops
		}}
	}}
}

func putsRecord[T meta.Record](op meta.Op) bool {
	put, _ := op.(meta.Put)
	_, ok := put.Record.(T)
	return ok
}
