package tenants

import (
	"math/rand/v2"
	"slices"
)

// job is an entry of a schedule, whose index is its ID.
type job struct {
	ID     int `json:"id"`
	Tenant int `json:"tenant"`
	// Turn counts the earlier jobs of the tenant.
	Turn int `json:"turn"`
	// Due is the time of a steady submit, in seconds from the beginning of those submits.
	Due float64 `json:"due"`
}

// schedule returns the jobs of a load in the order of their submits, with those of the flood first. It depends only on the load.
func schedule(l Load) []job {
	random := rand.New(rand.NewPCG(l.Seed, 0)) // #nosec G404 -- the load must be repeatable
	owners := drawOwners(l, random)
	random.Shuffle(len(owners), func(a, b int) { owners[a], owners[b] = owners[b], owners[a] })
	owners = append(slices.Repeat([]int{l.Tenants}, l.FloodJobs), owners...)
	dues := make([]float64, len(owners))
	if l.Rate > 0 {
		// Equal intervals could fall into step with a system's polling.
		for id := l.FloodJobs; id < len(dues); id++ {
			dues[id] = random.Float64() * l.Cap.Seconds()
		}
		slices.Sort(dues)
	}
	jobs, turns := make([]job, len(owners)), make([]int, l.Tenants+1)
	for id, tenant := range owners {
		jobs[id] = job{ID: id, Tenant: tenant, Turn: turns[tenant], Due: dues[id]}
		turns[tenant]++
	}
	return jobs
}

// drawOwners returns the tenant of each job.
func drawOwners(l Load, random *rand.Rand) (owners []int) {
	total := l.tenantJobs()
	switch l.Spread {
	case Even:
		for i := range total {
			owners = append(owners, i%l.Tenants)
		}
	case Mixed:
		mean := max(total/l.Tenants, 1)
		reach := mean * 3 / 4
		for tenant := range min(l.Tenants, total) {
			owners = append(owners, slices.Repeat([]int{tenant}, mean-reach+random.IntN(2*reach+1))...)
		}
	case Zipf:
		// rand.Zipf does not allow the exponent 1.
		bounds, sum := make([]float64, l.Tenants), 0.0
		for tenant := range bounds {
			sum += 1 / float64(tenant+1)
			bounds[tenant] = sum
		}
		for range total {
			tenant, _ := slices.BinarySearch(bounds, random.Float64()*sum)
			owners = append(owners, tenant)
		}
	}
	return owners
}
