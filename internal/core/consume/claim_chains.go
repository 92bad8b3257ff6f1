package consume

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/ratelimit"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file claims from the chains of a round-robin subscription. A chain often yields only one message, so the claims of many
// chains share a transaction, and so do their changes of the index.

const (
	// maxBilledLeaves limits the leaves of a transaction with Deps.TuneForDynamoDB. A concurrent write to any of its records
	// cancels a DynamoDB transaction, and all of them are billed.
	maxBilledLeaves = 10
	// maxBatchAttempts is how many batches of one search may fail before it writes each leaf separately.
	maxBatchAttempts = 2
)

// errBatchDiscarded means that the staged claims were not written, and that the search of the index must start again.
var errBatchDiscarded = errors.New("the staged claims were discarded")

// chainBatch collects the writes of one search of the index.
//
// A staged plan is added to the responses at once, so that the next one is planned with the remaining budget. If the transaction
// fails, the responses are restored.
type chainBatch struct {
	g    *claimGroup
	turn *segmentTurn
	// maxLeaves is how many leaves a transaction may update. With 0 nothing is staged, and each leaf is written at once.
	maxLeaves int

	staged []stagedPlan
	// restore undoes the staging. It is nil if nothing has been planned since the last write.
	restore func()
	// visits are the chains whose index entries have yet to move. Those from settled on depend on the staged plans.
	visits  []*chainVisit
	settled int
	// backlogged is set if more entries are due than the page that is being visited holds. moves counts the calls of moveChain.
	backlogged bool
	moves      int
}

// stagedPlan is the plan of a leaf, with the leaf as the plan leaves it.
type stagedPlan struct {
	*plan
	after *record.Cursor
	visit *chainVisit
}

// chainVisit is one visit of a chain.
type chainVisit struct {
	cursors.ChainUpdate
	// keepsPlace is set if the chain's index entries stay as they are.
	keepsPlace bool
	// hasAcks is set if piggybacked acks may have unblocked the chain. It then needs a new index entry: a concurrent claim that
	// still saw it blocked replaces the old ones by one for the end of the visibility timeout.
	hasAcks bool
	// indexed is set if the chain's entries are early enough in spite of those acks.
	indexed bool
}

// batchSize returns chainBatch.maxLeaves for a search, after the given number of failed batches.
func (g *claimGroup) batchSize(failures int) int {
	switch {
	case failures >= maxBatchAttempts, g.fifo(): // a FIFO claim follows a key beyond its chain before it takes the next key
		return 0
	case g.s.SeparateTokenWrites && g.sub.HasRateLimit():
		return 0
	case !g.s.TuneForDynamoDB:
		return meta.MaxTransactOps
	case g.sub.HasRateLimit(): // the tokens need a transaction anyway
		return maxBilledLeaves
	case g.ownsChains():
		return parallel.Limit
	}
	return 0
}

// readBuckets reads the token buckets of several chains in one store call.
func (b *chainBatch) readBuckets(ctx context.Context, due []*dueLeaf) error {
	if !b.turn.allowance.LimitsKeys() || b.g.Satisfied() {
		return nil
	}
	var keys []uint64
	for _, d := range due {
		if key := d.chain().Number(); d.leaf != nil && key != ratelimit.Total {
			keys = append(keys, key)
		}
	}
	return b.turn.allowance.Preload(ctx, keys)
}

// claimChain claims from one key's chain, and moves the chain behind the other due chains.
func (b *chainBatch) claimChain(ctx context.Context, d *dueLeaf) error {
	g, turn, wanted, conflicts := b.g, b.turn, b.g.MessagesLeft, b.g.conflicts
	if b.restore == nil {
		b.restore = g.snapshot(turn)
	}
	v := &chainVisit{ChainUpdate: cursors.ChainUpdate{Chain: d.chain(), Replaces: d.items}}
	var wasDue queue.Millis
	if d.leaf != nil {
		wasDue = cursors.DueWithin(g.sub, d.leaf, cursors.KeyWindow(g.sub))
		ahead, err := g.countInAncestors(ctx, turn, v.Chain)
		if err != nil {
			return err
		}
		if v.DueAt, err = b.claimAlongChain(ctx, v, d.leaf, ahead); err != nil {
			return err
		}
		if ahead > 0 {
			v.DueAt = g.now // an ack in an earlier segment does not update this segment's index, so the chain stays due
		}
	}
	v.MayBeEmpty, v.DueAt = v.DueAt == 0, max(v.DueAt, g.now)
	if !v.MayBeEmpty && g.MessagesLeft == wanted && max(v.DueAt, turn.keyEmptyUntil(v.Chain)) <= g.now {
		// A chain that yielded nothing keeps its place, unless so many do that they would hide the others.
		turn.emptyLeaves++
		v.keepsPlace = turn.emptyLeaves <= cursors.MaxDueLeaves/2 && len(v.Finished) == 0
	}
	switch {
	case len(d.items) == 0:
		v.keepsPlace, v.indexed = len(v.Finished) == 0, g.staysInIndex(v, wasDue)
	case g.MessagesLeft == wanted && (v.DueAt > g.now || v.MayBeEmpty) && len(v.Finished) == 0 && g.leavesEntryToOthers(ctx, turn, d, g.conflicts > conflicts):
		v.keepsPlace = true
		turn.emptyLeaves++
	}
	if g.MessagesLeft == wanted && b.servedByOther(d) {
		v.keepsPlace = true
		turn.emptyLeaves += cursors.MaxDueLeaves / maxServedByOthers
		g.noteDue(g.s.Clock.Millis() + 1) // the search may end before chains that are due
	}
	return b.endVisit(ctx, v)
}

// dueAfterEntries returns when a chain became due if its entries are left over from before its last turn and the index has a backlog, or else 0.
//
// Each turn writes two entries: the claim's for its expiry, and the release's. If both gave the chain another turn, the index would
// grow for as long as it has a backlog. So a leftover only moves to the chain's due time, where all of them merge.
func (b *chainBatch) dueAfterEntries(d *dueLeaf) queue.Millis {
	const (
		minAge          = 10 * time.Second // an entry may be a little early anyway, and moving it takes two writes
		movesPerMessage = 8                // after a pause all entries may be early, which must not delay the response
	)
	g := b.g
	if !b.backlogged || d.chain() == "" || d.leaf == nil || len(d.items) == 0 || b.moves >= movesPerMessage*g.MessagesLeft {
		return 0
	}
	latest, _ := d.items[len(d.items)-1].Record.(*record.LeafDue)
	if due := d.leaf.Due(g.sub); due <= g.now && due.Sub(max(latest.At, d.nextAt)) >= minAge {
		return due
	}
	return 0
}

// moveChain replaces a chain's entries by one at the time when it became due, without claiming from it.
func (b *chainBatch) moveChain(ctx context.Context, d *dueLeaf, due queue.Millis) error {
	b.moves++
	b.g.leaveUnfinished() // the chain has messages, even if those behind it yield none
	return b.endVisit(ctx, &chainVisit{ChainUpdate: cursors.ChainUpdate{Chain: d.chain(), DueAt: due, Replaces: d.items}})
}

// endVisit adds a visit to the batch, and writes the batch if it is complete.
func (b *chainBatch) endVisit(ctx context.Context, v *chainVisit) error {
	b.visits = append(b.visits, v)
	switch {
	case b.shufflesChains() && len(b.visits) < parallel.Limit: // their index entries move concurrently
	case b.maxLeaves == 0, len(b.visits) >= meta.MaxTransactOps:
		return b.flush(ctx)
	case b.full():
		return b.writeClaims(ctx)
	}
	return nil
}

// hasVisited reports whether a chain has unwritten changes. Its further LeafDue records are left to the next claim.
func (b *chainBatch) hasVisited(chain record.Chain) bool {
	return slices.ContainsFunc(b.visits, func(v *chainVisit) bool { return v.Chain == chain })
}

// full reports whether the transaction has no room for another leaf and the bucket of its key.
func (b *chainBatch) full() bool {
	buckets := 0
	if a := b.turn.allowance; a != nil {
		buckets = a.ReservedBuckets() + 1
	}
	return b.maxLeaves > 0 && (len(b.staged) >= b.maxLeaves || len(b.staged)+1+buckets > meta.MaxTransactOps)
}

// claimAlongChain claims from a leaf and those after it, until the rest of the key's messages are blocked. ahead counts
// the key's unfinished messages that precede the leaf. It returns when the chain is due again, or 0 if it has nothing
// left.
func (b *chainBatch) claimAlongChain(ctx context.Context, v *chainVisit, leaf *record.Cursor, ahead int) (dueAt queue.Millis, err error) {
	g, turn, claim := b.g, b.turn, b.g.claimRecord
	if b.maxLeaves > 0 {
		claim = func(ctx context.Context, a *recordAttempt) (attemptResult, error) { return b.stage(ctx, v, a) }
	}
	var from queue.Offset
	rest, severalLeaves, unfilled := g.s.Cursors.NewChainReader(g.sub, turn.seg.ID, v.Chain).After(leaf), false, 0
	for window, chosen := cursors.KeyWindow(g.sub), g.sub.OrderedByKey(); leaf != nil && ahead < window; {
		if !chosen && g.hasDueRedeliveries(leaf) {
			if from, err = g.chooseLeafOfChain(ctx, leaf, ahead); err != nil {
				return 0, err
			}
			chosen = true
		}
		if !g.Satisfied() && !b.full() && leaf.LeafRange().Lo >= from {
			v.hasAcks = v.hasAcks || g.hasAcksFor(leaf)
			wanted := g.MessagesLeft
			r, err := g.claimFromLeafWith(ctx, turn, leaf, ahead, claim)
			if err != nil {
				return 0, err
			}
			leaf, unfilled = r.cur, unfilled+r.ackedInChain-(wanted-g.MessagesLeft)
		}
		if n := cursors.WindowShare(g.sub, leaf); n > 0 {
			leafDue := cursors.DueWithin(g.sub, leaf, window-ahead)
			dueAt, ahead = min(cmp.Or(dueAt, leafDue), leafDue), ahead+n
		} else if leaf != nil {
			v.Finished = append(v.Finished, leaf)
		}
		if ahead >= window {
			if severalLeaves && unfilled > 0 && !g.sub.OrderedByKey() {
				dueAt = g.now // a concurrent ack in another leaf may have seen this one's messages as unfinished too
			}
			return dueAt, g.continueMessageGroup(ctx, turn, leaf)
		}
		if leaf, err = rest.Next(ctx, window-ahead); err != nil {
			return 0, err
		}
		severalLeaves = true
	}
	return dueAt, nil
}

// stage is claimRecord for a leaf whose update joins the batch. Its result has the leaf as that update will leave it.
func (b *chainBatch) stage(ctx context.Context, v *chainVisit, a *recordAttempt) (attemptResult, error) {
	g := b.g
	leaf, err := g.revertExpired(ctx, a.cur)
	if err != nil {
		return a.end(nil), err
	}
	leaf, err = g.deadLetterExhausted(ctx, a, leaf)
	g.fail(err) // messages that cannot be moved now stay in the leaf, and others are still claimed
	if leaf == nil {
		return a.end(nil), nil
	}
	p, err := g.plan(ctx, a, leaf)
	if err != nil {
		return a.end(nil), err
	}
	if p.hasChanges() {
		if len(p.view.AgedIn(p.update.Done)) > 0 { // counting these takes a transaction of its own
			b.discard()
			return a.end(nil), errBatchDiscarded
		}
		if leaf, err = cursors.Preview(leaf, &p.update); err != nil {
			b.discard()
			return a.end(nil), err
		}
		b.staged = append(b.staged, stagedPlan{p, leaf, v})
		g.acceptClaims(p)
	}
	g.noteFindings(p)
	return a.end(leaf), nil
}

// snapshot returns a function that removes from the responses whatever has been staged since the call.
func (g *claimGroup) snapshot(turn *segmentTurn) (restore func()) {
	passes := g.members
	saved := make([]claimPass, len(passes))
	for i, c := range passes {
		saved[i].Budget, saved[i].claims, saved[i].lookahead = c.Budget, c.claims, c.lookahead.Clone()
		saved[i].takenOver, saved[i].isolationBySegment = maps.Clone(c.takenOver), maps.Clone(c.isolationBySegment)
	}
	budget, atInFlightLimit, before := g.Budget, g.atInFlightLimit, turn.leafSearch
	return func() {
		for i, c := range passes {
			c.lookahead = saved[i].lookahead
			c.Budget, c.claims = saved[i].Budget, saved[i].claims
			c.takenOver, c.isolationBySegment = saved[i].takenOver, saved[i].isolationBySegment
		}
		g.Budget, g.atInFlightLimit = budget, atInFlightLimit
		turn.inFlightElsewhere, turn.leafClaims, turn.emptyLeaves = before.inFlightElsewhere, before.leafClaims, before.emptyLeaves
	}
}

// discard drops the staged plans, their tokens, and the changes of the index that depend on them.
func (b *chainBatch) discard() {
	b.restore()
	b.turn.allowance.Reset()
	b.staged, b.restore, b.visits = nil, nil, b.visits[:b.settled]
}

// writeClaims writes the staged plans and their tokens in one transaction. After a conflict it returns errTokensTaken if the
// subscription has a rate limit, because the other claim has probably changed the buckets too, and otherwise errBatchDiscarded.
func (b *chainBatch) writeClaims(ctx context.Context) error {
	g, allowance := b.g, b.turn.allowance
	if g.ownsChains() {
		return b.writeConcurrently(ctx)
	}
	if len(b.staged) > 0 {
		results, written, err := b.transact(ctx)
		if !written {
			g.contested = append([]meta.Key{b.staged[0].update.Target()}, allowance.Targets()...)
			b.discard()
			switch {
			case queue.Is(err, queue.KindTooLarge):
			case err != nil:
				return err
			case allowance != nil:
				return errTokensTaken
			default:
				g.conflicts++
			}
			return errBatchDiscarded
		}
		allowance.Commit()
		for i, p := range b.staged {
			var stored *record.Cursor
			if results != nil {
				stored, _ = results[i].Item.Record.(*record.Cursor)
			}
			b.acceptWritten(p, stored)
		}
		b.noteExpired(b.staged)
	}
	b.staged, b.restore, b.settled = nil, nil, len(b.visits)
	return nil
}

// acceptWritten follows the write of a staged plan. stored is its leaf afterwards, or nil if that is unknown.
func (b *chainBatch) acceptWritten(p stagedPlan, stored *record.Cursor) {
	g := b.g
	g.wrote = true
	g.acceptAcks(p.plan)
	if stored == nil || unfinishedIn(stored) != unfinishedIn(p.after) {
		p.visit.DueAt, p.visit.indexed = g.now, false // a concurrent ack may have unblocked messages that the plan saw as blocked
	}
}

// noteExpired counts the expired messages that written plans have skipped. The view forgets all others, so it takes a batch at once.
func (b *chainBatch) noteExpired(written []stagedPlan) {
	var done []record.OffsetRange
	for _, p := range written {
		done = append(done, p.update.Done...)
	}
	b.turn.expired = appendExpired(b.turn.expired, b.g.sub, b.turn.view, done)
}

// transact is plan.write for the staged plans. results is nil if the response was lost.
func (b *chainBatch) transact(ctx context.Context) (results []meta.Result, written bool, err error) {
	s := b.g.s
	var ops []meta.Op
	var claims []plannedClaim
	witness := b.staged[0].plan // the transaction is atomic, so one leaf with a claim shows whether it took effect
	for _, p := range b.staged {
		ops, claims = append(ops, p.update), append(claims, p.claims...)
		if len(witness.claims) == 0 {
			witness = p.plan
		}
	}
	ops = append(ops, b.turn.allowance.Ops()...)
	if len(ops) > 1 {
		results, err = s.Meta.Transact(ctx, ops)
	} else {
		results = make([]meta.Result, 1)
		results[0], err = s.Meta.Apply(ctx, ops[0])
	}
	switch _, conflict := meta.AsConditionFailed(err); {
	case conflict:
		return nil, false, nil
	case queue.Is(err, queue.KindOutcomeUnknown), queue.Is(err, queue.KindCanceled):
		_, written, err = witness.resolveUnknownWrite(ctx, err, claims)
		return nil, written, err
	}
	return results, err == nil, err
}

// flush writes the staged plans, and then updates the index for all chains whose claims are written.
func (b *chainBatch) flush(ctx context.Context) error {
	err := b.writeClaims(ctx)
	var updates []cursors.ChainUpdate
	for _, v := range b.visits {
		if until := b.turn.keyEmptyUntil(v.Chain); until > v.DueAt && !v.MayBeEmpty {
			v.DueAt = until
			b.g.noteDue(until)
		}
		if v.indexed {
			delete(b.g.unindexedAcks, v.Chain)
		} else if !v.keepsPlace || v.hasAcks {
			updates = append(updates, v.ChainUpdate)
		}
	}
	b.visits, b.settled = nil, 0
	return cmp.Or(err, b.updateIndex(ctx, updates))
}

// updateIndex moves chains in the index. If that saves a commit, it also does the work of flushLeafClaims.
func (b *chainBatch) updateIndex(ctx context.Context, updates []cursors.ChainUpdate) error {
	s, turn := b.g.s, b.turn
	ops, err := s.Cursors.UpdateChains(ctx, b.g.sub.ID, turn.seg.ID, updates)
	if err != nil {
		return err
	}
	for _, u := range updates {
		delete(b.g.unindexedAcks, u.Chain)
	}
	deletes := len(ops)
	if b.maxLeaves > 0 && !s.TuneForDynamoDB && turn.leafClaims > 0 && deletes%meta.MaxTransactOps != 0 {
		ops = append(ops, s.leafClaimsUpdate(turn))
	}
	results, errs := s.Cursors.WriteAll(ctx, ops)
	if len(ops) > deletes && errs[deletes] == nil {
		turn.first, _ = results[deletes].Item.Record.(*record.Cursor)
		turn.leafClaims = 0
	}
	return cmp.Or(cursors.FirstFailure(errs), b.g.yieldIfOvertaken(errs[:deletes]))
}
