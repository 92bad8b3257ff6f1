//go:build !race

// The race detector makes pools drop items at random, so allocation counts are not stable under it.

package hotpath

import (
	"runtime"
	"testing"
)

// TestBudgets checks the allocations of each path on the embedded stores, including those of the committer. A budget is
// the measured number plus up to a quarter, because rolls, database page splits and pool flushes by the garbage
// collector happen by chance. A change that raises a budget should explain why.
func TestBudgets(t *testing.T) {
	budgets := map[string]uint64{
		"produce-one": 240, "produce-100": 395, "produce-100-base64": 520, "produce-100-keyed": 820,
		"produce-batch": 210, "produce-batch-keyed": 425,
		"claim-100": 220, "claim-100-binary": 230, "ack-100": 455,
		"service-produce-one": 195, "service-produce-100": 215, "service-produce-idempotent": 205,
		"service-claim-100": 175, "service-ack-100": 150,
	}
	for _, p := range paths() {
		t.Run(p.name, func(t *testing.T) {
			fx := newFixture(t, "embedded", p.segments)
			s := p.prepare(t, fx)
			repeat(s, 32, func() {}, func() {})
			const calls = 64 // two rolls
			var before, after runtime.MemStats
			var allocs uint64
			repeat(s, calls, func() { runtime.ReadMemStats(&before) }, func() {
				runtime.ReadMemStats(&after)
				allocs += after.Mallocs - before.Mallocs
			})
			if got, budget := allocs/calls, budgets[p.name]; got > budget {
				t.Errorf("got %d allocations per call, want at most %d", got, budget)
			}
		})
	}
}
