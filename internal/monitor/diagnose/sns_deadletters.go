package diagnose

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/move"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// promotionGrace is how long after its delay a dead letter may take to appear in its queue.
const promotionGrace = 2 * time.Minute

// queueContents says whether a redrive of an SNS subscriber's dead-letter queue would return anything to it.
type queueContents int

const (
	queueMayHaveDeadLetters queueContents = iota
	queueEmpty
	queueHasOnlyOtherMessages
)

// readDeadLetterQueue sets f.queued and f.DeadLetterName if an SNS subscriber has recent dead letters.
func (s *Service) readDeadLetterQueue(ctx context.Context, m *catalog.Map, f *Facts) error {
	q := f.DeadLetterQueue.Topic
	if q == nil || f.DeadLetterName != "" || f.TriggerDeadLetters.recent(f.Now) == 0 {
		return nil
	}
	f.DeadLetterName = q.Name
	if delay := q.Topic.Config.DefaultDelay; delay > 0 && f.Now.Sub(f.TriggerDeadLetters.At) < delay+promotionGrace {
		return nil
	}
	st, err := s.Backlog.StatusOf(ctx, q, q.Subscriptions[record.SQSSubscription], backlog.StatusReads)
	if err != nil {
		return err
	}
	if st.Ready+st.InFlight+st.Delayed == 0 {
		f.queued = queueEmpty
		return nil
	}
	letters, partial, err := s.Backlog.RecentDeadLetters(ctx, m, f.Subscription, q, f.Subscription.Created-1)
	if err == nil && !partial && !slices.ContainsFunc(letters, func(l backlog.DeadLetter) bool { return !l.Finished }) {
		f.queued = queueHasOnlyOtherMessages
	}
	return err
}

func (d diagnosis) deadLettersOfTrigger() *wire.Problem {
	moved := d.TriggerDeadLetters.recent(d.Now)
	if moved == 0 {
		return nil
	}
	dead, q := d.Trigger.Health.DeadLetters, d.DeadLetterQueue.Topic
	visible := q != nil && d.scope.Covers(q.Name) && d.DeadLetterName == q.Name
	action := "Fix the endpoint. Then redrive the dead letters, which returns them to this subscriber alone."
	switch {
	case !visible:
	case d.queued == queueEmpty:
		action = "The dead-letter queue is empty now, so nothing is left to redrive."
	case d.queued == queueHasOnlyOtherMessages:
		action = "No message in the dead-letter queue has this subscriber as its source now, so nothing is left to redrive. " +
			"Dead letters from older versions have no source: move them with redrive --to, or receive them with an SQS client."
	}
	p := d.withDismissal(&wire.Problem{
		Code: wire.ProblemDeadLetters, Severity: wire.SeverityWarning, Messages: moved, Action: action,
		Cause: fmt.Sprintf("The subscription has moved %s to the queue of its RedrivePolicy, most recently %s ago. The last reason: %s.",
			count(moved, "undeliverable message"), FormatDuration(d.Now.Sub(dead.Last)), record.NoTopics.RedactText(dead.Reason)),
	})
	if visible && d.queued == queueMayHaveDeadLetters {
		// An endpoint has the same subscription name in every topic. The topic is selected by its ID, because the name in a
		// dead letter differs from the caller's after a rename or through a link.
		p.Command = commandLine("redrive", []string{q.Name}, "--subscription", record.SQSSubscription,
			"--source-subscription", d.Subscription.Name, "--filter", move.HeaderSNSTopic+"="+string(d.Subscription.Topic))
	}
	return p
}
