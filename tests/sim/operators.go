package sim

import (
	"context"
	"fmt"
	"strings"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Operators is the value of Options.Often that lists, releases, retries, skips and dead-letters pending messages while
// consumers work on them. In the redrive workload it adds redrives by ID. The checks are in operators_model.go.
const Operators = "operators"

func operatorActions() []action {
	return []action{
		{"change-pending", 60, false, (*workload).changePending},
		{"list-pending", 4, false, (*workload).listPending},
	}
}

// busySub returns a random subscription, and prefers those from which consumers have claimed messages.
func (l *workload) busySub() *subSpec {
	if len(l.claimed) > 0 && l.w.rng.IntN(4) > 0 {
		return pick(l, l.claimed).sub
	}
	return pick(l, pick(l, l.topics).subs)
}

// storedSub returns the subscription that currently has the name, or nil.
func (l *workload) storedSub(s *subSpec) *record.Subscription {
	for _, sub := range l.subs(s.topic.name) {
		if sub.Name == s.name {
			return sub
		}
	}
	return nil
}

// drawPendingChange draws a valid request for a subscription.
func (l *workload) drawPendingChange(s *subSpec, pending []pendingMessage) backlog.PendingChange {
	rng := l.w.rng
	choices := []backlog.PendingAction{backlog.ActionRelease, backlog.ActionRetry, backlog.ActionRetry, backlog.ActionSkip}
	if s.config.DeadLetterTopic != "" {
		choices = append(choices, backlog.ActionDeadLetter, backlog.ActionDeadLetter)
	}
	req := backlog.PendingChange{Topic: s.topic.name, Subscription: s.name, Action: pick(l, choices), DryRun: rng.IntN(10) == 0}
	if finishes(req.Action) {
		req.State = pick(l, []backlog.PendingState{"", "", backlog.PendingInFlight, backlog.PendingWaiting})
	}
	if rng.IntN(2) == 0 {
		req.IDs = l.drawMessageIDs(s.topic, pending)
	}
	req.All = len(req.IDs) == 0
	return req
}

// drawMessageIDs draws IDs, with duplicates. Most are pending. The others may be finished, not yet delivered, or just past
// the end of their segment.
func (l *workload) drawMessageIDs(t *topicSpec, pending []pendingMessage) (ids []queue.MessageID) {
	rng := l.w.rng
	for range 1 + rng.IntN(6) {
		if len(pending) > 0 && rng.IntN(4) > 0 {
			ids = append(ids, pick(l, pending).id)
		} else if log := l.segmentOf(t); log != nil {
			ids = append(ids, queue.MessageID{Segment: log.id, Offset: queue.Offset(rng.IntN(len(log.msgs) + 1))})
		}
	}
	return ids
}

// changePending starts an operator's action. Like the command line, it follows the cursor to the last page. If nothing is
// pending, it usually starts a claim instead, so that the next action has something to change.
func (l *workload) changePending() bool {
	s := l.busySub()
	sub := l.storedSub(s)
	if sub == nil {
		return false
	}
	pending := l.w.model.pendingMessages(sub)
	if len(pending) == 0 && l.w.rng.IntN(4) > 0 {
		return l.beginClaim(s, consume.ClaimRequest{Topic: s.topic.name, Subscription: s.name, MaxMessages: 10})
	}
	req := l.drawPendingChange(s, pending)
	var total backlog.PendingChanged
	what := fmt.Sprintf("change-pending %s/%s: %s, state %q, all %v, IDs %v, dry run %v",
		s.topic.name, s.name, req.Action, req.State, req.All, req.IDs, req.DryRun)
	call := &operatorCall{req: req, sub: sub, pending: pending, changed: make(map[queue.MessageID]bool)}
	l.beginOperatorCall(call, what, func(ctx context.Context, c *backlog.Service) error {
		for page := req; ; {
			res, err := c.ChangePending(ctx, page)
			total.Changed += res.Changed
			total.Unchanged = res.Unchanged
			if err != nil || res.Next == "" {
				return err
			}
			page.Cursor = res.Next
		}
	}, func(o *op) {
		o.summary = fmt.Sprintf("%d changed, %d unchanged", total.Changed, len(total.Unchanged))
		// After a seek or a deletion it is unknown which subscription the call has used.
		if now := l.storedSub(s); now != nil && now.ID == sub.ID {
			l.w.model.checkOperatorResponse(o, call, &total)
		}
	})
	return true
}

// listPending lists pending messages in small pages. The model treats the call as a dry run, which must change nothing.
func (l *workload) listPending() bool {
	s := l.busySub()
	q := backlog.PendingQuery{
		Topic: s.topic.name, Subscription: s.name, Limit: 5 + l.w.rng.IntN(20),
		State: pick(l, []backlog.PendingState{"", backlog.PendingInFlight, backlog.PendingWaiting}),
	}
	var listed []backlog.PendingMessage
	what := fmt.Sprintf("list-pending %s/%s: state %q", s.topic.name, s.name, q.State)
	call := &operatorCall{req: backlog.PendingChange{DryRun: true}}
	l.beginOperatorCall(call, what, func(ctx context.Context, c *backlog.Service) error {
		for {
			page, err := c.ListPending(ctx, q)
			listed = append(listed, page.Messages...)
			if err != nil || page.Next == "" {
				return err
			}
			q.Cursor = page.Next
		}
	}, func(o *op) {
		o.summary = fmt.Sprintf("%d messages", len(listed))
		for i := range listed {
			l.w.model.checkListed(o, q.State, &listed[i])
		}
	})
	return true
}

// beginOperatorCall starts an op whose writes the model checks against call. It calls succeeded if the op succeeds.
func (l *workload) beginOperatorCall(call *operatorCall, what string, do func(context.Context, *backlog.Service) error, succeeded func(*op)) {
	l.call(what, func(ctx context.Context, sys *system.System) error { return do(ctx, sys.Backlog) }, func(o *op) {
		if o.ok() {
			succeeded(o)
		}
	})
	o := l.w.ops[len(l.w.ops)-1]
	call.began = o.inst.now()
	l.w.model.operatorCalls[o.label] = call
}

// isOperatorWrite reports whether r is an operator's update of a cursor.
func (w *world) isOperatorWrite(r *request) bool {
	return r.write && strings.HasPrefix(r.key, "c/") && w.model.operatorCalls[r.label] != nil
}

func (w *world) countOperatorWrite(r *request, event string) {
	if w.isOperatorWrite(r) {
		w.count("operator writes " + event)
	}
}
