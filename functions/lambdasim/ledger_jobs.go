package lambdasim

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// always is the time since which a slot that was never used has been free.
const always = time.Duration(math.MinInt64)

// JobResult describes the jobs of asynchronous triggers. A job runs from the start of its handler until that returns or
// loses its claim.
type JobResult struct {
	// Started counts the handlers, and Expired those that outlived their claim.
	Started, Expired int
	// Peak is the highest number of running jobs, and PeakPerKey that of one key in a subscription. PeakPerKey is also measured
	// for workers and synchronous triggers.
	Peak, PeakPerKey int
	// Mean is the mean number of running jobs from the beginning of the flood until the last message had its first start.
	Mean float64
	// Refill has the times from a handler's return, and so from before its settle, to the start of a job that was waiting
	// for it: for the trigger's concurrency, or for the limit of its key. The latter is also measured for workers and synchronous triggers.
	Refill Latencies
}

// jobLedger is the ledger's record of the jobs. ledger.mu guards it.
type jobLedger struct {
	result JobResult
	// concurrency is that of each trigger.
	concurrency int
	// running counts the handlers. processes counts the functions and containers, which also start and settle the jobs.
	running, processes int
	// jobSeconds is the integral of running up to the time changed.
	jobSeconds float64
	changed    time.Duration
	attempted  map[int]bool
	slots      map[slotOwner]*slots
	perKey     map[sequence]*slots
}

// slotOwner is a key of a topic, or with allKeys its trigger.
type slotOwner struct{ topic, key int32 }

const allKeys = -1

// slots are the places under a limit. A job takes the one that has been free for longest.
type slots struct {
	running int
	// freed has the times at which the free slots that have been used became free, in ascending order.
	freed []time.Duration
}

// take returns the time since which the job's slot has been free. A limit of 0 is none.
func (s *slots) take(limit int) time.Duration {
	s.running++
	if limit == 0 || s.running+len(s.freed) <= limit || len(s.freed) == 0 {
		return always
	}
	since := s.freed[0]
	s.freed = s.freed[1:]
	return since
}

func (s *slots) free(now time.Duration) {
	s.running--
	s.freed = append(s.freed, now)
}

func (j *jobLedger) slotsOf(owner slotOwner) *slots {
	j.slots[owner] = cmp.Or(j.slots[owner], &slots{})
	return j.slots[owner]
}

func (j *jobLedger) addRunning(now time.Duration, n int) {
	now = max(now, 0)
	j.jobSeconds += float64(j.running) * (now - j.changed).Seconds()
	j.changed = now
	j.running += n
}

func (l *ledger) setConcurrency(n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.jobs.concurrency = n
}

// occupyKeys counts the messages that are handled together as running jobs of their keys, until release is called. With
// ordering, one response may have several messages of a key, which then count as one job.
func (l *ledger) occupyKeys(queue int, bodies ...[]byte) (release func()) {
	if l.load.Keys == 0 {
		return func() {}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	j := &l.jobs
	var keys []sequence
	for _, body := range bodies {
		number, ok := l.numberOf(body)
		if !ok {
			continue // deliver and startJob report it
		}
		key := sequence{int32(queue), l.messages[number].topic, l.messages[number].key, noProducer}
		if !l.load.Ordered || !slices.Contains(keys, key) {
			keys = append(keys, key)
			j.perKey[key] = cmp.Or(j.perKey[key], &slots{})
			m, freed := &l.messages[number], j.perKey[key].take(l.load.JobsPerKey())
			j.result.PeakPerKey = max(j.result.PeakPerKey, j.perKey[key].running)
			if !l.load.isAsync() && freed > max(m.due, m.finished) {
				j.result.Refill = append(j.result.Refill, time.Since(l.start)-freed)
			}
		}
	}
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, key := range keys {
			j.perKey[key].free(time.Since(l.start))
		}
	}
}

// startJob records that a handler has started. The caller calls finish when the handler ends.
func (l *ledger) startJob(body []byte) (finish func(claimIsLive bool)) {
	releaseKey := l.occupyKeys(0, body)
	l.mu.Lock()
	defer l.mu.Unlock()
	j := &l.jobs
	number, ok := l.numberOf(body)
	if !ok {
		l.violate("received a body that was not sent: %.40q", body)
		return func(bool) {}
	}
	m, now := &l.messages[number], time.Since(l.start)
	ofTrigger, ofKey := j.slotsOf(slotOwner{m.topic, allKeys}), j.slotsOf(slotOwner{m.topic, m.key})
	freed := max(ofTrigger.take(j.concurrency), ofKey.take(l.load.JobsPerKey()))
	j.addRunning(now, 1)
	j.result.Started++
	j.result.Peak = max(j.result.Peak, j.running)
	if !j.attempted[number] { // a retry waits for its backoff instead
		j.attempted[number] = true
		j.result.Mean = j.jobSeconds / max(now, time.Millisecond).Seconds()
		if freed > max(m.due, m.finished) {
			j.result.Refill = append(j.result.Refill, now-freed)
		}
	}
	return func(claimIsLive bool) {
		releaseKey()
		l.mu.Lock()
		defer l.mu.Unlock()
		now := time.Since(l.start)
		j.addRunning(now, -1)
		ofTrigger.free(now)
		ofKey.free(now)
		if !claimIsLive {
			j.result.Expired++
		}
	}
}

func (l *ledger) addProcesses(n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.jobs.processes += n
}

func (l *ledger) runningJobs() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.jobs.running
}

func (j *jobLedger) report() JobResult {
	result := j.result
	result.Refill = slices.Clone(result.Refill)
	return result
}
