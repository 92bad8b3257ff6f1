package trigger

import (
	"context"
	"maps"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// foreignWait is how long a dispatcher in a function waits for the calls of others. It covers any call shorter than quickCall.
const foreignWait = 2 * quickCall

// foreignClaims tracks the claims of dispatchers that have handed over, have died or work without the lease. Their calls
// count towards the concurrency, so the lease holder starts no call until it has counted them. After its own first claim
// their number can only decrease.
type foreignClaims struct {
	clock queue.Clock
	view  *triggerView
	lease *lease
	// running takes the place of the fields below for an asynchronous trigger.
	running *runningJobs

	// live holds the number of messages in each claim, as of countedAt in the lease term countedIn.
	live      map[queue.ClaimID]int
	countedAt queue.Millis
	countedIn int
	// firstCountedAt is the time of the first count in that term. None of the claims expires before firstExpiry.
	firstCountedAt, firstExpiry queue.Millis
}

// counted reports whether the claims have been counted since the lease was taken.
func (f *foreignClaims) counted() bool {
	if f.view.async() {
		return f.running.known
	}
	return f.live != nil && f.countedIn == f.lease.term
}

// forget discards the counts, because the trigger has changed its mode.
func (f *foreignClaims) forget() { f.live, f.running.known = nil, false }

// slow reports whether the claims have lasted so long that their dispatchers will report their end.
func (f *foreignClaims) slow(now queue.Millis) bool {
	return f.counted() && len(f.live) > 0 && elapsed(f.firstCountedAt, foreignWait, now)
}

func (f *foreignClaims) recountDue(now queue.Millis) bool {
	return f.counted() && len(f.live) > 0 && elapsed(f.countedAt, maxPollInterval, now)
}

// count reads the live claims other than those of own, and reports whether there are fewer than before.
func (f *foreignClaims) count(ctx context.Context, own *jobList) (fewer bool, _ error) {
	live, firstExpiry, err := f.view.consumer.LiveClaims(ctx, f.view.m, f.view.sub)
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
	f.live, f.firstExpiry = live, firstExpiry
	f.countedAt, f.countedIn = now, f.lease.term
	return fewer, nil
}

// calls returns how many calls the claims may occupy, or 0 until they are counted.
func (f *foreignClaims) calls() (n int) {
	if !f.counted() {
		return 0
	}
	if f.view.async() {
		return f.running.atMost
	}
	size := f.view.config.BatchSize
	for _, messages := range f.live {
		n += (messages + size - 1) / size
	}
	return n
}
