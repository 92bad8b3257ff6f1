// Package loglimit limits the rate of log lines that clients can cause. It starts no goroutine or timer, so it also works in a
// Lambda function, which is frozen between requests.
//
// The number of omitted lines is therefore reported only when a caller asks for it. Each process has its own limits.
package loglimit

import (
	"sync"
	"sync/atomic"
	"time"
)

// Limiter allows one line for each key in a period, up to a maximum number of lines. It is safe for concurrent use.
type Limiter struct {
	period   time.Duration
	maxLines int
	clock    func() time.Time

	// omitted counts the lines that Allow has refused and TakeOmitted has not returned yet.
	omitted atomic.Int64

	mu sync.Mutex // guards the fields below
	// logged has the keys of the period that began at start.
	logged map[string]bool
	start  time.Time
	// firstOmitted is the time of the first line that omitted counts.
	firstOmitted time.Time
}

// New returns a limiter. maxLines also bounds its memory, which matters if clients choose the keys.
func New(period time.Duration, maxLines int, clock func() time.Time) *Limiter {
	return &Limiter{period: period, maxLines: maxLines, clock: clock}
}

// Allow reports whether to log a line with this key.
func (l *Limiter) Allow(key string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := l.clock()
	if l.logged == nil || l.hasElapsed(l.start, now) {
		l.start = now
		l.logged = make(map[string]bool)
	}
	if !l.logged[key] && len(l.logged) < l.maxLines {
		l.logged[key] = true
		return true
	}
	if l.omitted.Load() == 0 {
		l.firstOmitted = now
	}
	l.omitted.Add(1)
	return false
}

// TakeOmitted returns and resets the number of refused lines once the first of them is a period old, and otherwise returns
// 0. While there are none, it costs one atomic load.
func (l *Limiter) TakeOmitted() int64 {
	if l.omitted.Load() == 0 {
		return 0
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.hasElapsed(l.firstOmitted, l.clock()) {
		return 0
	}
	return l.omitted.Swap(0)
}

// hasElapsed also holds after the clock was set back, which would otherwise silence the log.
func (l *Limiter) hasElapsed(since, now time.Time) bool { return now.Sub(since).Abs() >= l.period }
