package trigger

import (
	"cmp"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A message is suspect if it has failed before, or if its key is failing in a fair subscription. Suspects may fail
// slowly, by timing out, so they get batches of their own and only a share of the concurrency.

// suspects keeps suspect messages from delaying the others.
type suspects struct {
	clock   queue.Clock
	view    *triggerView
	jobs    *jobList
	backlog *backlogEstimate
	health  *targetHealth

	// lastSucceeded is set if the last call with suspects succeeded. Until yieldUntil, other messages are claimed first.
	lastSucceeded bool
	yieldUntil    queue.Millis
	probation     probation
}

// keys returns the failing keys of a fair subscription. A key that has failed only once is allowed one job,
// whose call shows whether the cause was a single bad message. The same applies to a key on probation. The job except
// does not count towards that limit.
func (s *suspects) keys(except *job) []uint64 {
	failing := s.health.failedKeys(func(k record.FailedKey) bool {
		hasKey := func(j *job) bool {
			return j != except && j.representsKey() && consume.KeyHash(j.messages[0].Key) == k.Hash
		}
		return s.view.sub.Fair && (k.Failures >= failingAfter || k.At != 0 && slices.ContainsFunc(s.jobs.all, hasKey))
	})
	return append(failing, s.keysAtProbationLimit(except)...)
}

// sortJob moves the messages most likely to succeed to the front of a job, keeping each key's order where required.
func (s *suspects) sortJob(j *job) {
	failing := s.keys(j)
	ranks := make(map[string]uint64) // the rank of each key's last suspect message
	for i := range j.messages {
		m := &j.messages[i]
		m.rank = uint64(m.Attempt) - 1
		if len(failing) > 0 && slices.Contains(failing, consume.KeyHash(m.Key)) {
			m.rank += 1 << 32
		}
		if s.view.sub.OrderedByKey() && len(m.Key) > 0 && (m.rank > 0 || len(ranks) > 0) {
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
func (s *suspects) nextBatch(j *job) []Message {
	first := &j.messages[0]
	limit := 1 + (s.view.config.BatchSize-1)>>(2*(first.Attempt-1))
	if first.Attempt > 1 && s.view.sub.Exhausted(first.Attempt) {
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

// reevaluate runs after the failed keys have changed, which may clear waiting jobs of suspicion.
func (s *suspects) reevaluate() {
	for _, j := range s.jobs.all {
		if j.suspect && j.waiting() {
			s.sortJob(j)
		}
	}
	s.backlog.noteArrival()
	s.backlog.invalidate()
}

// findNew runs after a slow failure: jobs that were prefetched before it may belong to keys that are now
// suspect.
func (s *suspects) findNew() {
	for _, j := range slices.Backward(s.jobs.all) { // so that each key keeps its oldest job
		if !j.suspect && j.waiting() {
			s.sortJob(j)
		}
	}
}

// limit returns how many of the given calls may carry suspects. While suspects succeed, as after an outage, they
// get all calls but one. That does not apply during a probation, because the success of a healthy key says nothing
// about the keys that hang.
func (s *suspects) limit(calls int) int {
	if s.lastSucceeded && !s.probation.active() {
		return max(1, calls-1)
	}
	return max(1, calls/2)
}

// recordCall records the outcome of a call with suspects. After a failure, other messages have priority for as long
// as the call took, which is their only protection when the concurrency is 1.
func (s *suspects) recordCall(j *job, o *outcome, now queue.Millis) {
	if !j.suspect {
		return
	}
	s.lastSucceeded = o.faults() == 0
	if !s.lastSucceeded {
		s.yieldUntil = max(s.yieldUntil, now.Add(now.Sub(j.started)))
	}
}

// planClaims returns the searches for claims outside a cooldown, and how many jobs are allowed in addition to calls:
// suspects beyond their share do not count against the other messages.
func (s *suspects) planClaims(now queue.Millis, calls int) (_ []search, extraJobs int) {
	excess := s.jobs.count(func(j *job) bool { return j.suspect }) - s.limit(calls)
	if excess >= 0 && s.jobs.slowSuspects(now) > 0 {
		return s.searches(now, true), excess
	}
	s.backlog.widen(allMessages)
	return s.searches(now, false), 0
}

// searches returns the searches for a claim outside a cooldown. If there are none, nothing may be claimed.
// suspectsBlocked says that slow suspects use all of their share. A search that skips suspects has to read past them in
// the cursor, so it is not repeated at once if it found nothing.
func (s *suspects) searches(now queue.Millis, suspectsBlocked bool) (searches []search) {
	wanted := suspectsBlocked || s.health.Failures+s.health.Rejections > toleratedFailures || now < s.yieldUntil
	if wanted && elapsed(s.backlog.onlySuspectsAt, recheckInterval, now) {
		searches = append(searches, search{otherKeys, &consume.Selector{ExceptFailed: true, ExceptKeys: s.keys(nil)}})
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
func (s *suspects) updateProbation(j *job, o *outcome, now queue.Millis) (cleared bool) {
	p := &s.probation
	if s.view.sub.Fair && o.Err != nil && now.Sub(j.started) >= quickCall {
		if !p.active() {
			p.succeeded = make(map[uint64]queue.Millis)
		}
		p.until = now.Add(s.view.config.Timeout + failedKeyTTL)
	}
	if !p.active() {
		return false
	}
	if !s.view.sub.Fair || now >= p.until {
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
func (s *suspects) keysAtProbationLimit(except *job) (keys []uint64) {
	if !s.probation.active() {
		return nil
	}
	now := s.clock.Millis()
	for _, j := range s.jobs.all {
		if j == except || !j.representsKey() {
			continue
		}
		if key := consume.KeyHash(j.messages[0].Key); !s.probation.passed(key, now) {
			keys = append(keys, key)
		}
	}
	return keys
}
