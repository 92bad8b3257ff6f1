package cost_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/cost"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/internal/aws/preset"
)

// An idle stack runs the leader 60 times and the compactor 12 times an hour.
func TestIdleBillMatchesHandCalculation(t *testing.T) {
	idle, err := cost.IdleOf(t.Context(), cost.Stack{})
	if err != nil {
		t.Fatal(err)
	}
	want := map[string]float64{
		"schedules": 72 * 730 * 1.00 / 1e6, "Lambda calls": 72 * 730 * 0.20 / 1e6,
		"metrics of runs": 8 * 0.30, "alarms": float64(len(doctor.Alarms())) * 0.10, "dashboard": 3,
	}
	sum := 0.0
	for _, p := range idle.Parts {
		sum += p.USD
		if usd, ok := want[p.Name]; ok {
			near(t, p.Name, p.USD, usd)
			delete(want, p.Name)
		}
		// A tick reads one record, and a run of the compactor three, and one for the deletion gate. Each of the gate's four
		// rotations in an hour reads another. A pass over ten topics takes under 50 reads, and there are three in two hours.
		// Each sweep lists the shards of the payload records.
		if most := 730 * (60 + 12*4 + 4 + 1.5*50 + 10); strings.HasPrefix(p.Name, "DynamoDB reads") && p.Count > most {
			t.Errorf("%.0f read units a month, want at most %.0f", p.Count, most)
		}
	}
	if len(want) > 0 {
		t.Errorf("missing: %v", want)
	}
	near(t, "sum", idle.Total, sum)
	// There are 3 long polls a minute, each 20 s at half a GB, which dominates the cost. Each is one call and 43 polls
	// of 2 reads, occasionally 4.
	least := 730 * 180 * 20 * 0.5 * 0.0000133334
	if most := least + 730*180*(43*2.5*0.125+2.5)/1e6; idle.Waiter < least || idle.Waiter > most {
		t.Errorf("a waiting consumer costs %.2f, want a little more than %.2f", idle.Waiter, least)
	}
	near(t, "SQS long poll", idle.SQSWaiter, 730*180*0.40/1e6)
}

func TestIdleBillCountsTheAlarmsOfFunctionURLs(t *testing.T) {
	idle, err := cost.IdleOf(t.Context(), cost.Stack{FunctionURLs: true})
	if err != nil {
		t.Fatal(err)
	}
	deployed := (&doctor.Facts{URLs: &doctor.FunctionURLs{}}).ExpectedAlarms()
	i := slices.IndexFunc(idle.Parts, func(p cost.IdlePart) bool { return p.Name == "alarms" })
	near(t, "alarms", idle.Parts[i].Count, float64(len(deployed)))
}

func TestIdleLeanStackMeetsItsTarget(t *testing.T) {
	idle, err := cost.IdleOf(t.Context(), cost.StackOf(preset.Defaults(preset.Lean)))
	if err != nil {
		t.Fatal(err)
	}
	parts := make(map[string]float64)
	for _, p := range idle.Parts {
		parts[p.Name] = p.USD
	}
	near(t, "alarms", parts["alarms"], 0.30)
	// The deletion gate has a budget of its own, in gate_test.go.
	if total := idle.Total - idle.Gate; total > 0.40 || parts["logs"] != 0 || parts["metrics of runs"] != 0 {
		t.Errorf("without its gate, an idle lean stack costs %.4f dollars a month, want at most 0.40 with no logs or metrics: %v", total, parts)
	}
}

// Old dead letters cost a read in each tick and their share of the rare passes. With bulk metrics, their age is an extra metric.
func TestIdleBillPricesOldDeadLetters(t *testing.T) {
	const reads = 730 * 60 * 0.125 / 1e6
	for name, metrics := range map[string]float64{preset.MetricsAll: 0, preset.MetricsBulk: 0.30} {
		settings := preset.Defaults(preset.Standard)
		settings.Metrics = name
		idle, err := cost.IdleOf(t.Context(), cost.StackOf(settings))
		if err != nil {
			t.Fatal(err)
		}
		if least := metrics + reads; idle.DeadLetters < least || idle.DeadLetters > least+0.015 {
			t.Errorf("%s: old dead letters cost %.4f dollars a month, want a little more than %.4f", name, idle.DeadLetters, least)
		}
	}
}
