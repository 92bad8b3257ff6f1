package client

import (
	"errors"
	"net/http"
	"time"
)

// The server checks a message's time to live when it sends the message. Consumers and readers check it again before a handler
// starts, because a message may wait long behind others. They go by the server's clock, as ours may be wrong.

// ErrExpired is what ConsumerOptions.OnError hears, in a *MessageError, of a message whose time to live ended while it waited
// for a handler. No handler gets the message.
var ErrExpired = errors.New("the message expired while it waited for a handler")

// expiryOfClaimed returns when a message that has just been received expires, by our clock and at the latest; zero for never.
func expiryOfClaimed(m *Received, visibility time.Duration) time.Time {
	if m.Expires.IsZero() || m.ClaimExpires.IsZero() {
		return time.Time{}
	}
	claimed := m.ClaimExpires.Add(-visibility)
	return time.Now().Add(m.Expires.Sub(claimed))
}

// skipExpired gives a message back if it has expired, and reports whether it did. It does not acknowledge the message: the
// server drops it with the next claim, and nothing is lost if the server sees it differently.
func (r *run) skipExpired(d *delivery) bool {
	if d.expires.IsZero() || time.Now().Before(d.expires) {
		return false
	}
	r.options.OnError(&MessageError{ID: d.message.ID, Err: ErrExpired})
	r.release(d, ReleaseOptions{HasDelay: true, Uncounted: true})
	r.leave(d, false)
	return true
}

// clockOffset estimates how far the server's clock is ahead of ours. The Date header has whole seconds, so our clock counts as
// right if it is within that second.
func clockOffset(resp *http.Response) time.Duration {
	date, err := http.ParseTime(resp.Header.Get("Date"))
	if err != nil {
		return 0
	}
	ahead := time.Until(date)
	return min(max(0, ahead), ahead+time.Second)
}

// hasExpired reports whether a message of the page has expired by now, as far as the server's clock is known.
func (r *Records) hasExpired(m *Received) bool {
	return !m.Expires.IsZero() && !time.Now().Add(r.clockOffset).Before(m.Expires)
}
