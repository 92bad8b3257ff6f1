package client

// This file implements "Poll schedule" of docs/internals/consumers.md, which gives the reason for each rule and constant.

import "time"

const (
	defaultWait    = 10 * time.Second
	meteredWait    = 2 * time.Second
	firstPollPause = 250 * time.Millisecond
)

// pollSchedule chooses the pause before the next claim, and how long that claim waits for a message.
type pollSchedule struct {
	explicitWait *time.Duration // nil if the application leaves the wait to the consumer
	// pause is the time between the latest response and the next claim.
	pause time.Duration

	connected      bool          // the latest claim succeeded
	announcedPause time.Duration // of the latest response, or 0
	quietPause     time.Duration // the latest pause since a response had messages, or 0
}

// isMetered reports whether the deployment has announced that waiting costs money.
func (s *pollSchedule) isMetered() bool { return s.announcedPause > 0 }

// wait returns how long the next claim waits for a message.
func (s *pollSchedule) wait() time.Duration {
	switch {
	case s.explicitWait != nil:
		return *s.explicitWait
	case !s.connected:
		return 0 // find out at once whether the server responds, and whether waiting costs money
	case !s.isMetered():
		return defaultWait
	case s.quietPause > 0:
		return 0
	default:
		return min(meteredWait, s.announcedPause)
	}
}

// recordResponse records a successful claim. more means that an empty response does not prove the subscription empty.
func (s *pollSchedule) recordResponse(messages int, more bool, announcedPause time.Duration) {
	s.connected = true
	s.announcedPause = announcedPause
	s.pause = 0
	if messages > 0 || !s.isMetered() || s.explicitWait != nil {
		s.quietPause = 0
	} else if !more {
		s.quietPause = min(max(firstPollPause, 2*s.quietPause), announcedPause)
		s.pause = s.quietPause
	}
}

// recordFailure records a failed claim. The client's RetryPolicy decides on the pause that follows.
func (s *pollSchedule) recordFailure() { s.connected = false }
