package cost

import (
	"context"
	"errors"
	"fmt"

	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// replay reads all retained messages once as a log, in the largest pages and with empty caches.
func (v *simulation) replay(ctx context.Context, u *Usage) error {
	f := v.function()
	for _, seg := range v.topic.Segments {
		req := logread.RecordsRequest{Topic: topicName, Segment: seg.ID, Limit: queue.MaxPageSize}
		for {
			page, err := f.LogRead.Records(ctx, req)
			if err != nil {
				return fmt.Errorf("replay: %w", err)
			}
			n := f.countDeliveries(page.Deliveries)
			if n == 0 {
				break
			}
			bodyBytes := v.Size
			if page.Deliveries[0].Presigned != nil {
				bodyBytes = presignedBytes
			}
			f.countCall(callOverhead, callOverhead+n*(bodyBytes+perMessage))
			u.ReplayedMessages += int64(n)
			req.Offset = page.Next
		}
	}
	if u.ReplayedMessages == 0 {
		return errors.New("replay: the topic has no messages")
	}
	u.Replay = f.used()
	return nil
}

// replayShare returns the factor that scales Usage.Replay to the workload's replays of all messages of the run.
func (u *Usage) replayShare(w Workload) float64 {
	if w.Replays == 0 {
		return 0
	}
	return float64(w.Replays) * float64(u.Messages) / float64(u.ReplayedMessages)
}
