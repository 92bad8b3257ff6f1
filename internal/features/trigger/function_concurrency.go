package trigger

import (
	"fmt"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// CompareConcurrency describes the problem and its fix if a trigger exceeds the reserved concurrency of its function. Otherwise both
// are empty. c is normalized.
func CompareConcurrency(c Config, reserved int) (problem, fix string) {
	switch {
	case c.Concurrency <= reserved:
		return "", ""
	case reserved == 0:
		return "the function has a reserved concurrency of 0, so it runs nothing", "raise that, or pause the subscription"
	}
	problem = fmt.Sprintf("the trigger's concurrency is %d, but the function's reserved concurrency is only %d, so ", c.Concurrency, reserved)
	fix = fmt.Sprintf("lower the trigger's concurrency to %d, or raise the function's", reserved)
	if c.Mode == queue.TriggerAsync {
		return problem + "jobs wait in Lambda's queue, unless the function hands them off", fix
	}
	return problem + "Lambda throttles its calls", fix
}
