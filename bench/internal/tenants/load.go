// Package tenants measures what a concurrency limit for each tenant costs in Spillway, pg-boss and DBOS.
// bench/results/tenants.md has the method.
//
// Each system has a driver in the folder drivers, which runs once as the sender and once for each worker.
package tenants

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

// The names of the published loads.
const (
	Drain      = "drain"
	DrainShort = "drain-short"
	Busy       = "busy"
	Flood      = "flood"
)

// The ways to spread jobs over tenants.
const (
	// Even gives all tenants the same number of jobs.
	Even = "even"
	// Mixed gives each tenant between a quarter and seven quarters of the mean.
	Mixed = "mixed"
	// Zipf gives the n-th tenant 1/n of the first one's jobs.
	Zipf = "zipf"
)

// Load describes the jobs, the queue's rule and the workers of a run.
type Load struct {
	Name    string
	Tenants int
	Spread  string
	// Jobs is the tenants' backlog, which is stored before the workers start.
	Jobs int
	// Rate, if set, replaces that backlog with this many submits a second, until Cap.
	Rate float64
	// FloodJobs is the backlog of one further tenant. The run does not wait for these jobs.
	FloodJobs int
	// Work is the time for which a handler sleeps.
	Work time.Duration
	// Handlers is the concurrency of each of the Workers, which are processes.
	Workers, Handlers int
	// Limit is how many jobs of a tenant may run at once, or 0 for any number. Ordered replaces it.
	Limit   int
	Ordered bool
	// Cap ends the measurement, even if jobs remain.
	Cap  time.Duration
	Seed uint64
}

// Loads returns the published loads. Their backlogs have a cap that lets a slow system finish.
func Loads() []Load {
	loads := []Load{
		{Name: Drain, Tenants: 500, Spread: Mixed, Jobs: 10_000, Work: 50 * time.Millisecond, Cap: 2 * time.Minute},
		{Name: DrainShort, Tenants: 500, Spread: Mixed, Jobs: 10_000, Work: 5 * time.Millisecond, Cap: 2 * time.Minute},
		{Name: Busy, Tenants: 20, Spread: Even, Jobs: 2000, Work: 100 * time.Millisecond, Cap: 2 * time.Minute},
		{Name: Flood, Tenants: 100, Spread: Even, Rate: 50, FloodJobs: 20_000, Work: 50 * time.Millisecond, Cap: 10 * time.Second},
	}
	for i := range loads {
		l := &loads[i]
		l.Workers, l.Handlers, l.Limit, l.Seed = 1, 200, 2, 1
	}
	return loads
}

// Scaled multiplies the backlogs and the time of the steady submits.
func (l Load) Scaled(scale float64) Load {
	l.Jobs, l.FloodJobs = int(float64(l.Jobs)*scale), int(float64(l.FloodJobs)*scale)
	if l.Rate > 0 {
		l.Cap = time.Duration(float64(l.Cap) * scale)
	}
	return l
}

// Unlimited returns the same load without a limit or an order.
func (l Load) Unlimited() Load {
	l.Limit, l.Ordered = 0, false
	return l
}

// Validate reports a load that cannot run.
func (l Load) Validate() error {
	switch {
	case min(l.Tenants, l.Workers, l.Handlers) < 1 || min(l.Work, l.Cap) <= 0:
		return errors.New("--tenants, --workers, --handlers, --work and --seconds must be above 0")
	case min(l.Limit, l.FloodJobs) < 0 || l.Rate < 0:
		return errors.New("--limit, --flood and --rate must not be negative")
	case !slices.Contains([]string{Even, Mixed, Zipf}, l.Spread):
		return fmt.Errorf("--spread must be %s, %s or %s", Even, Mixed, Zipf)
	case l.tenantJobs() < 1:
		return errors.New("the load has no jobs: raise --jobs or --rate")
	}
	return nil
}

// tenantJobs returns the number of jobs without those of the flood.
func (l Load) tenantJobs() int {
	if l.Rate > 0 {
		return int(l.Rate * l.Cap.Seconds())
	}
	return l.Jobs
}

// atOnce returns how many jobs of a tenant may run at once, or 0 for any number.
func (l Load) atOnce() int {
	if l.Ordered {
		return 1
	}
	return l.Limit
}
