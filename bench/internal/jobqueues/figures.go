package jobqueues

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/spillway-mq/spillway/bench/internal/result"
)

// readJournal returns the successes in the order in which they ended. It fails unless each of the sent jobs has one.
func readJournal(path string, sent int) ([]handled, error) {
	journal, err := result.LoadLines[handled](path)
	if err != nil {
		return nil, err
	}
	seen := make([]bool, sent)
	for _, h := range journal {
		if h.ID < 0 || h.ID >= sent {
			return nil, fmt.Errorf("job %d was handled, but not sent", h.ID)
		}
		seen[h.ID] = true
	}
	if id := slices.Index(seen, false); id >= 0 {
		return nil, fmt.Errorf("job %d has left the queue without being handled", id)
	}
	slices.SortFunc(journal, func(a, b handled) int { return cmp.Compare(a.End, b.End) })
	return journal, nil
}

// callRate divides the callers by the mean time of the calls that ended between the warm-up and the end of the load, or else of the last
// call. It leaves out the calls with a lost notification, so that their timeouts do not count against a system.
func callRate(calls []call, l load, warmUp float64) result.Run {
	notified := slices.DeleteFunc(slices.Clone(calls), func(c call) bool { return c.Lost })
	measured := slices.DeleteFunc(slices.Clone(notified), func(c call) bool { return c.End < warmUp || c.End > l.Seconds })
	if len(measured) == 0 {
		measured = notified[max(len(notified)-1, 0):]
	}
	var busy float64
	for _, c := range measured {
		busy += c.End - c.Begin
	}
	r := result.Run{Duration: l.Seconds - warmUp, Sent: int64(len(calls)), Unnotified: int64(len(calls) - len(notified))}
	if busy > 0 {
		r.Out = float64(l.Callers*len(measured)) / busy
	}
	return r
}

// drainRate leaves out the first quarter of the jobs as a warm-up, and the last twentieth, which includes the wait for the last retries.
func drainRate(journal []handled, sent int) result.Run {
	first, last := len(journal)/4, len(journal)*19/20
	seconds := journal[last].End - journal[first].End
	return result.Run{Duration: seconds, Sent: int64(sent), Twice: int64(len(journal) - sent), Out: float64(last-first) / seconds}
}

// Medians aggregates the runs of all rounds. Each ratio is the baseline's figure divided by the system's.
func Medians(runs []result.Run, scale float64) (rows []result.Row) {
	for _, s := range Systems() {
		for _, row := range result.Medians(runs, s.Base, scale) {
			if row.Peer == s.Name {
				row.Unsteady = 0 // these warm-ups have a fixed length, and do not test for steadiness
				rows = append(rows, row)
			}
		}
	}
	return rows
}
