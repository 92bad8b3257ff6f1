package steady

import (
	"fmt"
	"strings"
)

// Comparison formats the comparison with the first minute as a Markdown table.
func Comparison(results []*Result) string {
	var b strings.Builder
	b.WriteString("| case | measure | first minute | steady state | ratio |\n| --- | --- | --- | --- | --- |\n")
	for _, r := range results {
		r.writeComparison(&b)
	}
	return b.String()
}

// Tables formats results as two Markdown tables: the comparison, and the background work.
func Tables(results []*Result) string {
	var b strings.Builder
	b.WriteString(Comparison(results))
	b.WriteString("\n| case | merged | repacked | dropped | released | lag in minutes: merge, drop, release " +
		"| peak disk use in hours of traffic | disk growth | storage |\n|" + strings.Repeat(" --- |", 9) + "\n")
	for _, r := range results {
		r.writeUpkeep(&b)
	}
	return b.String()
}

func (r *Result) writeComparison(b *strings.Builder) {
	name := "`" + r.Case.Name + "`"
	row := func(measure, format string, value func(*Usage) float64) {
		first, steady := value(&r.First), value(&r.Steady)
		fmt.Fprintf(b, "| %s | %s | "+format+" | "+format+" | %.2f |\n", name, measure, first, steady, steady/first)
		name = ""
	}
	switch {
	case r.Case.halfSpeed:
		row("messages a second", "%.0f", func(u *Usage) float64 { return u.Rate })
	case r.Case.Queue:
	case r.Case.load.FixedRate():
		row("p50, ms", "%.1f", func(u *Usage) float64 { return 1e3 * u.Latency.P50 })
		row("**p99**, median of the slices, ms", "%.1f", func(u *Usage) float64 { return 1e3 * u.SliceP99 })
		row("p99 of all messages, ms", "%.1f", func(u *Usage) float64 { return 1e3 * u.Latency.P99 })
	default:
		row("**messages a second**", "%.0f", func(u *Usage) float64 { return u.Rate })
	}
	row("CPU for a message, µs", "%.1f", func(u *Usage) float64 { return 1e6 * u.CPU })
	row("written for a message, KB", "%.2f", func(u *Usage) float64 { return u.Written / 1e3 })
	if r.First.DeviceWritten > 0 {
		row("the same at the device, KB", "%.2f", func(u *Usage) float64 { return u.DeviceWritten / 1e3 })
	}
	row("peak disk use, MB", "%.0f", func(u *Usage) float64 { return float64(u.Disk) / 1e6 })
}

func (r *Result) writeUpkeep(b *strings.Builder) {
	u := &r.Upkeep
	mergeLag := fmt.Sprintf("%.0f", u.MergeLag.Minutes())
	if !r.Case.merges {
		mergeLag = "–"
	}
	storage := fmt.Sprintf("%.1f MB moved in packs; growth of `meta.db` %.2f", float64(u.PackMoved)/1e6, u.MetaGrowth)
	if r.Case.Postgres {
		storage = fmt.Sprintf("%d vacuums, %d checkpoints", u.Vacuums, u.Checkpoints)
	}
	if r.Case.jobs {
		storage += fmt.Sprintf("; %.1f hours of retried dead letters", u.DeadHours)
	}
	fmt.Fprintf(b, "| `%s` | %.2f | %.3f | %.2f | %.2f | %s, %.0f, %.0f | %.2f | %.2f | %s |\n", r.Case.Name,
		u.Merged, u.Repacked, u.Dropped, u.Released, mergeLag, u.DropLag.Minutes(), u.ReleaseLag.Minutes(), u.PeakHours, u.DiskGrowth, storage)
}
