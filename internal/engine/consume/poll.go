package consume

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// poll is the wait of a long poll.
type poll struct {
	s   *Service
	end time.Time
	// rest is how long the next sleep lasts at most, because other processes signal nothing.
	rest time.Duration
}

// newPoll makes a poll that ends after wait, or a little before the caller's own time is up, so that a call with a
// budget is answered and not cut off.
func (s *Service) newPoll(ctx context.Context, wait time.Duration) *poll {
	if deadline, ok := ctx.Deadline(); ok {
		wait = max(0, min(wait, time.Until(deadline)-answerTime))
	}
	return &poll{s, s.Clock().Add(wait), pollFirst}
}

// over reports whether the time is up or the server stops.
func (p *poll) over() bool {
	select {
	case <-p.s.Hub.Closed():
		return true
	default:
		return !p.s.Clock().Before(p.end)
	}
}

// sleep returns when it is time to look again: at a signal, when something is due at next (0 if nothing is known of),
// or after a rest that grows with each look, up to a share for each segment that a look reads.
func (p *poll) sleep(ctx context.Context, signal <-chan struct{}, next queue.Millis, segments int) {
	now := p.s.Clock()
	rest := min(p.rest, p.end.Sub(now))
	if until := next.Time().Sub(now); next != 0 && until > 0 { // messages that were due already wait for something else
		rest = min(rest, until)
	}
	p.rest = min(2*p.rest, time.Duration(max(1, segments))*pollShare, pollMax)
	if p.wait(ctx, signal, rest) {
		p.rest = pollFirst
	}
}

// wait returns at a signal, after rest, and when the server stops or ctx ends; it reports whether the signal came.
func (p *poll) wait(ctx context.Context, signal <-chan struct{}, rest time.Duration) bool {
	t := time.NewTimer(rest)
	defer t.Stop()
	select {
	case <-signal:
		return true
	case <-t.C:
	case <-p.s.Hub.Closed():
	case <-ctx.Done():
	}
	return false
}

// origin is when a long poll began, and the subscription that it found then.
type origin struct {
	began queue.Millis
	sub   *record.Subscription
}

// replacedBy reports whether sub is another subscription than the first one that it was given, created since the poll began. An
// older one does not count: then the first came from an outdated cache, or a link was switched. A seek changes the ID of a
// subscription, so the creation time identifies it.
func (o *origin) replacedBy(sub *record.Subscription) bool {
	if o.sub == nil {
		o.sub = sub
	}
	return (sub.Topic != o.sub.Topic || sub.Created != o.sub.Created) && sub.Created >= o.began
}
