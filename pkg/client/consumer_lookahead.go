package client

import (
	"iter"
	"time"
)

const (
	// maxHorizon is how much work a consumer claims ahead of its handlers, unless the visibility timeout is short.
	maxHorizon = 500 * time.Millisecond
	// lookaheadPerSample limits the lookahead while the estimate is based on few handlers.
	lookaheadPerSample = 10
	// estimateLifetime is how long an estimate stays valid after the last handler has finished.
	estimateLifetime = time.Minute
)

// lookahead estimates how many messages the handlers can start within the horizon, in addition to one for each free
// slot. It is not safe for concurrent use.
type lookahead struct {
	slots   int
	horizon time.Duration
	// deliveryInterval is that of the last response. Messages that are given back have used up a rate limit, so the lookahead
	// is at most what the limit allows within the horizon.
	deliveryInterval time.Duration

	duration time.Duration // estimated duration of a handler
	samples  int64         // number of handlers that the estimate is based on
	updated  time.Time     // when the last handler finished
}

func newLookahead(slots int, visibility time.Duration) lookahead {
	return lookahead{slots: slots, horizon: min(maxHorizon, visibility/8)}
}

// observe records the duration of a handler. The estimate rises at once. It falls by a quarter of the difference, so a
// single stall is forgotten after a few dozen fast handlers.
func (l *lookahead) observe(now time.Time, took time.Duration) {
	if !l.valid(now) {
		l.reset()
	}
	l.duration = max(took, l.duration-(l.duration-took)/4, time.Nanosecond)
	l.samples++
	l.updated = now
}

// reset discards the measurements.
func (l *lookahead) reset() { l.duration, l.samples = 0, 0 }

func (l *lookahead) valid(now time.Time) bool {
	return l.samples > 0 && now.Sub(l.updated) < estimateLifetime
}

// messages returns the lookahead, at most limit. running yields the start time of each running handler. A handler that
// exceeds the estimate reduces only the share of its own slot, so that one slow key does not slow down the others.
func (l *lookahead) messages(now time.Time, running iter.Seq[time.Time], limit int) int {
	if !l.valid(now) {
		return 0
	}
	if l.deliveryInterval > 0 {
		limit = min(limit, int(l.horizon/l.deliveryInterval))
	}
	onTime, starts := l.slots, 0.0
	for started := range running {
		age := now.Sub(started)
		if age <= l.duration {
			continue
		}
		onTime--
		if age <= max(2*l.duration, l.horizon) { // otherwise nothing suggests that the handler will end soon
			starts += float64(l.horizon) / float64(age)
		}
	}
	starts += float64(onTime) * float64(l.horizon) / float64(l.duration)
	return int(min(starts, float64(l.samples*lookaheadPerSample), float64(limit)))
}
