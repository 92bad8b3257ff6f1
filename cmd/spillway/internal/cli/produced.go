package cli

import (
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/digest"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/load"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/units"
)

// produceSummary is the JSON summary of produce and import.
type produceSummary struct {
	Messages      uint64  `json:"messages"`
	Bytes         uint64  `json:"bytes"`
	Failed        uint64  `json:"failed"`
	WithoutKey    uint64  `json:"without_key"`
	DelayIgnored  uint64  `json:"delay_ignored"`
	Duplicates    uint64  `json:"duplicates,omitempty"`
	Seconds       float64 `json:"seconds"`
	PerSecond     float64 `json:"messages_per_second"`
	Checksum      string  `json:"checksum,omitempty"`
	ChecksumCount uint64  `json:"checksum_messages,omitempty"`
	// IDs are the message IDs of the first records. MoreIDs is set if the input had more records.
	IDs     []*string `json:"ids,omitzero"`
	MoreIDs bool      `json:"ids_more,omitempty"`
}

func (a *app) printProduced(s *connection, c *load.Counts, sum digest.Sum, elapsed time.Duration, f produceFlags) error {
	sent := c.Sent.Load()
	out := produceSummary{
		Messages: sent, Bytes: c.Bytes.Load(), Failed: c.Failed.Load(), WithoutKey: c.Keyless.Load(), Duplicates: c.Duplicates.Load(),
		DelayIgnored: c.Ignored.Load(), Seconds: elapsed.Seconds(), PerSecond: float64(sent) / max(elapsed.Seconds(), 1e-9),
	}
	if read := c.Read.Load(); f.ids > 0 {
		out.IDs, out.MoreIDs = c.IDs.First(min(read, f.ids)), read > f.ids
	}
	if f.checksum {
		out.Checksum, out.ChecksumCount = sum.String(), sum.Count
	}
	if f.key != "" && out.WithoutKey > 0 && !s.json {
		_, _ = fmt.Fprintf(a.Stderr, "spillway: %s of %s messages have no %s\n", units.Group(out.WithoutKey), units.Group(c.Read.Load()), f.key)
	}
	if out.DelayIgnored > 0 && !s.json {
		_, _ = fmt.Fprintf(a.Stderr, "spillway: the delay of %s was ignored: the topic does not allow delays\n", messageCount(out.DelayIgnored))
	}
	return s.printResult(a.Stdout, out, func() string {
		text := fmt.Sprintf("%s %s, %s in %s\n", f.verb, messagesText(sent, out.Failed, elapsed),
			units.FormatBytes(float64(out.Bytes)), elapsed.Round(time.Millisecond))
		if out.Duplicates > 0 {
			text += fmt.Sprintf("duplicates, not stored again: %s\n", units.Group(out.Duplicates))
		}
		if f.checksum {
			text += fmt.Sprintf("checksum %s of %s\n", out.Checksum, messageCount(sum.Count))
		}
		return text
	})
}

func (j *produceJob) countEmptyRow(file string, line int) {
	if j.emptyRows++; j.emptyRows == 1 {
		j.firstEmptyRow = fmt.Sprintf("line %d of %s", line, file)
	}
}

// outcome returns the result of a run that reached the end of its input. It also counts what earlier runs skipped.
func (j *produceJob) outcome(f *produceFlags) error {
	if n := j.counts.Renamed.Load(); n > 0 {
		j.notify("%s had the dedup_id of an earlier message of the export; to keep both, the later one has DEDUP_ID@MESSAGE_ID", messageCount(n))
	}
	if j.before.Failed > 0 {
		j.notify("earlier runs of this import have skipped %s", messageCount(j.before.Failed))
	}
	missing := j.before.Failed + j.counts.Failed.Load()
	// With --dedup-id a duplicate is expected: the caller wants a command that is safe to repeat.
	if n := j.before.Duplicates + j.counts.Duplicates.Load(); n > 0 && f.dedupID == "" && !f.skipDuplicates {
		j.notify("the topic dropped %s whose dedup_id it has seen within its window; --skip-duplicates accepts that", messageCount(n))
		missing += n
	}
	total := j.counts.Read.Load()
	if j.emptyRows > 0 {
		j.notify("rows that were skipped because all their values are empty: %s; the first is %s", units.Group(j.emptyRows), j.firstEmptyRow)
		if j.isImport { // in an import, such a row may be a message with an empty body
			missing, total = missing+j.emptyRows, total+j.emptyRows
		}
	}
	if missing > 0 {
		return &exit.PartialError{Failed: missing, Total: total, What: f.verb}
	}
	return nil
}
