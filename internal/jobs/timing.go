package jobs

import "time"

// timing holds the intervals that depend on whether the stores are shared, and on whether reading them costs money.
type timing struct {
	// leaseTTL and renew are those of the leader's lease. A follower reads the lease at least every leasePoll.
	leaseTTL, renew, leasePoll time.Duration
	// scan is the interval between the leader's scans for schedules, delayed messages and triggers with a backlog.
	scan time.Duration
	// firstScale is when a new leader first runs Scale, which also finds abandoned redrives. idleScale is the interval
	// between runs while no topic is watched.
	firstScale, idleScale time.Duration
}

func timingFor(d *Deps) timing {
	switch {
	case d.Leases == nil:
		return timing{scan: SingleScanInterval, firstScale: ScaleBusyInterval, idleScale: ScaleIdleInterval}
	case d.FreeReads:
		// The work of a killed leader resumes within leasePoll + leaseTTL + one second.
		return timing{
			leaseTTL: 10 * time.Second, renew: 3 * time.Second, leasePoll: promoteInterval,
			scan: 5 * time.Second, firstScale: time.Second, idleScale: 5 * time.Second,
		}
	default:
		return timing{
			leaseTTL: LeaseTTL, renew: RenewInterval, leasePoll: LeaseTTL,
			scan: FleetScanInterval, firstScale: ScaleBusyInterval, idleScale: ScaleIdleInterval,
		}
	}
}

// scanIntervalPerTopic keeps the scans of quiet topics well below one percent of a core.
const scanIntervalPerTopic = 6 * time.Millisecond

// topicScanInterval returns the interval between two scans of all topics, given how long the last one took. With many
// topics a short interval is stretched, up to FleetScanInterval, and scans take at most a twentieth of the time below that.
func (t timing) topicScanInterval(topics int, took time.Duration) time.Duration {
	stretched := max(time.Duration(topics)*scanIntervalPerTopic, 20*took)
	return max(t.scan, min(stretched, FleetScanInterval))
}
