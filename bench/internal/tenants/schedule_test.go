package tenants

import (
	"slices"
	"testing"
	"time"
)

func jobsOfTenants(l Load) []int {
	counts := make([]int, l.Tenants)
	for _, j := range schedule(l) {
		counts[j.Tenant]++
	}
	return counts
}

func TestSpreads(t *testing.T) {
	l := Load{Tenants: 500, Jobs: 10_000, Spread: Even}
	if counts := jobsOfTenants(l); slices.Min(counts) != 20 || slices.Max(counts) != 20 {
		t.Errorf("an even spread gives %d to %d jobs, want 20", slices.Min(counts), slices.Max(counts))
	}
	l.Spread = Mixed
	if counts := jobsOfTenants(l); slices.Min(counts) != 5 || slices.Max(counts) != 35 {
		t.Errorf("a mixed spread gives %d to %d jobs, want 5 to 35", slices.Min(counts), slices.Max(counts))
	}
	l.Spread = Zipf
	if counts := jobsOfTenants(l); counts[0] < 7*counts[9] || counts[0] > 13*counts[9] {
		t.Errorf("the first and tenth tenants have %d and %d jobs, want a ratio of about 10", counts[0], counts[9])
	}
}

func TestScheduleFollowsItsSeed(t *testing.T) {
	l := Load{Tenants: 10, Spread: Even, Rate: 50, FloodJobs: 7, Cap: 2 * time.Second}
	jobs := schedule(l)
	if len(jobs) != 107 || jobs[6] != (job{ID: 6, Tenant: 10, Turn: 6}) || jobs[7].Due <= 0 || jobs[106].Due >= 2 {
		t.Fatalf("the schedule is %v, want a flood of 7 jobs and then 100 within two seconds", jobs)
	}
	other := l
	other.Seed++
	if !slices.Equal(jobs, schedule(l)) || slices.Equal(jobs, schedule(other)) {
		t.Error("the schedule does not depend on its seed alone")
	}
}
