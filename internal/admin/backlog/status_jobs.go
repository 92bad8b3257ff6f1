package backlog

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// ReadJobCounts returns the sum of the counters of a subscription's round. Only the first call reads them, so the diagnosis and the
// totals of one status share that read.
func (st *Status) ReadJobCounts(ctx context.Context, store meta.Store, sub *record.Subscription) (sum record.JobCounts, _ error) {
	if st.JobCounts != nil {
		return *st.JobCounts, nil
	}
	counters, err := record.FetchJobCounters(ctx, store, sub.Round.ID)
	if err != nil {
		return sum, err
	}
	for _, c := range counters {
		sum = sum.Plus(c.JobCounts)
	}
	st.JobCounts = &sum
	return sum, nil
}
