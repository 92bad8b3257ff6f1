package trigger

import (
	"cmp"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A message is suspect if it has failed before, or if its key is failing in a fair subscription. Suspects may fail
// slowly, by timing out, so they get batches of their own and only a share of the concurrency.

// suspectKeys returns the failing keys of a fair subscription. A key that has failed only once is allowed one job,
// whose call shows whether the cause was a single bad message. The same applies to a key on probation. The job except
// does not count towards that limit.
func (d *dispatcher) suspectKeys(except *job) []uint64 {
	failing := d.failedKeys(func(k record.FailedKey) bool {
		hasKey := func(j *job) bool {
			return j != except && j.representsKey() && consume.KeyHash(j.messages[0].Key) == k.Hash
		}
		return d.sub.Fair && (k.Failures >= failingAfter || k.At != 0 && slices.ContainsFunc(d.jobs, hasKey))
	})
	return append(failing, d.keysAtProbationLimit(except)...)
}

// sortJob moves the messages most likely to succeed to the front of a job, keeping each key's order where required.
func (d *dispatcher) sortJob(j *job) {
	failing := d.suspectKeys(j)
	ranks := make(map[string]uint64) // the rank of each key's last suspect message
	for i := range j.messages {
		m := &j.messages[i]
		m.rank = uint64(m.Attempt) - 1
		if len(failing) > 0 && slices.Contains(failing, consume.KeyHash(m.Key)) {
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

// nextBatch returns the leading messages of a sorted job that belong in one batch. One bad message may fail its whole
// call, so messages that have failed are kept apart from new ones, in ever smaller batches, and are delivered alone on
// their last attempt.
func (d *dispatcher) nextBatch(j *job) []Message {
	first := &j.messages[0]
	limit := 1 + (d.config.BatchSize-1)>>(2*(first.Attempt-1))
	if first.Attempt > 1 && d.sub.Exhausted(first.Attempt) {
		limit = 1
	}
	if first.partSize > 0 {
		limit = min(limit, first.partSize)
	}
	alike := func(m *Message) bool {
		return m.Attempt == first.Attempt && m.rank == first.rank && m.partSize == first.partSize
	}
	n := 1
	for n < min(limit, len(j.messages)) && alike(&j.messages[n]) {
		n++
	}
	return j.messages[:n:n]
}

// reevaluateSuspects runs after the failed keys have changed, which may clear waiting jobs of suspicion.
func (d *dispatcher) reevaluateSuspects() {
	for _, j := range d.jobs {
		if j.suspect && j.waiting() {
			d.sortJob(j)
		}
	}
	d.backlog.noteArrival()
	d.backlog.invalidate()
}

// findNewSuspects runs after a slow failure: jobs that were prefetched before it may belong to keys that are now
// suspect.
func (d *dispatcher) findNewSuspects() {
	for _, j := range slices.Backward(d.jobs) { // so that each key keeps its oldest job
		if !j.suspect && j.waiting() {
			d.sortJob(j)
		}
	}
}

// suspectLimit returns how many of the given calls may carry suspects. While suspects succeed, as after an outage, they
// get all calls but one. That does not apply during a probation, because the success of a healthy key says nothing
// about the keys that hang.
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

// slowSuspects counts the calls with suspects that have been running for at least quickCall.
func (d *dispatcher) slowSuspects(now queue.Millis) int {
	return d.countJobs(func(j *job) bool { return j.suspect && j.cancel != nil && now.Sub(j.started) >= quickCall })
}

// extraCalls returns how many of the calls that failures have removed from the limit are restored. Slow suspects that
// were already running might otherwise occupy all remaining calls.
func (d *dispatcher) extraCalls(now queue.Millis) int {
	allowed, _ := d.limits(now)
	return min(d.slowSuspects(now), d.config.Concurrency-allowed)
}

// recordSuspect records the outcome of a call with suspects. After a failure, other messages have priority for as long
// as the call took, which is their only protection when the concurrency is 1.
func (d *dispatcher) recordSuspect(j *job, o *outcome, now queue.Millis) {
	d.suspectSucceeded = o.failed == 0
	if !d.suspectSucceeded {
		d.suspectsYieldUntil = max(d.suspectsYieldUntil, now.Add(now.Sub(j.started)))
	}
}

// searches returns the searches for a claim outside a cooldown. If there are none, nothing may be claimed.
// suspectsBlocked says that slow suspects use all of their share. A search that skips suspects has to read past them in
// the cursor, so it is not repeated at once if it found nothing.
func (d *dispatcher) searches(now queue.Millis, suspectsBlocked bool) (searches []search) {
	wanted := suspectsBlocked || d.health.Failures+d.health.Rejections > toleratedFailures || now < d.suspectsYieldUntil
	if wanted && elapsed(d.backlog.onlySuspectsAt, recheckInterval, now) {
		searches = append(searches, search{otherKeys, &consume.Selector{ExceptFailed: true, ExceptKeys: d.suspectKeys(nil)}})
	}
	if !suspectsBlocked {
		searches = append(searches, search{scope: allMessages})
	}
	return searches
}

// A key whose calls hang is not known to fail until they time out, and by then it may hold all of the concurrency. So
// after a slow failure in a fair subscription, keys are on probation: a key without a recent success gets one job, and
// its other jobs are suspect.

// maxSucceededKeys bounds the keys that a probation remembers. A key that is forgotten needs one more success.
const maxSucceededKeys = 4096

// probation is kept only in memory, because calls that hang keep their dispatcher running.
type probation struct {
	until queue.Millis
	// succeeded holds the time of each key's last success. It is nil unless keys are on probation.
	succeeded map[uint64]queue.Millis
}

func (p *probation) active() bool { return p.succeeded != nil }

// updateProbation records the outcome of a job's call, and reports whether waiting jobs may no longer be suspect.
func (d *dispatcher) updateProbation(j *job, o *outcome, now queue.Millis) (cleared bool) {
	p := &d.probation
	if d.sub.Fair && o.Err != nil && now.Sub(j.started) >= quickCall {
		if !p.active() {
			p.succeeded = make(map[uint64]queue.Millis)
		}
		p.until = now.Add(d.config.Timeout + failedKeyTTL)
	}
	if !p.active() {
		return false
	}
	if !d.sub.Fair || now >= p.until {
		*p = probation{}
		return true
	}
	if len(p.succeeded) >= maxSucceededKeys {
		clear(p.succeeded)
	}
	for i, failed := range o.fails {
		key := consume.KeyHash(j.messages[i].Key)
		if o.Err != nil {
			delete(p.succeeded, key)
		} else if !failed {
			cleared = cleared || !p.passed(key, now)
			p.succeeded[key] = now
		}
	}
	return cleared
}

// passed reports whether a key has had a recent success.
func (p *probation) passed(key uint64, now queue.Millis) bool {
	at, ok := p.succeeded[key]
	return ok && now.Sub(at) <= failedKeyTTL
}

// keysAtProbationLimit returns the keys on probation that already have their one job, not counting except.
func (d *dispatcher) keysAtProbationLimit(except *job) (keys []uint64) {
	if !d.probation.active() {
		return nil
	}
	now := d.Clock.Millis()
	for _, j := range d.jobs {
		if j == except || !j.representsKey() {
			continue
		}
		if key := consume.KeyHash(j.messages[0].Key); !d.probation.passed(key, now) {
			keys = append(keys, key)
		}
	}
	return keys
}
