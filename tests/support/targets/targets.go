// Package targets selects how strictly tests check performance.
//
// A target in real time depends on the machine's speed, and one on the model of Lambda depends on the latencies that a run draws.
// By default, as in the gate, tests leave out the first kind and allow a margin on the second. With SPILLWAY_TARGETS=exact, as in
// the full run, they check both as written. Checks of delivery and order must not depend on this package.
package targets

import (
	"os"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/wait"
)

// margin is the factor by which a result may miss a target that is not exact.
const margin = 2

type number interface{ ~int | ~int64 | ~float64 }

// Exact reports whether this run checks the exact targets.
func Exact() bool { return os.Getenv("SPILLWAY_TARGETS") == "exact" }

// AtMost returns this run's upper limit for a target.
func AtMost[T number](target T) T {
	if Exact() {
		return target
	}
	return target * margin
}

// AtLeast returns this run's lower limit for a target.
func AtLeast[T number](target T) T {
	if Exact() {
		return target
	}
	return target / margin
}

// Timeout returns this run's limit for a target in real time. Unless targets are exact, the limit only ends a hang.
func Timeout(target time.Duration) time.Duration {
	if Exact() {
		return target
	}
	return max(target, wait.Limit)
}

// ParallelUnlessExact calls t.Parallel, except in a run whose targets in real time need an idle machine.
func ParallelUnlessExact(t *testing.T) {
	if !Exact() {
		t.Parallel()
	}
}
