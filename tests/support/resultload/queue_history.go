package resultload

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
)

// This file checks the responses about one job against each other. A response is true if it was so at some point during its request.

// verifyCancels checks what each cancel has said of itself.
func (j *queueJob) verifyCancels() error {
	for _, o := range j.observations {
		switch c := o.cancel; {
		case c == nil:
		case c.Cancelled != (c.State == client.JobCancelled) || c.State == client.JobPending || c.Running && !c.Cancelled:
			return fmt.Errorf("%w: %s", ErrCancel, o)
		case c.Cancelled && !c.Running && slices.ContainsFunc(j.runs, func(r *run) bool { return r.holds(o.began) && r.holds(o.ended) }):
			return fmt.Errorf("%w: a handler was running throughout %s", ErrCancel, o)
		}
	}
	return nil
}

// verifyNoLateStart checks that no claim has delivered the job after its cancel, or after a cancel that has found no worker holding it.
func (j *queueJob) verifyNoLateStart() error {
	for _, o := range j.observations {
		for _, r := range j.runs {
			foundIdle := o.cancel != nil && !o.cancel.Running && o.ended.before(r.claim.ended) && r.holds(r.claim.ended)
			if o.state == client.JobCancelled && (o.precedes(r.claim) || foundIdle) {
				return fmt.Errorf("%w: %s follows %s", ErrStarted, r, o)
			}
		}
	}
	return nil
}

// verifyStates checks that the job was pending until something ended it, and has then stayed in its final state. Only a retry leaves a state.
func (j *queueJob) verifyStates(final string) error {
	all := slices.Clone(j.observations)
	for _, r := range j.runs {
		all = append(all, observation{span: r.claim, source: "claim", state: client.JobPending})
	}
	for _, o := range all {
		if o.state == client.JobPending {
			continue
		}
		switch {
		case o.state != final && !j.mayLeave(o, instant{}):
			return fmt.Errorf("%w: it has ended as %s, despite %s", ErrLookup, final, o)
		case !j.hasCause(o):
			return fmt.Errorf("%w: nothing had caused %s", ErrLookup, o)
		}
		for _, later := range all {
			if o.precedes(later.span) && later.state != o.state && !j.mayLeave(o, later.ended) {
				return fmt.Errorf("%w: %s follows %s", ErrLookup, later, o)
			}
		}
	}
	return nil
}

// mayLeave reports whether a retry can have ended an observed state by an instant. One whose outcome is unknown can take effect late.
func (j *queueJob) mayLeave(o observation, by instant) bool {
	return o.state == client.JobDeadLettered && slices.ContainsFunc(j.retries, func(r retryCall) bool {
		return r.began.before(by) && (!r.certain || !r.precedes(o.span))
	})
}

// hasCause reports whether the request that leads to an observed end had been sent. A dead letter needs none, because claims can be lost.
// Nothing in this load removes a job.
func (j *queueJob) hasCause(o observation) bool {
	switch o.state {
	case client.JobCancelled:
		return j.cancelBegan.before(o.ended)
	case client.JobSucceeded:
		return slices.ContainsFunc(j.runs, func(r *run) bool { return r.acked.before(o.ended) })
	}
	return o.state == client.JobDeadLettered
}

// verifyStatuses checks what the statuses say besides the state.
func (j *queueJob) verifyStatuses() error {
	due := j.offeredAt.Add(j.delay).Truncate(time.Millisecond)
	for _, o := range j.observations {
		s := o.status
		if s == nil {
			continue
		}
		i := slices.IndexFunc(j.runs, func(r *run) bool { return r.holds(o.began) && r.holds(o.ended) })
		var want string
		switch pending := s.State == client.JobPending; {
		case string(s.Key) != j.key:
			want = "the key " + j.key
		case s.Detail != "" || pending != (s.Phase != ""):
			want = "no detail, and a phase only while it is pending"
		case !hasTimesInOrder(s):
			want = fmt.Sprintf("times that are in order and fit the state, not %v, %v and %v", s.Submitted, s.Started, s.Ended)
		case i >= 0 && s.State != client.JobCancelled && !j.runs[i].isShownBy(s):
			want = j.runs[i].String()
		case pending && o.ended.time.Before(due) && s.Phase != client.PhaseDelayed:
			want = "delayed"
		case s.Phase == client.PhaseDelayed && (j.delay == 0 || len(j.runs) > 0 && j.runs[0].claim.precedes(o.span)):
			want = "no delay"
		case s.Phase == client.PhaseRetrying && s.Attempts == 0:
			want = "an attempt"
		default:
			continue
		}
		return fmt.Errorf("%w: want %s in %s", ErrLookup, want, o)
	}
	return nil
}

func (r *run) isShownBy(s *client.JobStatus) bool {
	return s.Phase == client.PhaseRunning && s.Attempts == r.attempt && s.MessageID == r.messageID
}

// hasTimesInOrder reports whether a status has the time of its submit, and none of a start or an end before that.
func hasTimesInOrder(s *client.JobStatus) bool {
	follows := func(at time.Time) bool { return at.IsZero() || !at.Before(s.Submitted) }
	hasEnded := s.State != client.JobPending
	return !s.Submitted.IsZero() && follows(s.Started) && follows(s.Ended) && hasEnded != s.Ended.IsZero() && (!hasEnded || s.Started.IsZero())
}

// verifyProgress checks the progress in each delivery and status.
func (j *queueJob) verifyProgress() error {
	for _, r := range j.runs {
		if !j.wasLastProgress(r.checkpoint, r.messageID, r.claim) {
			return fmt.Errorf("%w: %s", ErrProgress, r)
		}
	}
	for _, o := range j.observations {
		if o.status != nil && !j.wasLastProgress(string(o.status.Progress), o.status.MessageID, o.span) {
			return fmt.Errorf("%w: %s", ErrProgress, o)
		}
	}
	return nil
}

// wasLastProgress reports whether a value had been reported by the end of a request, and not replaced before its beginning. It is empty for none.
func (j *queueJob) wasLastProgress(value, messageID string, read span) bool {
	var got progressReport
	if value != "" {
		i, err := strconv.Atoi(value)
		if err != nil || i < 0 || i >= len(j.reports) || !j.reports[i].began.before(read.ended) {
			return false
		}
		got = j.reports[i]
	}
	return !slices.ContainsFunc(j.reports, func(r progressReport) bool {
		return r.stored && r.messageID == messageID && r.precedes(read) && (value == "" || got.precedes(r.span))
	})
}

// history describes all that is known of the job.
func (j *queueJob) history() string {
	var b strings.Builder
	fmt.Fprintf(&b, "  %s, plan %+v, first cancel %s\n", j.sentID, j.queuePlan, j.cancelBegan)
	for _, r := range j.runs {
		fmt.Fprintf(&b, "  %s\n", r)
	}
	for i, r := range j.reports {
		fmt.Fprintf(&b, "  progress %d %s, stored %t\n", i, r.span, r.stored)
	}
	for _, r := range j.retries {
		fmt.Fprintf(&b, "  retry %s, certain %t\n", r.span, r.certain)
	}
	for _, o := range j.observations {
		fmt.Fprintf(&b, "  %s\n", o)
	}
	return b.String()
}

const timeLayout = "04:05.000"

func (a instant) String() string {
	if a.order == 0 {
		return "never"
	}
	return fmt.Sprintf("%s#%d", a.time.Format(timeLayout), a.order)
}

func (a span) String() string { return fmt.Sprintf("[%s, %s]", a.began, a.ended) }

func (r *run) String() string {
	return fmt.Sprintf("attempt %d of %s, claimed %s with the progress %q until %s, stopped %s, acked %s",
		r.attempt, r.messageID, r.claim, r.checkpoint, r.expires.Format(timeLayout), r.stopped, r.acked)
}

func (o observation) String() string {
	text := fmt.Sprintf("%s %s: %s", o.source, o.span, o.state)
	if s := o.status; s != nil {
		text += fmt.Sprintf(" %s (%s, key %q, %d attempts, progress %q, reason %q, detail %q)",
			s.Phase, s.MessageID, s.Key, s.Attempts, s.Progress, s.Reason, s.Detail)
	}
	if o.cancel != nil {
		text += fmt.Sprintf(" %+v", *o.cancel)
	}
	return text
}
