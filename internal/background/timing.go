package background

import "time"

// timing holds the intervals that depend on whether the stores are shared, and on whether reading them costs money.
type timing struct {
	// leaseTTL and renew are those of the leader's lease. A follower reads the lease at least every leasePoll.
	leaseTTL, renew, leasePoll time.Duration
	// maintenance is the interval between two runs of the maintenance.
	maintenance time.Duration
	// scan is the interval between two scans of all topics while the activity index is not complete.
	scan time.Duration
}

func timingFor(d *Deps) timing {
	switch {
	case d.Leases == nil: // the timers and the triggers see every write
		return timing{maintenance: FleetInterval, scan: 10 * time.Minute}
	case !d.PaidCalls:
		// The work of a killed leader resumes within leasePoll + leaseTTL + one second.
		return timing{leaseTTL: 10 * time.Second, renew: 3 * time.Second, leasePoll: promoteInterval, maintenance: 5 * time.Second}
	default:
		return timing{leaseTTL: LeaseTTL, renew: RenewInterval, leasePoll: LeaseTTL, maintenance: FleetInterval, scan: FleetInterval}
	}
}
