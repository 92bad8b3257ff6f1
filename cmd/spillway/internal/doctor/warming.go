package doctor

import (
	"fmt"
	"strconv"

	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/internal/aws/warming"
)

// The shares of the warm throughput above which the average of a minute calls for warming.
const (
	nearlyFullShare = 0.8
	// throttledShare applies to a minute with throttling, in which a short burst may have filled the table. One hot key,
	// which warming does not help, cannot exceed this share even of a new table.
	throttledShare = 0.25
)

// checkWarming compares the recent writes of an on-demand table with its warm throughput.
func checkWarming(f *Facts) []Finding {
	c, t, load := check{"table.warm", f.TableName}, f.Table.Value, f.WriteLoad.Value
	if !t.Warmable() {
		return nil
	}
	if f.WriteLoad.Failure != nil {
		return []Finding{c.unchecked(f.WriteLoad.Failure, "cloudwatch:GetMetricStatistics", "")}
	}
	message := fmt.Sprintf("warm for %d write units a second; the busiest minute of the last %.0f hours averaged %.0f",
		t.WarmWriteUnits, LoadWindow.Hours(), load.Peak)
	switch limit := float64(t.WarmWriteUnits); {
	case t.Warming:
		return []Finding{c.ok("%s; further warming is in progress", message)}
	case load.ThrottledPeak > throttledShare*limit:
		return []Finding{c.bad(Warn, warmingFix(f), "%s, and writes were throttled", message)}
	case load.Peak > nearlyFullShare*limit:
		return []Finding{c.bad(Warn, warmingFix(f), "%s, which leaves little room for a burst", message)}
	}
	return []Finding{c.ok("%s; before a sudden load beyond the warm throughput, set warmWriteUnits", message)}
}

func warmingFix(f *Facts) string {
	current := f.Table.Value.WarmWriteUnits
	// Throttling hides how much more was offered, so the margin is doubled for it. The same load then raises no warning.
	load := f.WriteLoad.Value
	units := warming.Recommend(max(load.Peak, 2*load.ThrottledPeak, float64(current)))
	command := deployed.WarmCommand(f.TableName, units)
	if stack := f.Stack.Value; stack.CreatedStore && f.Outputs["TableName"] == f.TableName {
		command = stack.Manager.Change(warming.Setting, strconv.Itoa(units))
	}
	return fmt.Sprintf("warm the table, which %s: %s", warming.DescribePrice(current, units), command)
}
