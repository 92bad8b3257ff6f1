package faultsweep

import (
	"fmt"
	"math"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// runsVariable limits the runs of TestEveryCall_Slow at each call site.
const runsVariable = "SPILLWAY_SWEEP_RUNS"

// TestSample gives one fault to each call site that writes in each scenario, and to each one that reads in the first scenario
// that reaches it. With the default profile it also runs on Lambda's, which shares few of its paths.
func TestSample(t *testing.T) {
	sample := func(t *testing.T) {
		seen := make(map[fault.Site]bool)
		runs := func(site fault.Site) int {
			if seen[site] && !site.Write {
				return 0
			}
			seen[site] = true
			return 1
		}
		for _, sc := range scenariosFor(testsys.Profile(t)) {
			t.Run(sc.name, func(t *testing.T) { sc.sweep(t, runs) })
		}
	}
	t.Run("selected", sample)
	if testsys.Profile(t) == system.Embedded() {
		t.Run("profile=lambda", sample)
	}
}

// TestEveryCall_Slow gives every call every fault.
func TestEveryCall_Slow(t *testing.T) {
	limit := math.MaxInt
	if text := os.Getenv(runsVariable); text != "" {
		var err error
		if limit, err = strconv.Atoi(text); err != nil || limit < 1 {
			t.Fatalf("%s must be a positive number, not %q", runsVariable, text)
		}
	}
	for _, sc := range scenariosFor(testsys.Profile(t)) {
		t.Run(sc.name, func(t *testing.T) {
			t.Parallel()
			sc.sweep(t, func(fault.Site) int { return limit })
		})
	}
}

// scenario is what clients and jobs do while one store call fails.
type scenario struct {
	name string
	// needs, unless nil, restricts the scenario to the profiles that have its mechanism.
	needs func(system.Profile) bool
	// cursorBytes and tuning lower the sizes at which cursors are split and pages are merged.
	cursorBytes int
	tuning      compact.Tuning
	// prepare runs once, without faults. Every run starts from a copy of what it has stored, with new processes.
	prepare func(r *run)
	// act makes the calls that fail.
	act func(r *run)
	// shows is what the calls of act must show in the clean run.
	shows []evidence
}

func scenariosFor(profile system.Profile) []scenario {
	all := slices.Concat(sendScenarios(), consumeScenarios(), compactScenarios())
	return slices.DeleteFunc(all, func(sc scenario) bool { return sc.needs != nil && !sc.needs(profile) })
}

// sweep runs the scenario without faults, and then as often for each call site as runs says.
func (sc *scenario) sweep(t *testing.T, runs func(fault.Site) int) {
	start := sc.prepared(t)
	var clean *client
	fault.EachSite(t, runs, func(t *testing.T, plan *fault.Plan) {
		faketime.Test(t, func(t *testing.T) {
			r := sc.resume(t, start, plan, 1)
			defer r.close()
			sc.act(r)
			r.endFaults()
			if clean == nil {
				clean = r.client
				r.checkEvidence(sc.shows)
			}
			r.finishMessages()
			r.checkDeliveries(clean)
			r.dropMessages()
			r.checkBodies()
		})
	}, fault.AllFaults()...)
}

// snapshot is the state of the stores and the client at some time.
type snapshot struct {
	at      time.Time
	records *memmeta.Store
	objects *memblob.Store
	client  *client
	bodies  *bodyLedger
}

// prepared returns the state after sc.prepare.
func (sc *scenario) prepared(t *testing.T) (start snapshot) {
	// The stores outlive the bubble, and their copies report violations of a contract to t.
	stores := teststore.New(t, teststore.Options{RealTime: true})
	faketime.Test(t, func(t *testing.T) {
		r := sc.resume(t, snapshot{time.Now(), stores.Records, stores.Objects, newClient(), newBodyLedger()}, fault.NewPlan(fault.Options{}), 0)
		defer r.close()
		r.endFaults()
		sc.prepare(r)
		start = snapshot{time.Now(), r.Records, r.Objects, r.client, r.bodies}
	})
	if t.Failed() {
		t.FailNow()
	}
	return start
}

// run is one execution of a scenario. Only one goroutine makes its requests.
type run struct {
	*teststore.Stores
	*deployment
	*client
	t      *testing.T
	began  time.Time
	bodies *bodyLedger
}

// resume starts processes on a copy of a snapshot. They draw their IDs from a stream that the snapshot must not have used.
func (sc *scenario) resume(t *testing.T, from snapshot, plan *fault.Plan, stream byte) *run {
	time.Sleep(time.Until(from.at))
	stores := teststore.New(t, teststore.Options{RealTime: true, Stream: stream})
	stores.Records, stores.Objects = from.records.Clone(), from.objects.Clone()
	r := &run{Stores: stores, client: from.client.clone(), t: t, began: from.at, bodies: from.bodies.clone()}
	r.deployment = newDeployment(t, stores, r.bodies, plan, system.Deps{
		Profile: testsys.Profile(t), MaxCursorBytes: sc.cursorBytes, Compact: sc.tuning,
	})
	return r
}

// since formats a time for a failure's message.
func (r *run) since(at time.Time) string { return fmt.Sprint(at.Sub(r.began).Round(time.Second)) }
