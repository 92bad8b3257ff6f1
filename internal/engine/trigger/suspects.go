package trigger

import (
	"cmp"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A message is suspect if it has failed before, or if its key is failing in a fair subscription. Suspects may fail slowly, by timing
// out, so they get batches of their own and only a share of the concurrency.

// suspectKeys lists the failing keys of a fair subscription. A key that has failed only once gets one job, other than except, to show
// whether that was a single bad message. So does a key on probation.
func (d *dispatcher) suspectKeys(except *job) []uint64 {
	failing := d.failedKeys(func(k record.FailedKey) bool {
		hasKey := func(j *job) bool {
			return j != except && j.representsKey() && consume.KeyHash(j.messages[0].Key) == k.Hash
		}
		return d.sub.Fair && (k.Failures >= failingAfter || k.At != 0 && slices.ContainsFunc(d.jobs, hasKey))
	})
	return append(failing, d.keysAtProbationLimit(except)...)
}

// arrange moves the messages that are most likely to succeed to the front of a job, keeping each key's order where that is required.
func (d *dispatcher) arrange(j *job) {
	failing := d.suspectKeys(j)
	ranks := make(map[string]uint64) // of the last suspect message of each key
	for i := range j.messages {
		m := &j.messages[i]
		if m.rank = uint64(m.Attempt) - 1; len(failing) > 0 && slices.Contains(failing, consume.KeyHash(m.Key)) {
			m.rank += 1 << 32
		}
		if d.sub.OrderedByKey() && len(m.Key) > 0 && (m.rank > 0 || len(ranks) > 0) {
			m.rank = max(m.rank, ranks[string(m.Key)])
			ranks[string(m.Key)] = m.rank
		}
	}
	if slices.ContainsFunc(j.messages, func(m Message) bool { return m.rank > 0 }) {
		slices.SortStableFunc(j.messages, func(a, b Message) int { return cmp.Compare(a.rank, b.rank) })
	}
	j.suspect = len(j.messages) > 0 && j.messages[0].rank > 0
}

// nextBatch is the first messages of an arranged job that go together. One bad message may fail its whole call, so those that have
// failed come apart from new ones, in ever smaller batches, and alone for their last delivery.
func (d *dispatcher) nextBatch(j *job) []Message {
	first := &j.messages[0]
	most := 1 + (d.config.BatchSize-1)>>(2*(first.Attempt-1))
	if first.Attempt > 1 && d.sub.Exhausted(first.Attempt) {
		most = 1
	}
	n := 1
	for n < min(most, len(j.messages)) && j.messages[n].Attempt == first.Attempt && j.messages[n].rank == first.rank {
		n++
	}
	return j.messages[:n:n]
}

// rearrangeSuspects follows a change of the failed keys, which may clear jobs that wait.
func (d *dispatcher) rearrangeSuspects() {
	for _, j := range d.jobs {
		if j.suspect && j.waits() {
			d.arrange(j)
		}
	}
	d.supply.arrived()
	d.supply.doubt()
}

// findNewSuspects follows a slow failure: jobs that were claimed ahead of it may belong to keys that are suspect now.
func (d *dispatcher) findNewSuspects() {
	for _, j := range slices.Backward(d.jobs) { // so that each key keeps its oldest job
		if !j.suspect && j.waits() {
			d.arrange(j)
		}
	}
}

// suspectLimit is how many of so many calls may have suspects. While suspects succeed, as after an outage, they get all but one.
// During a probation they do not, because the success of a healthy key says nothing about the keys that hang.
func (d *dispatcher) suspectLimit(calls int) int {
	if d.suspectSucceeded && !d.probation.active() {
		return max(1, calls-1)
	}
	return max(1, calls/2)
}

func (d *dispatcher) countJobs(match func(*job) bool) (n int) {
	for _, j := range d.jobs {
		if match(j) {
			n++
		}
	}
	return n
}

func (d *dispatcher) runningSuspects() int {
	return d.countJobs(func(j *job) bool { return j.suspect && j.cancel != nil })
}

// slowSuspects counts the calls with suspects that have been running for a while.
func (d *dispatcher) slowSuspects(now queue.Millis) int {
	return d.countJobs(func(j *job) bool { return j.suspect && j.cancel != nil && now.Sub(j.began) >= quickCall })
}

// extraCalls is how many of the calls that failures have taken away are given back, because slow suspects were already running and
// might otherwise use all that are left.
func (d *dispatcher) extraCalls(now queue.Millis) int {
	allowed, _ := d.allowed(now)
	return min(d.slowSuspects(now), d.config.Concurrency-allowed)
}

// recordSuspect notes the outcome of a call with suspects. After a failure other messages come first for as long as the call took,
// which is their only protection when the concurrency is 1.
func (d *dispatcher) recordSuspect(j *job, o *outcome, now queue.Millis) {
	if d.suspectSucceeded = o.failed == 0; !d.suspectSucceeded {
		d.suspectsYieldUntil = max(d.suspectsYieldUntil, now.Add(now.Sub(j.began)))
	}
}

// searches lists where to look for messages while the target does not rest; there is nowhere if it is empty. suspectsBlocked says
// that slow suspects use all of their share. A search that skips suspects reads past them in the cursor, so one that has found nothing
// is not repeated at once.
func (d *dispatcher) searches(now queue.Millis, suspectsBlocked bool) (searches []search) {
	wanted := suspectsBlocked || d.health.Failures+d.health.Rejections > patience || now < d.suspectsYieldUntil
	if wanted && past(d.supply.onlySuspects, lookEvery, now) {
		searches = append(searches, search{otherKeys, &consume.Selector{ExceptFailed: true, ExceptKeys: d.suspectKeys(nil)}})
	}
	if !suspectsBlocked {
		searches = append(searches, search{scope: allMessages})
	}
	return searches
}
