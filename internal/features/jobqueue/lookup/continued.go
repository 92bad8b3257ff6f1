package lookup

import (
	"context"

	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// findContinued advances q.job to the message that continues the job in a backfill's retry, and reports whether there is one. No
// record leads there, so it searches the headers of the retry's jobs, which are all kept. Only an ID of another topic costs that.
func (q *query) findContinued(ctx context.Context) (found bool, _ error) {
	if q.forwarded || !q.topic.Topic.ContinuesJobs() {
		return false, nil
	}
	search := &logread.Search{Header: queue.HeaderJobID + ":" + q.id, Budget: wire.MaxSearchBudget}
	req := logread.PeekRequest{Topic: q.req.Topic, Limit: 1, Search: search, BodyBytes: new(0)}
	for {
		page, err := q.LogRead.Peek(ctx, req)
		if len(page.Deliveries) > 0 {
			q.job, q.forwarded = queue.MessageID{Segment: page.Deliveries[0].Segment, Offset: page.Deliveries[0].Offset}, true
		}
		req.Cursor = page.Next
		if q.forwarded || page.Next == "" || err != nil {
			return q.forwarded, err
		}
	}
}
