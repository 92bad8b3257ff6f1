package client

import (
	"errors"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// PostponeError is a handler's result for a message that should be handled later. See Postpone.
type PostponeError struct {
	// After is how long the message stays hidden, 0 to queue.MaxVisibilityTimeout.
	After time.Duration
}

// Postpone returns a handler's result that has the message delivered again after d, without using up an attempt, even if
// it is the last one. In an ordered subscription, the later messages of its key wait too. A postponement is not a failure:
// OnResult receives it, but OnError does not. The delay is limited as for RetryAfter.
func Postpone(d time.Duration) error { return &PostponeError{After: d} }

// Error implements error.
func (e *PostponeError) Error() string { return fmt.Sprintf("postponed by %v", e.After) }

// IsPostponed reports whether a handler's result postpones its message, so that a Middleware or OnResult can tell it from a
// failure. Stop, DeadLetter and RetryAfter take precedence if err has one of them too.
func IsPostponed(err error) bool { return postponementIn(err) != nil }

func postponementIn(err error) *PostponeError {
	postponed, ok := errors.AsType[*PostponeError](err)
	if !ok || hasType[*StopError](err) || hasType[*DeadLetterError](err) || hasType[*RetryError](err) || errors.Is(err, ErrClaimLost) {
		return nil
	}
	return postponed
}

// postpone releases a message whose handler has postponed it with err, and the messages of its key that wait in the slot.
func (r *consumerRun) postpone(s *slot, d *delivery, err error) {
	delay := r.limitDelay(max(postponementIn(err).After, 0))
	r.options.OnResult(d.message, err)
	r.release(d, ReleaseOptions{Delay: delay, HasDelay: true, Uncounted: true, Reason: queue.ReasonPostponed})
	r.releaseFollowers(s, "")
}
