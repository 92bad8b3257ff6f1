package page

import (
	"slices"

	"github.com/spillway-mq/spillway/bench/internal/result"
	"github.com/spillway-mq/spillway/tests/support/doctable"
)

// headlineTitles names the workloads of the README.
var headlineTitles = map[string]string{"batch": "Batches of 100", "single": "Single messages", "latency": "p99 latency"}

// Headline returns the README's table: how many times faster the first peer is than each of the named ones. A loss is in bold.
func (p *Page) Headline(title string, peers ...string) string {
	rows := [][]string{{title}}
	for _, w := range p.Workloads {
		if headlineTitles[w.Name] != "" {
			rows[0] = append(rows[0], headlineTitles[w.Name])
		}
	}
	for _, x := range p.Peers {
		if !slices.Contains(peers, x.Name) {
			continue
		}
		cells := []string{x.Title}
		for _, w := range p.Workloads {
			if headlineTitles[w.Name] == "" {
				continue
			}
			cells = append(cells, cell(p.row(&w, x.Name), func(r *result.Row) string {
				lost := r.RatioOut.Median < 1
				if w.Trickle() {
					lost = r.RatioEnd.Median > 1
				}
				if lost {
					return "**" + speedup(&w, r) + "**"
				}
				return speedup(&w, r)
			}))
		}
		rows = append(rows, cells)
	}
	return doctable.Render(rows)
}
