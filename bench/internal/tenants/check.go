package tenants

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
)

// checkJournal verifies the executions against the load's rules, and returns the number of jobs that have not ended.
// It sorts the journal by start.
func checkJournal(l Load, jobs []job, journal []execution) (left int, err error) {
	if len(journal) == 0 {
		return 0, errors.New("no job has started")
	}
	slices.SortFunc(journal, func(a, b execution) int { return cmp.Compare(a.Start, b.Start) })
	ended := make([]bool, len(jobs))
	// For each tenant, the ends of its running jobs, and the turn after that of its latest job.
	ends, nextTurn := make([][]float64, l.Tenants+1), make([]int, l.Tenants+1)
	for _, e := range journal {
		if e.ID < 0 || e.ID >= len(jobs) {
			return 0, fmt.Errorf("job %d ran, but was not submitted", e.ID)
		}
		ended[e.ID] = ended[e.ID] || !e.Running
		j := jobs[e.ID]
		if limit := l.atOnce(); limit > 0 {
			ends[j.Tenant] = append(slices.DeleteFunc(ends[j.Tenant], func(end float64) bool { return end <= e.Start }), e.End)
			if len(ends[j.Tenant]) > limit {
				return 0, fmt.Errorf("tenant %d exceeded its limit of %d when job %d started", j.Tenant, limit, e.ID)
			}
		}
		// A job may run again, but only before its successor.
		if next := nextTurn[j.Tenant]; l.Ordered && j.Turn != next && j.Turn != next-1 {
			return 0, fmt.Errorf("job %d of tenant %d ran out of order", e.ID, j.Tenant)
		}
		nextTurn[j.Tenant] = j.Turn + 1
	}
	for id, ok := range ended {
		if ok {
			continue
		}
		if l.FloodJobs > 0 && id >= l.FloodJobs {
			return 0, fmt.Errorf("job %d of a quiet tenant has not run beside the flood", id)
		}
		left++
	}
	return left, nil
}
