package host

import (
	"context"
	"fmt"

	"github.com/spillway-mq/spillway/internal/aws/emf"
	"github.com/spillway-mq/spillway/internal/jobs/idle"
)

// judgeSubscriptions reports the subscriptions that have an error, as their status would show it. It needs found.Ages.
func (h *Host) judgeSubscriptions(ctx context.Context, found *idle.Findings) (err error) {
	found.Judged, err = h.System.Judge.Run(ctx, found.Ages.States, found.Marker)
	var example string
	for sub, code := range found.Judged.Errors {
		example = max(example, fmt.Sprintf("subscription %s/%s has the error %s", sub.Topic, sub.Name, code))
	}
	if count := len(found.Judged.Errors); count > 0 {
		h.Logger.WarnContext(ctx, "subscriptions have errors; run spillway status", "count", count, "example", example)
		h.metrics.run(emf.Run{Part: true, What: emf.SubscriptionErrors, Done: count})
		h.metrics.problem(example)
	}
	return err
}
