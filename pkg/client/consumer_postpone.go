package client

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// A postponement may be lengthened by a twentieth of its delay, up to a second, so that it can share a request.
const (
	postponeSlackDivisor = 20
	maxPostponeSlack     = time.Second
)

// PostponeError is a handler's result for a message that should be handled later. See Postpone.
type PostponeError struct {
	// After is how long the message stays hidden, 0 to queue.MaxReleaseDelay.
	After time.Duration
}

// Postpone returns a handler's result that has the message delivered again after d, without using up an attempt, even if
// it is the last one. In an ordered subscription, the later messages of its key wait too. A postponement is not a failure:
// OnResult receives it, but OnError does not. The delay is limited as for RetryAfter. To share a request with
// other postponed messages, it may be lengthened by up to 5%, and at most by a second.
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
	delay := max(postponementIn(err).After, 0)
	r.options.OnResult(d.message, err)
	r.release(d, postponeOptions(delay))
	r.releaseFollowers(s, "")
}

// coalescePostponements merges the postponements whose delays differ only slightly, as they do if handlers compute them from
// one due time. Merged messages get the longest of their delays, so that none returns early.
func coalescePostponements(released map[ReleaseOptions][]*delivery) {
	var postponements []ReleaseOptions
	for o := range released {
		if o == postponeOptions(o.Delay) {
			postponements = append(postponements, o)
		}
	}
	slices.SortFunc(postponements, func(a, b ReleaseOptions) int { return cmp.Compare(b.Delay, a.Delay) })
	var longest ReleaseOptions
	for i, o := range postponements {
		if i == 0 || longest.Delay-o.Delay > min(o.Delay/postponeSlackDivisor, maxPostponeSlack) {
			longest = o
			continue
		}
		released[longest] = append(released[longest], released[o]...)
		delete(released, o)
	}
}

func postponeOptions(delay time.Duration) ReleaseOptions {
	return ReleaseOptions{Delay: delay, HasDelay: true, Uncounted: true, Reason: queue.ReasonPostponed}
}
