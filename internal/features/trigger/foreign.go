package trigger

import (
	"context"
	"maps"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// foreignClaims tracks the claims of dispatchers that have handed over, have died or work without the lease. Their calls
// count towards the concurrency, so the lease holder starts no call until it has counted them. After its own first claim
// their number can only decrease.
type foreignClaims struct {
	clock queue.Clock
	view  *triggerView
	lease *lease

	// live holds the number of messages in each claim, as of countedAt in the lease term countedIn.
	live      map[queue.ClaimID]int
	countedAt queue.Millis
	countedIn int
	// firstCountedAt is the time of the first count in that term.
	firstCountedAt queue.Millis
}

// counted reports whether the claims have been counted since the lease was taken.
func (f *foreignClaims) counted() bool { return f.live != nil && f.countedIn == f.lease.term }

func (f *foreignClaims) recountDue(now queue.Millis) bool {
	return f.counted() && len(f.live) > 0 && elapsed(f.countedAt, maxPollInterval, now)
}

// count reads the live claims other than those of own, and reports whether there are fewer than before.
func (f *foreignClaims) count(ctx context.Context, own *jobList) (fewer bool, _ error) {
	live, err := f.view.consumer.LiveClaims(ctx, f.view.m, f.view.sub)
	if err != nil {
		return false, err
	}
	now := f.clock.Millis()
	switch {
	case !f.counted():
		f.firstCountedAt = now
	case f.view.servesQueue() && now.Sub(f.firstCountedAt) > f.view.config.Timeout+settleTime:
		clear(live) // the calls have ended, but their handlers may have extended the claims by hours
	default:
		maps.DeleteFunc(live, func(id queue.ClaimID, _ int) bool { return f.live[id] == 0 })
	}
	for _, j := range own.all {
		for i := range j.messages {
			delete(live, j.messages[i].Receipt.Claim)
		}
	}
	fewer = len(live) < len(f.live)
	f.live = live
	f.countedAt, f.countedIn = now, f.lease.term
	return fewer, nil
}

// calls returns how many calls the claims may occupy, or 0 until they are counted.
func (f *foreignClaims) calls() (n int) {
	if !f.counted() {
		return 0
	}
	size := f.view.config.BatchSize
	for _, messages := range f.live {
		n += (messages + size - 1) / size
	}
	return n
}
