package fault_test

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/metatest"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

func TestMetaConformance(t *testing.T) {
	var inner *memmeta.Store
	metatest.Run(t, metatest.Harness{
		New: func(*testing.T) meta.Store {
			inner = memmeta.New(nil) // the suite violates the contract on purpose, so do not report it
			return fault.Meta(inner, fault.NewPlan(fault.Options{}))
		},
		Expire: func(_ *testing.T, _ meta.Store, now queue.Millis) { inner.Sweep(now) },
		Faults: []metatest.Fault{
			injected(fault.FailBefore), injected(fault.FailAfter), injected(fault.Throttle), injected(fault.Late), injected(fault.Repeat),
		},
	})
}

// injected lets the suite check that f obeys the store's contract.
func injected(f fault.Fault) metatest.Fault {
	return metatest.Fault{Name: f.String(), New: func(t *testing.T) (meta.Store, metatest.Injector) {
		bare := memmeta.New(t)
		s := &struct{ meta.Store }{bare}
		return s, func(write func()) func() {
			plan := fault.NewPlan(fault.Options{}, fault.Rule{Fault: f})
			s.Store = fault.Meta(bare, plan)
			write()
			s.Store = bare
			return plan.Release
		}
	}}
}
