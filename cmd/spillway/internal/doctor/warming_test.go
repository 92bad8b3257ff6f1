package doctor_test

import (
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/internal/aws/deployed"
)

func TestWarmingIsAdvisedWhenTheLoadNeedsIt(t *testing.T) {
	t.Parallel()
	const direct = "aws dynamodb update-table --table-name table --warm-throughput WriteUnitsPerSecond=16000"
	load := func(peak, throttled float64) func(*doctor.Facts) {
		return func(f *doctor.Facts) { f.WriteLoad = fact(doctor.WriteLoad{Peak: peak, ThrottledPeak: throttled}) }
	}
	for name, c := range map[string]struct {
		change func(*doctor.Facts)
		status doctor.Status // empty if there is no finding
		text   string
	}{
		"idle":            {load(0, 0), doctor.OK, "warm for 4000 write units"},
		"one hot key":     {load(3000, 1000), doctor.OK, "averaged 3000"},
		"nearly full":     {load(3500, 0), doctor.Warn, "little room"},
		"throttled burst": {load(1300, 1300), doctor.Warn, "$2.60 once in us-east-1: spillway deploy --stack Spillway --set warmWriteUnits=8000"},
		"beyond":          {load(5200, 0), doctor.Warn, "warmWriteUnits=11000"},
		"warmed since":    {func(f *doctor.Facts) { f.Table.Value.WarmWriteUnits = 40000 }, doctor.OK, "warm for 40000"},
		"in progress":     {func(f *doctor.Facts) { f.Table.Value.Warming = true }, doctor.OK, "in progress"},
		"make deploy":     {func(f *doctor.Facts) { f.Stack.Value.Manager.Tool = deployed.Make }, doctor.Warn, "-c stack=Spillway -c warmWriteUnits=16000"},
		"reused table":    {func(f *doctor.Facts) { f.Stack.Value.CreatedStore = false }, doctor.Warn, direct},
		"another table":   {func(f *doctor.Facts) { f.Outputs["TableName"] = "other" }, doctor.Warn, direct},
		"no outputs":      {func(f *doctor.Facts) { f.Outputs = nil }, doctor.Warn, direct},
		"denied":          {func(f *doctor.Facts) { f.WriteLoad = trouble[doctor.WriteLoad](doctor.Denied, "") }, doctor.Unknown, "GetMetricStatistics"},
		"provisioned":     {change: func(f *doctor.Facts) { f.Table.Value.OnDemand = false }},
		"emulator":        {change: func(f *doctor.Facts) { f.Table.Value.WarmWriteUnits = 0 }},
		"advice followed": {func(f *doctor.Facts) { f.Table.Value.WarmWriteUnits = 16000 }, doctor.OK, "warm for 16000"},
	} {
		f := healthy()
		f.Outputs = map[string]string{"TableName": "table"}
		f.Stack.Value.Manager, f.Stack.Value.CreatedStore = deployed.Manager{Tool: deployed.Program, Stack: "Spillway"}, true
		f.Table.Value.WarmWriteUnits = 4000
		load(4000, 4000)(f)
		c.change(f)
		var got doctor.Finding
		for _, finding := range doctor.Examine(f) {
			if finding.Check == "table.warm" {
				got = finding
			}
		}
		if got.Status != c.status || !strings.Contains(got.Message+got.Fix, c.text) {
			t.Errorf("%s: got %+v, want the status %q and %q", name, got, c.status, c.text)
		}
	}
}
