package sim

import (
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// Tenants is the element of Options.Often that is like Distributions, but with slow jobs of a few keys. Their limit or order blocks the
// backlog, so that sorts move it to shared leaves and chains (see claim_sort.go in package consume).
const Tenants = "tenants"

func (l *workload) setUpTenants(s *subSpec) {
	rng := l.w.rng
	l.distributions.keys, l.distributions.willHold = pick(l, []int{20, 30, 60}), false
	s.config.MaxInFlight, s.config.VisibilityTimeout = 0, time.Duration(10+rng.IntN(50))*time.Second
	if l.w.backlogKind() == limitedBacklog {
		s.config.MaxInFlightPerKey, s.config.Fair = 1+rng.IntN(3), rng.IntN(3) == 0
	}
}

// countSorts counts the moves to shared leaves and to chains, and the updates of a chain that both finish and claim messages.
func (t *txn) countSorts(c *cursorChange) {
	w, kind := t.m.w, string(t.m.w.backlogKind())
	if !t.m.subs[c.sub].TracksKeys() {
		return
	}
	before, after := c.rootDistributions()
	shares := slices.ContainsFunc(c.created, isDistributedLeaf)
	chains := slices.ContainsFunc(c.created, func(leaf *record.Cursor) bool { return leaf.Chain() != "" })
	moves := chains && before != after // an ordinary split keeps the distribution
	sources := 0
	for _, changed := range t.cursors {
		if leaf, _ := changed.before.(*record.Cursor); chains && isDistributedLeaf(leaf) {
			sources++
		}
	}
	var movesClaims, acks, claims bool
	for off, was := range c.before {
		is, unfinished := c.after[off]
		acks = acks || !unfinished && was.claim != nil && t.m.acked[was.claim.ID][off]
		if unfinished && c.record[off].Chain() != "" {
			movesClaims, claims = movesClaims || moves && is.claim != nil, claims || c.claimedNow(off)
		}
	}
	w.countEvents(map[string]bool{
		kind + " spills":                             shares && !c.distributes(),
		kind + " sorts":                              c.distributes(),
		kind + " backlogs moved to chains":           moves,
		kind + " moves from shared leaves to chains": sources > 0,
		kind + " chains continued by an ack":         acks && claims,
		"sorts into shards":                          c.distributes() && after.State == record.DistributionWritten,
		"sorts without shards":                       c.distributes() && after.State != record.DistributionWritten,
		"sorts that move every key":                  moves && after.State == record.DistributionSorting,
		"claims moved by a sort":                     movesClaims,
		"moves from several shared leaves":           sources > 1,
		"moves from a shared leaf alone":             sources > 0 && c.root == nil,
		"moves to chains in a successor":             moves && len(t.m.ancestry(c.seg)) > 1,
		"moves to chains that arrive late":           moves && t.m.cause.late,
	})
}
