package host

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/emf"
	"github.com/spillway-mq/spillway/internal/jobs/messageage"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// judgeInterval is how long a subscription must have had unfinished messages to be diagnosed, and the time between two
	// diagnoses that find no error. Short backlogs and idle stacks therefore cost no reads.
	judgeInterval = 3 * time.Minute
	// maxJudged bounds the diagnoses of one run.
	maxJudged = 50
)

// judgements has the last result for each subscription with unfinished messages.
type judgements struct {
	mu   sync.Mutex
	last map[messageage.Subscription]judgement
}

type judgement struct {
	// due is when the subscription is diagnosed next.
	due queue.Millis
	// errorCode is the code of its first error, if it has one.
	errorCode string
}

// judgeSubscriptions reports the subscriptions that have an error, as their status would show it.
func (h *Host) judgeSubscriptions(ctx context.Context, unsettled map[messageage.Subscription]bool) (err error) {
	h.judged.mu.Lock()
	defer h.judged.mu.Unlock()
	now := h.clock.Millis()
	current := make(map[messageage.Subscription]judgement, len(unsettled))
	for sub := range unsettled {
		current[sub] = cmp.Or(h.judged.last[sub], judgement{due: now.Add(judgeInterval)})
	}
	h.judged.last = current
	byDue := func(a, b messageage.Subscription) int { return cmp.Compare(current[a].due, current[b].due) }
	var errorCount int
	var example string
	for i, sub := range slices.SortedFunc(maps.Keys(current), byDue) {
		j := current[sub]
		if i < maxJudged && j.due <= now && ctx.Err() == nil {
			j.due = now.Add(judgeInterval)
			switch code, failure := h.firstError(ctx, sub); {
			case failure == nil:
				j.errorCode = code
			case ctx.Err() == nil: // the last result stands
				err = cmp.Or(err, fmt.Errorf("diagnose %s/%s: %w", sub.Topic, sub.Name, failure))
			}
			if j.errorCode != "" {
				j.due = now
			}
			current[sub] = j
		}
		if j.errorCode != "" {
			errorCount++
			example = max(example, fmt.Sprintf("subscription %s/%s has the error %s", sub.Topic, sub.Name, j.errorCode))
		}
	}
	if errorCount > 0 {
		h.Logger.WarnContext(ctx, "subscriptions have errors; run spillway status", "count", errorCount, "example", example)
		h.metrics.run(emf.Run{Part: true, What: emf.SubscriptionErrors, Done: errorCount})
		h.metrics.problem(example)
	}
	return err
}

// firstError returns the code of a subscription's first error, or "" if it has none or was deleted.
func (h *Host) firstError(ctx context.Context, name messageage.Subscription) (string, error) {
	m, sub, err := h.System.Topics.OpenSubscription(ctx, name.Topic, name.Name)
	if err != nil {
		return "", unlessNotFound(err)
	}
	report, err := h.System.Diagnose.Subscription(ctx, m, sub, name.Topic)
	if err != nil || len(report.Problems) == 0 || report.Problems[0].Severity != wire.SeverityError {
		return "", unlessNotFound(err)
	}
	return report.Problems[0].Code, nil
}

func unlessNotFound(err error) error {
	if queue.Is(err, queue.KindNotFound) {
		return nil
	}
	return err
}
