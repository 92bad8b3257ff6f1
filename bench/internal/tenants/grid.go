package tenants

import (
	"slices"
	"time"
)

// The names of the grid's loads.
const (
	Backlog = "backlog"
	Steady  = "steady"
)

const (
	cellTime = 5 * time.Second
	// maxDrainRate and maxSubmitRate bound the size of a cell whose handlers could take more jobs a second than two cores supply.
	maxDrainRate  = 10_000
	maxSubmitRate = 2000
)

// Grid returns the cells that search for a shape of load on which a limit collapses. adjust changes a cell, such as to fix an axis
// to one value. Cells that become equal appear once.
func Grid(adjust func(*Load)) (cells []Load) {
	for _, name := range []string{Backlog, Steady} {
		for _, fleet := range []struct{ workers, handlers int }{{1, 8}, {8, 100}} {
			for _, work := range []time.Duration{5 * time.Millisecond, 50 * time.Millisecond, time.Second, time.Minute} {
				for _, spread := range []string{Even, Zipf} {
					for _, tenants := range []int{5, 50, 500, 5000, 50_000} {
						cell := Load{
							Name: name, Tenants: tenants, Spread: spread, Work: work, Workers: fleet.workers, Handlers: fleet.handlers,
							Limit: 2, Cap: cellTime, Seed: 1,
						}
						adjust(&cell)
						cell.fill()
						if !slices.Contains(cells, cell) {
							cells = append(cells, cell)
						}
					}
				}
			}
		}
	}
	return cells
}

// fill gives a cell enough jobs to occupy all handlers until its cap, unless it has a size already.
func (l *Load) fill() {
	handlers := float64(l.Workers * l.Handlers)
	capacity := handlers / l.Work.Seconds()
	if l.Name == Backlog {
		l.Rate = 0
		if l.Jobs == 0 {
			l.Jobs = max(l.Tenants, int(min(capacity, maxDrainRate)*l.Cap.Seconds()+2*handlers))
		}
	} else if l.Rate == 0 {
		l.Rate = min(max(capacity, handlers/l.Cap.Seconds()), maxSubmitRate)
	}
}

// Share returns a limited run's rate as a share of the lesser of what its limit allows and what the unlimited run achieved.
func Share(limited, unlimited Figures) float64 {
	return limited.Rate / min(limited.Ideal, unlimited.Rate)
}
