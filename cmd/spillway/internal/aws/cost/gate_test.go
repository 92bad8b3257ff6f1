package cost

import (
	"errors"
	"maps"
	"math"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/preset"
	"github.com/spillway-mq/spillway/internal/background"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
)

const (
	// gateBudget is the most that the deletion gate may add to an idle month, in dollars.
	gateBudget        = 0.05
	rotationsPerMonth = hoursPerMonth * 4
	// sweepsPerMonth follows a sweep at the start of the month. Each checks the gate once.
	sweepsPerMonth = hoursPerMonth / 6
)

func TestGateAddsLittleToAnIdleMonthOnLambda(t *testing.T) {
	for _, name := range []string{preset.Standard, preset.Lean} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			stack := StackOf(preset.Defaults(name))
			dollars := measureGate(t, compactorEvery, stack.assumptions().CompactorGB, compactorRuns, func(v *simulation, f *function) error {
				return v.compactorRun(t.Context(), f, newRunLog("compactor", stack))
			})
			idle, err := IdleOf(t.Context(), stack)
			if err != nil || math.Abs(idle.Gate-dollars) > 0.01*dollars {
				t.Errorf("the idle bill has $%.5f for the gate (error %v), want $%.5f", idle.Gate, err, dollars)
			}
		})
	}
}

// A server whose metrics are scraped also reads the gate's status once a minute.
func TestGateAddsLittleToAnIdleMonthOfAServer(t *testing.T) {
	t.Parallel()
	const minutes = hoursPerMonth * 60
	measureGate(t, bucketowner.MaintainInterval, 0, 2*minutes, func(v *simulation, f *function) error {
		ctx := t.Context()
		_, gateErr := f.Gate.Maintain(ctx)
		_, statusErr := bucketowner.ReadStatus(ctx, f.gateMeter.Meta(f.table))
		var compactErr, sweepErr error
		if v.now.Sub(v.started)%background.CompactInterval == 0 {
			_, compactErr = f.Compact.Run(ctx)
		}
		if v.now.Sub(v.started)%background.SweepInterval == 0 {
			_, sweepErr = f.Compact.Sweep(ctx)
		}
		return errors.Join(gateErr, statusErr, compactErr, sweepErr)
	})
}

// measureGate calls run at intervals for a month, checks the gate's requests and their price, and returns that price. polls is the
// expected number of reads that belong to no rotation or sweep.
func measureGate(t *testing.T, interval time.Duration, memoryGB float64, polls int64, run func(*simulation, *function) error) float64 {
	t.Helper()
	v, err := idleDeployment(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	v.now = v.now.Truncate(time.Hour).Add(time.Hour)
	if err := run(v, v.function()); err != nil {
		t.Fatal(err)
	}
	_, err = v.measureRuns(v.compact, interval, int(hoursPerMonth*time.Hour/interval), func(f *function) error { return run(v, f) })
	if err != nil {
		t.Fatal(err)
	}
	used := v.compact.gateMeter.Snapshot()
	got := make(map[string]int64)
	for _, row := range used.Rows {
		got[row.Op] = row.Calls
	}
	const checks = rotationsPerMonth + sweepsPerMonth
	want := map[string]int64{
		"list objects": checks, "get object": checks, "get progress": checks + polls,
		"put object": rotationsPerMonth, "delete objects": rotationsPerMonth, "put progress": rotationsPerMonth,
	}
	if !maps.Equal(got, want) || used.Total().WriteUnits != rotationsPerMonth {
		t.Errorf("got the requests\n%v\nwant %v, and one unit for each write", used, want)
	}
	// Each replaced token remains as a noncurrent version, behind a delete marker. S3 bills less than a kilobyte for the marker's key.
	tokens := used.Row("put object")
	versions := deletedVersions(Workload{RecoveryDays: preset.MaxRecoveryDays}, &Usage{WrittenObjectBytes: tokens.Bytes + tokens.Calls<<10})
	dollars := gateCost(&FunctionUsage{Meter: used}, memoryGB) + versions
	t.Logf("$%.5f a month, of which $%.5f are requests and $%.5f noncurrent versions", dollars, used.Cost(requests()).Total, versions)
	if dollars > gateBudget {
		t.Errorf("the gate costs $%.4f a month, want at most $%g", dollars, gateBudget)
	}
	return dollars
}
