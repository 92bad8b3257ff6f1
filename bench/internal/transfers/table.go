package transfers

import (
	"fmt"
	"slices"
	"strings"
)

func title(client string) string {
	return map[string]string{
		"go": "Go", "python": "Python, threads", "asyncio": "Python, asyncio", "typescript": "TypeScript", "cli": "command line", "boto3": "boto3",
	}[client]
}

func formatSize(bytes int64) string {
	if bytes%(1<<30) == 0 {
		return fmt.Sprintf("%d GiB", bytes>>30)
	}
	return fmt.Sprintf("%d MiB", bytes>>20)
}

func breaksTable(o *Options, rate float64, trips []roundTrip) string {
	var table strings.Builder
	fmt.Fprintf(&table, "%s over a link of %.0f MB/s that breaks every %v. Each cell has the upload, and then the download.\n\n",
		formatSize(o.BreaksBytes), rate/1e6, o.BreakInterval)
	table.WriteString("| client | whole | breaks | seconds | bytes on the link ÷ size | peak memory, MB | bytes that the server read |\n")
	table.WriteString("| --- | --- | --- | --- | --- | --- | --- |\n")
	size := float64(o.BreaksBytes)
	for _, t := range trips {
		// A body that is not whole has ended the benchmark with an error.
		fmt.Fprintf(&table, "| %s | yes | %d, %d | %.0f, %.0f | %.3f, %.3f | %d, %d | %d |\n", title(t.client), t.up.breaks, t.down.breaks,
			t.up.duration.Seconds(), t.down.duration.Seconds(), float64(t.up.traffic.Uploaded())/size, float64(t.down.traffic.Downloaded())/size,
			t.up.peakMemory/1e6, t.down.peakMemory/1e6, t.serverRead)
	}
	return table.String()
}

// speedTable compares each client with the last one of the same round, which is boto3.
func speedTable(o *Options, rounds [][]roundTrip) string {
	var table strings.Builder
	fmt.Fprintf(&table, "%s at %.0f MB/s for each connection. Medians of %d rounds, with the range of the ratios.\n\n",
		formatSize(o.SpeedBytes), o.ConnectionRate/1e6, len(rounds))
	table.WriteString("| client | upload, seconds | ÷ boto3 | download, seconds | ÷ boto3 | peak memory, MB | bytes that the server read |\n")
	table.WriteString("| --- | --- | --- | --- | --- | --- | --- |\n")
	for i, first := range rounds[0] {
		var up, down comparison
		var memory, serverRead int64
		for _, round := range rounds {
			trip, boto3 := round[i], round[len(round)-1]
			up.add(trip.up, boto3.up)
			down.add(trip.down, boto3.down)
			memory = max(memory, trip.up.peakMemory, trip.down.peakMemory)
			serverRead += trip.serverRead
		}
		fmt.Fprintf(&table, "| %s | %s | %s | %d | %d |\n", title(first.client), up.cells(), down.cells(), memory/1e6, serverRead)
	}
	return table.String()
}

// comparison collects a client's runs in one direction.
type comparison struct{ seconds, ratios []float64 }

func (c *comparison) add(r, baseline run) {
	c.seconds = append(c.seconds, r.duration.Seconds())
	c.ratios = append(c.ratios, r.duration.Seconds()/baseline.duration.Seconds())
}

func (c *comparison) cells() string {
	return fmt.Sprintf("%.2f | %.2f (%.2f–%.2f)", median(c.seconds), median(c.ratios), slices.Min(c.ratios), slices.Max(c.ratios))
}

func median(values []float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}
