package sim

import (
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// profile sets which faults and ops occur in a run, and how often. It is drawn from the seed, so that runs differ in
// character and not only in their individual steps.
type profile struct {
	// faults holds the weight of each request fault.
	faults [faultKinds]int
	// maxOps is the maximum number of concurrent ops.
	maxOps int
	// serveChance is the percentage of steps that handle a request rather than advance time.
	serveChance int
	// processFaults is the number of process faults per 10,000 steps.
	processFaults int
	// longPauses is the number of long jumps per 1,000 advances of time.
	longPauses int
	// lateRequests is the percentage of steps in which a late request arrives.
	lateRequests int
	skew         bool
	// veryLongPauses adds time jumps that are as long as the compactor's grace period.
	veryLongPauses bool
	// oneSegment makes all producers write to one segment, makes most ops produces, and delays many requests.
	oneSegment bool
	// producers is the number of producers that a roll keeps in a head. 0 selects the default, which the workload never
	// exceeds. If it is set, all producers write to one segment with sequences, and rolls are frequent.
	producers int
	// cursorBytes is the size at which cursors are split. 0 selects the default, which the workload never reaches.
	cursorBytes int
	// keyed makes subscriptions ordered by key.
	keyed bool
	// retention gives topics retention limits, and makes the store remove records as soon as they expire.
	retention bool
	// paidCompactor gives two instances in three the compactor of a store that charges for requests. The others keep one
	// that merges everything, as an earlier version does.
	paidCompactor bool
	// bursts sends bursts of produce requests to one process, so that they share group commits.
	bursts bool
	// commitInterval and cacheWrites are passed on to system.Profile.
	commitInterval time.Duration
	cacheWrites    bool
	// paidRequests makes two instances in three compress payloads and roll heads early. The others do neither, like an
	// earlier version during a rolling update.
	paidRequests bool
}

// profilePeriod is the number of seeds after which the profile fields that are computed from the seed repeat.
const profilePeriod = 16

func (w *world) disabled(name string) bool { return slices.Contains(w.opts.Without, name) }

func (w *world) frequent(name string) bool {
	return slices.Contains(w.opts.Often, name) && !w.disabled(name)
}

func (w *world) drawProfile() {
	s := profile{
		maxOps: 2 + w.rng.IntN(10), serveChance: 60 + w.rng.IntN(38), processFaults: w.rng.IntN(60),
		longPauses: w.rng.IntN(8), lateRequests: 1 + w.rng.IntN(10), skew: w.rng.IntN(3) > 0,
	}
	level := []int{0, 1, 3, 10}[w.rng.IntN(4)]
	for k := range s.faults {
		// Each kind of fault is absent from about half of the runs.
		if n := w.rng.IntN(2 * (level + 1)); k != int(none) && n <= level && !w.disabled(faultNames[k]) {
			s.faults[k] = n
		}
	}
	s.faults[none] = 100
	if w.disabled("process") {
		s.processFaults = 0
	}
	s.skew = s.skew && !w.disabled("skew")
	s.veryLongPauses = w.rng.IntN(2) == 0 && !w.disabled("compact")
	if w.opts.Seed%8 == 0 { // computed rather than drawn, so that it does not shift the draws of other runs
		s.producers = 1
	}
	if w.opts.Seed%4 == 1 {
		s.cursorBytes = 40
		s.keyed = w.opts.Seed%8 == 5
		if s.keyed {
			s.cursorBytes = 10 // a quarter of the effective limit
		}
	}
	if w.frequent(Rates) && w.opts.Seed%4 > 1 {
		s.cursorBytes = 20
	}
	s.retention = w.opts.Seed%profilePeriod == 11
	if s.retention {
		s.veryLongPauses = !w.disabled("compact")
	}
	s.paidCompactor = w.opts.Mutation == nil && (s.retention && w.opts.Seed%64 != 59 || w.opts.Seed%4 == 0)
	s.oneSegment = w.rng.IntN(5) == 0 || s.producers > 0
	if s.oneSegment {
		for _, k := range []faultKind{late, echoed} {
			if !w.disabled(faultNames[k]) {
				s.faults[k] = 4 + w.rng.IntN(8)
			}
		}
	}
	s.paidRequests = w.opts.Mutation == nil && w.opts.Seed/profilePeriod%3 == 1 || w.frequent(Compression) || w.frequent(faultNames[throttled]) ||
		w.opts.Workload == fanOutWorkload && w.opts.Seed%3 == 2 // for pending appends
	w.drawGroupCommit(&s)
	if w.distributes() {
		w.drawDistributionProfile(&s)
	}
	if w.frequent(LongClaims) {
		w.drawLongClaimsProfile(&s)
	}
	if w.opts.Workload == starvationWorkload {
		w.drawStarvationProfile(&s)
	}
	if w.opts.Workload == jobsWorkload {
		w.drawJobsProfile(&s)
	}
	for k, name := range faultNames {
		if w.frequent(name) {
			s.faults[k] = 15
		}
	}
	if w.frequent("process") {
		s.processFaults = 400
	}
	w.profile = s
}

// drawGroupCommit sets the part of a profile that concerns group commit.
func (w *world) drawGroupCommit(s *profile) {
	n := w.opts.Seed % profilePeriod
	s.bursts = n%4 == 2 && !w.disabled(Groups) || w.frequent(Groups)
	s.cacheWrites = n%4 >= 2
	if (n%8 == 2 || n == 7) && !w.disabled("commit interval") {
		s.commitInterval = time.Duration(10+w.rng.IntN(190)) * time.Millisecond
	}
	if n == 6 {
		s.producers = 1
	}
}

// faultKind is a fault that is injected into one request.
type faultKind uint8

const (
	// none executes the request and delivers the response.
	none faultKind = iota
	// refused fails the request with KindUnavailable, without executing it.
	refused
	// throttled fails the request with KindThrottled, without executing it.
	throttled
	// lost executes the request and loses the response.
	lost
	// late reports an unknown outcome. The request arrives later, or never.
	late
	// doubled executes the request twice before responding, as when the store's client retries.
	doubled
	// echoed executes the request and responds. A copy of the request arrives later.
	echoed
	// slow executes the request now and responds later.
	slow

	faultKinds
)

var faultNames = [faultKinds]string{
	"none", "refused", "throttled", "lost", "late", "doubled", "echoed", "slow",
}

func (w *world) drawFault(r *request) faultKind {
	if w.healed.Load() {
		return none
	}
	// These writes are too few to meet the profile's faults often.
	rare := w.isOperatorWrite(r) || r.forwardStep || r.distributes || w.activities != nil && isEntryWrite(r) || r.claims && w.frequent(Reverts) ||
		r.write && w.jobs.isStart(r.label)
	if rare && w.rng.IntN(3) == 0 {
		if k := []faultKind{lost, late, doubled, echoed, slow}[w.rng.IntN(5)]; !w.disabled(faultNames[k]) {
			return k
		}
	}
	// Other writes of the request have come before these, or will follow.
	partial := w.frequent(LongCalls) && isFullAppend(r) || w.frequent(LongClaims) && w.writesLeafIndex(r)
	if partial && w.rng.IntN(3) == 0 {
		if k := []faultKind{refused, throttled}[w.rng.IntN(2)]; !w.disabled(faultNames[k]) {
			return k
		}
	}
	if r.hotKey != "" && w.profile.paidRequests && !w.disabled(faultNames[throttled]) && w.rng.IntN(6) == 0 {
		return throttled // nothing else adds shards to a delayed index
	}
	total := 0
	for _, n := range w.profile.faults {
		total += n
	}
	x := w.rng.IntN(total)
	for k, n := range w.profile.faults {
		if x < n {
			return faultKind(k)
		}
		x -= n
	}
	return none
}

// serveOne handles one parked request. It returns false if there is none.
func (w *world) serveOne() bool {
	if w.timing.published() {
		return w.serveNext()
	}
	all := w.requests()
	if len(all) == 0 {
		return false
	}
	w.handle(all[w.rng.IntN(len(all))])
	return true
}

// handle delivers a request to the store, or its response to the caller.
func (w *world) handle(r *request) {
	if r.stage == served {
		w.logf("%s: response arrives", r)
		w.recordLatency(r)
		w.net.respond(r, r.value, r.err)
		if r.echo {
			w.queueLate(r)
		}
		return
	}
	if r.call != nil {
		w.peers.handle(r)
		return
	}
	if time.Since(r.since) > maxTravel {
		w.logf("%s: signature expired", r)
		w.net.respond(r, nil, requestError(r, queue.KindUnavailable))
		return
	}
	if w.database.serves(r) && w.database.intercept(r) {
		return
	}
	k := w.drawFault(r)
	if !r.write && (k == late || k == doubled || k == echoed) {
		k = refused
	}
	if k == echoed && r.noResend {
		k = none // meta.NoResend rules out a second copy
	}
	if (k == doubled || k == echoed) && w.database.serves(r) {
		k = lost // PostgreSQL's client does not resend a commit
	}
	if k != none {
		w.faults++
		if slices.Contains(w.opts.Skip, w.faults) {
			k = none
		}
	}
	if k != none {
		w.count("fault " + faultNames[k])
		w.countGroup(r, "with fault "+faultNames[k])
		w.countOperatorWrite(r, "with fault "+faultNames[k])
		if r.distributes {
			w.count("moves of distributed messages with fault " + faultNames[k])
		}
	}
	w.activities.noteRequest(r, k)
	if r.inst.frozen {
		// The request was already in flight when the process froze.
		w.net.serve(r)
		w.logf("%s: %s, response to a frozen process", r, outcome(r.err))
		return
	}
	w.serve(r, k)
}

func (w *world) serve(r *request, k faultKind) {
	switch k {
	case refused:
		w.logf("%s: fails without effect", r)
		w.net.respond(r, nil, requestError(r, queue.KindUnavailable))
	case throttled:
		w.logf("%s: throttled", r)
		w.net.respond(r, nil, requestError(r, queue.KindThrottled))
	case late:
		w.logf("%s: delayed, outcome unknown", r)
		w.net.respond(r, nil, lostResponse(r))
		w.queueLate(r)
	case lost:
		_, err := r.do(false)
		w.logf("%s: %s, response lost", r, outcome(err))
		w.net.respond(r, nil, lostResponse(r))
	case doubled:
		firstValue, first := r.do(false)
		w.net.serve(r)
		w.logf("%s: %s, and again: %s", r, outcome(first), outcome(r.err))
		switch firstValue.(type) {
		case meta.Result, []meta.Result:
			if first == nil && r.err == nil {
				r.value = firstValue // a driver never returns the write's own effect as the previous state
			}
		}
		hideFailedCondition(r)
		w.sendResponse(r)
	case slow:
		w.net.serve(r)
		w.logf("%s: %s, response delayed", r, outcome(r.err))
		if w.timing.published() {
			r.due = r.due.Add(time.Duration(w.rng.Int64N(int64(maxSlowDelay))))
		}
	default:
		w.net.serve(r)
		w.logf("%s: %s", r, outcome(r.err))
		// Queue the echo only after the response. Otherwise a caller that gives up in the meantime would withdraw it.
		r.echo, r.faultFree = k == echoed, k == none
		if r.echo {
			hideFailedCondition(r)
		}
		w.sendResponse(r)
	}
}

// hideFailedCondition applies the contract of package meta to a request that was sent twice: its other copy may take
// effect, so a failed condition reaches the caller as an unknown outcome.
func hideFailedCondition(r *request) {
	if _, failed := meta.AsConditionFailed(r.err); failed {
		r.value, r.err = nil, lostResponse(r)
	}
}

// sendResponse delivers the response of an executed request at once. With published times it does nothing, because the
// response is delivered when it is due.
func (w *world) sendResponse(r *request) {
	if w.timing.published() {
		return
	}
	w.net.respond(r, r.value, r.err)
	if r.echo {
		w.queueLate(r)
	}
}

// queueLate keeps a request so that it can arrive later.
func (w *world) queueLate(r *request) {
	w.net.mu.Lock()
	defer w.net.mu.Unlock()
	w.net.late = append(w.net.late, r)
}
