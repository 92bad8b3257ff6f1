package sim

import (
	"maps"
	"math"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/store/bucketowner"
)

// This file has the rules of invariant 19. The model does not decode the gate's records and tokens. It sees which store and
// which op publishes a token, deletes an object or writes a file.

const (
	ruleNotChosen    = "gate: deletion by a store that is not chosen"
	ruleSelfChosen   = "gate: an upgraded store chooses itself"
	ruleOverlap      = "gate: two stores delete"
	ruleTwoOpen      = "gate: open for a store that is not chosen"
	ruleFile         = "gate: file of a store that is not chosen"
	ruleUnreadable   = "gate: the chosen store loses an object"
	ruleTokenDeleted = "gate: the latest token is deleted"
	ruleDisturbed    = "gate: a harmless copy disturbs the original"
	ruleStaysShut    = "gate: does not reopen"
	ruleStaysOpen    = "gate: does not close"
	ruleReported     = "gate: state is not reported"
	ruleOperator     = "gate: an operator's command has no effect"
	ruleWorkStopped  = "gate: stops other work"
	ruleForgotten    = "gate: deletion is forgotten"
	ruleFileMissing  = "gate: file is never written"
)

const (
	// minSuccession is the least time from the first token of a snapshot to its first deletion. The original is due to object
	// after RotationInterval, and the rest is for its retries.
	minSuccession = bucketowner.RotationInterval + 4*time.Minute
	// maxSilence is how much of its maintenance the original may miss while a twin exists. After that the twin may delete for
	// longer than a grace period.
	maxSilence = 10 * time.Minute
	// damaged is the value of standing.intactSince while a store may lack objects.
	damaged = math.MaxInt
)

// gateModel says which store may delete.
type gateModel struct {
	// chosen is the store that was chosen last, and the original before that. It may not delete while suspended is set.
	chosen    *metadataStore
	suspended bool
	// contested means that a rival has published a token since the last takeover, so that the chosen store's gate may close.
	contested bool
	// hasDeleted means that the chosen store has deleted an object since the last takeover.
	hasDeleted bool
	// latestToken is empty until a store is chosen, and tokenBy is the identity of its publisher.
	latestToken string
	tokenBy     bucketowner.Identity
	// lastMaintained is when the chosen store's gate was last maintained.
	lastMaintained time.Time
	// suspendedAt is the moment of the last suspension.
	suspendedAt int
	opStarts    map[string]opStart
	// deletedByOthers has the objects that were missing while a store still had references or releases of them. Only a listing of
	// the object leads to such records, so they may stay.
	deletedByOthers map[string]bool
	// request is the request that is being executed.
	request *request
}

type opStart struct {
	moment int
	time   time.Time
}

// standing is the part of the model that concerns one store.
type standing struct {
	// rival is nil unless the gate may be unable to tell this copy from the chosen store.
	rival *rival
	// isOld marks a snapshot that is no rival any more, because the original has rotated its token twice.
	isOld bool
	// wantsBucket means that a takeover by the store has begun. If that fails, a store of the chosen one's name closes both gates.
	wantsBucket bool
	// filesIncomplete means that the store may have exported files while it lacked objects.
	filesIncomplete bool
	// drainedAt is when the deletions end that the store began while it was allowed to. Unless mayOverlap is set, they also end
	// before those of its successor begin.
	drainedAt  time.Time
	mayOverlap bool
	// copiedAt, chosenAt and intactSince are moments. From the last, the store has had all its objects.
	copiedAt, chosenAt, intactSince int
	// files has the files that the store has exported, or its original before the copy.
	files map[string]bool
	// batches has objects that a single ref of the store has owned. It is cleared when the store may lose track of them.
	batches map[string]bool
}

// rival is a twin of the chosen store, or a recent snapshot.
type rival struct {
	twin bool
	// ofOpenGate means that the original's gate was open when the copy was taken, and that the original has not restarted since.
	// rotations counts its tokens while that holds.
	ofOpenGate bool
	rotations  int
	// challengedAt is when the rival first published a token, and objectedAt when the original must have noticed that.
	challengedAt, objectedAt time.Time
	// silence is how much maintenance the original has missed since the copy was taken.
	silence time.Duration
}

// moment returns a number that grows with everything that happens, even while no time passes.
func (c *copies) moment() int { return len(c.w.history) }

func (s *standing) isIntact() bool { return s.intactSince != damaged }

func (c *copies) copied(s, original *metadataStore, kind copyKind) {
	s.copiedAt, s.files, s.filesIncomplete = c.moment(), maps.Clone(original.files), original.filesIncomplete
	if !original.isIntact() {
		s.intactSince = damaged
	}
	if kind != dump && !c.suspended {
		open := original.status().State == bucketowner.StateOpen && c.tokenBy == original.identity
		s.rival = &rival{twin: kind == twin, ofOpenGate: open && !original.mayTakeOver()}
	}
}

// restarted notes a new run. A store then no longer waits to publish the token that it has committed, so it cannot tell that a twin
// has published another one in its place.
func (c *copies) restarted(s *metadataStore) {
	for _, other := range c.stores {
		if other.rival != nil && (s == c.chosen || s == other && other.rival.twin) {
			other.rival.ofOpenGate = false
		}
	}
}

// mustBeReplicated reports whether a write of the gate is one that no failover may lose: that of a takeover, or one that was
// delayed. Both are followed by their token without the usual delay.
func (c *copies) mustBeReplicated(r *request) bool {
	return c.w.opKinds[r.label] != "maintain" || time.Since(c.opStarts[r.label].time) > time.Minute
}

// maintained notes a successful call of Maintain.
func (c *copies) maintained(s *metadataStore, began time.Time) {
	if s != c.chosen {
		return
	}
	for _, other := range c.stores {
		if r := other.rival; r != nil {
			r.silence += c.silence()
			if r.objectedAt.IsZero() && !r.challengedAt.IsZero() && began.Sub(r.challengedAt) >= bucketowner.RotationInterval {
				r.objectedAt = time.Now()
			}
		}
	}
	c.lastMaintained = time.Now()
}

// silence returns how long the maintenance of the chosen store is overdue.
func (c *copies) silence() time.Duration {
	return max(0, time.Since(c.lastMaintained)-2*bucketowner.MaintainInterval)
}

// checkToken notes a token that has been put.
func (c *copies) checkToken(key string) {
	w, s := c.w, c.request.inst.store
	if c.latestToken != "" && key > c.latestToken { // the keys of later tokens come first
		w.count("tokens that arrive after their generation")
		return
	}
	switch kind := w.opKinds[c.request.label]; {
	case kind == "maintain" && c.latestToken == "" && c.upgraded:
		w.violation(ruleSelfChosen, "%s publishes the first token for %s", c.request, s)
	case kind == takeOverOp || kind == "maintain" && c.latestToken == "":
		c.choose(s)
	case kind == "suspend":
		c.dismissAll()
		c.suspended, c.suspendedAt = true, c.moment()
		w.count("suspensions")
	case s == c.chosen && !c.suspended:
		c.rotated()
	case s.rival != nil:
		c.contested = true
		if s.rival.challengedAt.IsZero() {
			s.rival.challengedAt = time.Now()
		}
	case s.wantsBucket && s.identity.Name == c.chosen.identity.Name:
		c.contested = true
	default:
		w.violation(ruleDisturbed, "%s publishes a token for %s", c.request, s)
	}
	c.latestToken, c.tokenBy = key, c.request.inst.identity
}

// dismissAll ends the right of all stores to delete.
func (c *copies) dismissAll() {
	hasTwins := slices.ContainsFunc(c.stores, func(s *metadataStore) bool { return s.rival != nil && s.rival.twin })
	for _, s := range c.stores {
		if c.mayOpen(s, bucketowner.DrainTime) {
			s.drainedAt, s.mayOverlap = time.Now().Add(bucketowner.DrainTime), hasTwins || c.contested
		}
		s.rival, s.wantsBucket = nil, s.mayTakeOver() && s != c.request.inst.store
	}
}

func (c *copies) choose(s *metadataStore) {
	switch {
	case c.latestToken == "" && c.upgraded:
		c.w.count("takeovers after an upgrade")
	case s.number > c.chosen.number:
		c.w.count("takeovers by a newer store")
	case s.number < c.chosen.number:
		c.w.count("takeovers by an older store")
	}
	c.dismissAll()
	for _, other := range c.stores {
		if other != s && other.identity.Name == s.identity.Name && other.copiedAt > c.opStarts[c.request.label].moment {
			other.rival = &rival{twin: other.identity == c.request.inst.identity} // it may know the token
		}
	}
	c.chosen, s.chosenAt, c.lastMaintained = s, c.moment(), time.Now()
	c.suspended, c.contested, c.hasDeleted = false, false, false
}

// rotated notes a token of the chosen store. A snapshot knows the next token, but not the one after it.
func (c *copies) rotated() {
	for _, s := range c.stores {
		if r := s.rival; r != nil && r.ofOpenGate && !r.twin && !s.started && !c.contested {
			r.rotations++
			if r.rotations == 2 {
				s.rival, s.isOld = nil, true
			}
		}
	}
}

// mayOpen reports whether the gate of a store may be open now, or could be a short time ago.
func (c *copies) mayOpen(s *metadataStore, ago time.Duration) bool {
	r := s.rival
	switch {
	case c.latestToken == "":
		return false
	case r == nil:
		return s == c.chosen && !c.suspended
	case r.twin:
		return true
	}
	// A snapshot takes the place of an original that does not object, as a standby does.
	return !r.challengedAt.IsZero() && time.Since(r.challengedAt) >= minSuccession && (r.objectedAt.IsZero() || time.Since(r.objectedAt) < ago)
}

// checkGates checks that no gate is open without the right to.
func (c *copies) checkGates() {
	for _, s := range c.stores {
		if !c.mayOpen(s, 0) && s.deletes() {
			c.w.violation(ruleTwoOpen, "the gate of %s is open, although %s was chosen (suspended: %v)", s, c.chosen, c.suspended)
		}
		if left := time.Until(s.drainedAt); s != c.chosen && !s.mayOverlap && left > tolerance && c.chosen.deletes() {
			c.w.violation(ruleOverlap, "the gate of %s is open, although %s may delete for another %s", c.chosen, s, left)
		}
	}
}

// checkDeletion checks a request that is about to delete existing objects, or to abort an upload.
func (c *copies) checkDeletion(keys []string) {
	w, s := c.w, c.request.inst.store
	switch {
	case c.mayOpen(s, bucketowner.DrainTime):
	case time.Now().After(s.drainedAt):
		w.violation(ruleNotChosen, "%s deletes for %s, although %s was chosen (suspended: %v)", c.request, s, c.chosen, c.suspended)
	case c.hasDeleted && !s.mayOverlap:
		w.violation(ruleOverlap, "%s deletes for %s, after %s has begun to", c.request, s, c.chosen)
	default:
		w.count("deletions while the gate drains")
	}
	c.hasDeleted = c.hasDeleted || s == c.chosen
	harmless := s == c.chosen
	switch r := s.rival; {
	case r != nil && r.twin:
		w.count("deletions by a twin")
		harmless = r.ofOpenGate && r.silence+c.silence() <= maxSilence
	case r != nil:
		w.count("deletions by a snapshot whose original is silent")
	}
	isDeleted := func(key string) bool { return slices.Contains(keys, key) }
	if harmless {
		if reachable := c.chosen.reachableObjects(); slices.ContainsFunc(reachable, isDeleted) {
			w.violation(ruleUnreadable, "%s deletes %s for %s", c.request, reachable[slices.IndexFunc(reachable, isDeleted)], s)
		}
	}
	for _, other := range c.stores {
		if other != s && (other != c.chosen || slices.ContainsFunc(other.neededObjects(), isDeleted)) {
			other.intactSince = damaged
		}
	}
	s.standbyLacksObjects = s.standby != nil
	for _, key := range keys {
		delete(s.files, key)
	}
}

// checkFile checks a file that has been put. No deadline limits that, so it may arrive long after the gate has closed.
func (c *copies) checkFile(key string) {
	s := c.request.inst.store
	if began := c.opStarts[c.request.label].time; !c.mayOpen(s, time.Since(began)+bucketowner.DrainTime) && began.After(s.drainedAt) {
		c.w.violation(ruleFile, "%s writes for %s, although %s was chosen (suspended: %v)", c.request, s, c.chosen, c.suspended)
	}
	s.files[key] = true
	c.w.count("files written")
}

// checkSettled checks the states that the gates have after settleTime without faults.
func (c *copies) checkSettled() {
	w := c.w
	hasTwin := slices.ContainsFunc(c.stores, func(s *metadataStore) bool {
		return s.started && s.rival != nil && s.rival.twin && s.rival.ofOpenGate && s.identity == c.chosen.identity
	})
	for _, s := range c.stores {
		if !s.started || w.result.Finding != nil {
			continue
		}
		got := s.status().State
		want, rule := bucketowner.StateClosed, ruleStaysOpen
		switch {
		case c.latestToken == "":
			w.count("gates closed by an upgrade")
		case s.rival != nil && s.rival.twin && !s.rival.ofOpenGate && got == bucketowner.StateOpen:
			want = got // the original has restarted, and now looks like an old snapshot of its twin
		case s != c.chosen || c.suspended:
		case hasTwin:
			w.count("gates closed by a twin")
		case c.contested && got == bucketowner.StateClosed:
			w.count("gates closed by a rival")
		default:
			want, rule = bucketowner.StateOpen, ruleStaysShut
		}
		if got != want {
			w.violation(rule, "the gate of %s is %s, want %s", s, got, want)
		}
		reported, err := bucketowner.ReadStatus(w.background(), s.rawMeta)
		if err != nil || reported.State != got || got == bucketowner.StateClosed && (reported.Reason == "" || reported.Command == "") {
			w.violation(ruleReported, "the gate of %s is %s, but its status is %+v (error: %v)", s, got, reported, err)
		}
	}
}
