package produce_test

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// TestOutageNeverDeniesAStoredMessage loses the response to one store request and refuses all later ones, so that the producer
// cannot find out what happened. A message that is stored must then be reported as stored or unknown: after a plain failure,
// a client may send it elsewhere.
func TestOutageNeverDeniesAStoredMessage(t *testing.T) {
	for name, words := range map[string]string{"with dedup IDs": "a1 b1", "without": "a1- b1-", "mixed": "a1 b1-"} {
		t.Run(name, func(t *testing.T) {
			unknown := 0
			for step, reached := 1, true; reached; step++ {
				t.Run(fmt.Sprint("from request ", step), func(t *testing.T) {
					reached = false
					synctest.Test(t, func(t *testing.T) {
						w, req := dedupWorld(t, window), named(words)
						plan := fault.NewPlan(fault.Options{},
							fault.Rule{Nth: step, Fault: fault.FailAfter}, fault.Rule{Nth: step + 1, Times: 1 << 20, Fault: fault.FailBefore})
						response, err := w.another(plan).Produce(t.Context(), req)
						reached = len(plan.Fired()) > 0
						errs := slices.Repeat([]error{err}, len(req.Messages))
						for _, run := range response.Runs {
							for i := range run.Count {
								errs[run.First+i] = run.Err
							}
						}
						stored := slices.Collect(maps.Values(w.bodies("t")))
						for i, m := range req.Messages {
							switch isStored := slices.Contains(stored, string(m.Body)); {
							case isStored && queue.Is(errs[i], queue.KindOutcomeUnknown):
								unknown++
							case !queue.Is(errs[i], queue.KindOutcomeUnknown) && isStored != (errs[i] == nil):
								t.Errorf("%s: stored is %t, and the error is %v\n%s", m.Body, isStored, errs[i], plan.Trace())
							}
						}
					})
				})
				if t.Failed() {
					return
				}
			}
			if unknown == 0 {
				t.Error("no outage came between a commit and its response")
			}
		})
	}
}
