package outbox

import "time"

const (
	minPollInterval = 20 * time.Millisecond
	// maxPollInterval limits both the statements of an idle drain and the delay of the first row after a pause.
	maxPollInterval = 500 * time.Millisecond
	// idleDivisor makes the interval a fraction of the time for which the outbox has been idle.
	idleDivisor = 4
)

// pacer slows the polls down while the application enqueues nothing.
type pacer struct {
	activeAt time.Time
	lastID   int64
}

// observeID counts a new ID as activity, so that the drain polls quickly again by the time a large transaction commits.
func (p *pacer) observeID(lastID int64, now time.Time) {
	if lastID != p.lastID {
		p.lastID, p.activeAt = lastID, now
	}
}

func (p *pacer) interval(now time.Time) time.Duration {
	return min(max(now.Sub(p.activeAt)/idleDivisor, minPollInterval), maxPollInterval)
}
