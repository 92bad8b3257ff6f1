package outbox

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/outboxdb"
)

const (
	// batchTime is how long a batch may append before it leaves its remaining rows to a later one.
	batchTime = 75 * time.Millisecond
	// minBatchRows fills one transaction even if each row has a dedup ID.
	minBatchRows = maxStepOps
	// bulkDivisor makes a topic yield if it has this fraction of a batch's rows or bytes.
	bulkDivisor = 4
)

// rotation keeps the backlog of one topic from delaying the others. After a topic has filled a batch, it yields: the next batch
// leaves it out, and so reaches the rows behind its backlog. A round ends with the first batch that is not full.
type rotation struct {
	// yielding has the names that have filled a batch in this round.
	yielding []string
	// limits has the size of the batch that follows each list of yielding names. Without it, a topic with slow appends would
	// have thousands of rows read for each few that it sends.
	limits map[string]int
}

// outcome describes a finished batch. The zero value means that there were no rows.
type outcome struct {
	full, outOfTime bool
	sent            int
	// bulk has the names of the topics that make up much of the batch.
	bulk []string
}

func (r *rotation) maxRows() int {
	return cmp.Or(r.limits[strings.Join(r.yielding, " ")], outboxdb.MaxBatchRows)
}

// advance prepares the next batch, and reports whether a backlog is known to wait for it.
func (r *rotation) advance(o outcome) (backlog bool) {
	if !o.full && !o.outOfTime {
		backlog = len(r.yielding) > 0
		if !backlog {
			r.limits = nil
		}
		r.yielding = nil
		return backlog
	}
	limit := 2 * r.maxRows()
	if o.outOfTime {
		limit = o.sent
	}
	if r.limits == nil || len(r.limits) > outboxdb.MaxBatchRows {
		r.limits = make(map[string]int)
	}
	r.limits[strings.Join(r.yielding, " ")] = min(max(limit, minBatchRows), outboxdb.MaxBatchRows)
	if len(o.bulk) == 0 {
		r.yielding = nil
	}
	r.yielding = append(r.yielding, o.bulk...)
	return true
}

// bulkNames returns the names that must yield after a batch. A topic yields under all of its names, which keeps the order
// between them.
func bulkNames(rows []outboxdb.Row, byTopic []*topicRows) (names []string) {
	counts, sizes, total := make(map[string]int), make(map[string]int), 0
	for i := range rows {
		size := rows[i].Size()
		counts[rows[i].Topic]++
		sizes[rows[i].Topic] += size
		total += size
	}
	for name := range counts {
		if counts[name]*bulkDivisor > len(rows) || sizes[name]*bulkDivisor > total {
			names = append(names, name)
		}
	}
	for _, tr := range byTopic {
		if tr.outOfTime || slices.ContainsFunc(tr.names, func(name string) bool { return slices.Contains(names, name) }) {
			names = slices.Concat(names, tr.names, tr.topic.Topic.Links, []string{tr.topic.Name})
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
