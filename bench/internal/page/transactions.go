package page

import (
	"fmt"
	"slices"

	"github.com/spillway-mq/spillway/bench/internal/result"
	"github.com/spillway-mq/spillway/bench/internal/workload"
	"github.com/spillway-mq/spillway/tests/support/doctable"
)

// Transactions returns the tables of the outbox benchmark, one for each workload.
func (p *Page) Transactions() string {
	text := ""
	for i := range p.Workloads {
		w := &p.Workloads[i]
		columns, _ := transactionCells(w, &result.Row{})
		rows := [][]string{slices.Concat([]string{w.Title}, columns, []string{"note"})}
		for j := range p.Peers {
			x := &p.Peers[j]
			cells, remark := make([]string, len(columns)), result.NotRun
			if r := p.row(w, x.Name); r != nil && r.Runs > 0 {
				_, cells = transactionCells(w, r)
				remark = note(w, x, r)
			} else if r != nil {
				remark = r.Status
			}
			rows = append(rows, slices.Concat([]string{x.Title}, cells, []string{remark}))
		}
		text += doctable.Render(rows) + "\n"
	}
	return text
}

func transactionCells(w *workload.Workload, r *result.Row) (columns, cells []string) {
	if w.Trickle() {
		return []string{"p50 to the consumer", "p99"}, []string{spread(r.EndP50, duration), spread(r.EndP99, duration)}
	}
	columns = []string{"commits /s", "ratio", "p50 of a transaction"}
	cells = []string{spread(r.In, count), ratio(r.RatioIn, "%.2f"), fmt.Sprintf("%.2f ms", 1000*r.CallP50.Median)}
	if w.Backlog() {
		return columns, cells
	}
	return append(columns, "backlog at the end", "time to drain"), append(cells, spread(r.Backlog, count), spread(r.Drain, duration))
}
