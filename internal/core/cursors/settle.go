package cursors

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file writes the updates that settle messages, and keeps the index of the leaves in step with them.
//
// A leaf by offset changes atomically with its LeafDue. In a chain that is not always possible: when its key is due depends on
// concurrent updates of the leaf, and on whether another leaf follows. What the result of the update shows to be missing is written
// afterwards. If that fails, so does the settlement, and the request's repeat calls RepairChains.
//
// If no repeat comes, the key waits until the claim would have expired, as if the request had never arrived.
//
// Rejected alternatives:
//   - A transaction for every update of a chain on DynamoDB. It doubles the write units, and a worker's concurrent releases of
//     one key would cancel each other.
//   - Writing the LeafDue before the update. A claim could find the leaf still blocked, and replace the entry by a late one.

// Settlement is an update that finishes messages of one cursor record, or changes when they are due.
type Settlement struct {
	// Update is a record.AckUpdate or a record.ClaimUpdate.
	Update meta.Op
	// Read is the record as the caller has read it, and may be stale. It is required for a leaf.
	Read *record.Cursor
	// Commit, unless nil, writes ops in one transaction with any of the caller's own, and returns the result of the first, which is
	// Update. The others are unconditional. They leave nothing to repair, so use Commit if no repeat would call RepairChains.
	Commit func(ops []meta.Op) (meta.Result, error)
	// Joint, unless nil, is the transaction that has Update. It excludes Commit.
	Joint *Joint

	// StartsChain is set if Read is known to be the first leaf of its chain. That can save a write.
	StartsChain bool
	// KeepsInFlight is set if Update only moves messages from one claim to another, and so unblocks none. That can save a write too.
	KeepsInFlight bool
	// EmptyUntil is when the key of Read's chain gets its next rate limit token, or 0 unless it is known to have none.
	EmptyUntil queue.Millis
}

// Joint is one transaction for all Settlements that point to it. If it fails, each of them gets its error.
type Joint struct {
	// Ops are further writes. They must be unconditional.
	Ops []meta.Op
	// Commit is like that of a Settlement, but ops begin with all updates, and it returns the result of each.
	Commit func(ops []meta.Op) ([]meta.Result, error)
}

// HasCommit reports whether the caller writes the transaction.
func (st *Settlement) HasCommit() bool {
	return st.Commit != nil || st.Joint != nil && st.Joint.Commit != nil
}

// Settled is the result of a Settlement.
type Settled struct {
	// Before and After are the record around the update. After is nil unless the update is known to have taken effect.
	Before, After *record.Cursor
	// Err is the error of the update. If After is set, it is instead an OutcomeUnknown error of the writes that follow.
	Err error
}

// Settle makes one attempt at an update. If it succeeds, claims find the messages as soon as they are due, and also those that
// were waiting for them. Settle deletes a leaf whose messages are all done, and splits a record that has grown too large.
func (s *Store) Settle(ctx context.Context, sub *record.Subscription, st Settlement) Settled {
	w := s.planSettlement(sub, st)
	s.writeOne(ctx, sub, &w)
	writes := []settlementWrite{w}
	s.maintain(ctx, sub, writes)
	return writes[0].Settled
}

// SettleAll is Settle for distinct records of one cursor. Those without further writes share transactions, unless
// Deps.TuneForDynamoDB is set. The Settlements of a Joint must be adjacent.
func (s *Store) SettleAll(ctx context.Context, sub *record.Subscription, all []Settlement) []Settled {
	writes := make([]settlementWrite, len(all))
	var shared []*settlementWrite
	var separate [][]*settlementWrite
	var groups [][]meta.Op
	for i, st := range all {
		writes[i] = s.planSettlement(sub, st)
		switch w := &writes[i]; {
		case st.Joint != nil && i > 0 && st.Joint == all[i-1].Joint:
			separate[len(separate)-1] = append(separate[len(separate)-1], w)
		case s.TuneForDynamoDB || st.Commit != nil || st.Joint != nil:
			separate = append(separate, []*settlementWrite{w})
		default:
			shared, groups = append(shared, w), append(groups, s.opsOf(w))
		}
	}
	results, errs := s.writeGroups(ctx, groups)
	for i, w := range shared {
		w.setResult(results[i], errs[i])
	}
	parallel.For(len(separate), func(i int) { s.writeOne(ctx, sub, separate[i]...) })
	s.maintain(ctx, sub, writes)

	settled := make([]Settled, len(writes))
	for i := range writes {
		settled[i] = writes[i].Settled
	}
	return settled
}

// settlementWrite is a Settlement in progress.
type settlementWrite struct {
	Settlement
	Settled
	// indexedAt, unless 0, is a time by which the update's own write leaves the record in the index.
	indexedAt queue.Millis
}

// planSettlement chooses the LeafDue that is written together with the update.
func (s *Store) planSettlement(sub *record.Subscription, st Settlement) settlementWrite {
	w := settlementWrite{Settlement: st}
	switch {
	case st.Read == nil || st.Read.Leaf == "":
	case st.Read.Chain() == "":
		w.indexedAt = earlierDue(sub, st.Read, st.Update)
	case st.HasCommit():
		w.indexedAt = s.nextTurn(sub, 1) // early enough whatever else happens to the chain
	case !s.TuneForDynamoDB: // the transaction saves a commit, unless a concurrent update changes the result
		if after, err := Preview(st.Read, st.Update); err == nil && after.Due(sub) != 0 {
			w.indexedAt = s.chainDue(sub, &st, st.Read, after)
		}
	case extendsUnordered(sub, st.Update): // a repeat could not tell that the first attempt has shortened the claim
		w.indexedAt = earlierDue(sub, st.Read, st.Update)
	}
	return w
}

// opsOf returns the ops that have to be written atomically.
func (s *Store) opsOf(w *settlementWrite) []meta.Op {
	if w.indexedAt == 0 {
		return []meta.Op{w.Update}
	}
	return []meta.Op{w.Update, s.PutLeafDue(w.Read, w.indexedAt)}
}

// writeOne makes one write: that of a single settlement, or that of a Joint.
func (s *Store) writeOne(ctx context.Context, sub *record.Subscription, writes ...*settlementWrite) {
	switch w := writes[0]; {
	case w.Joint != nil:
		s.writeJoint(ctx, w.Joint, writes)
	case w.Commit != nil:
		w.setResult(w.Commit(s.opsOf(w)))
	case w.indexedAt == 0:
		w.setResult(s.Meta.Apply(ctx, w.Update))
	case w.Read.Shard() != "":
		w.setResult(s.writeInShard(ctx, sub, w))
	default:
		w.setResult(s.WriteAtomically(ctx, s.opsOf(w)))
	}
}

func (s *Store) writeJoint(ctx context.Context, joint *Joint, writes []*settlementWrite) {
	groups := make([][]meta.Op, len(writes))
	for i, w := range writes {
		groups[i] = s.opsOf(w)
	}
	commit := joint.Commit
	if commit == nil {
		commit = func(ops []meta.Op) ([]meta.Result, error) { return s.transact(ctx, ops) }
	}
	results, err := commit(append(joinGroups(groups), joint.Ops...))
	if err != nil {
		results = make([]meta.Result, len(writes))
	}
	for i, w := range writes {
		w.setResult(results[i], err)
	}
}

func (w *settlementWrite) setResult(res meta.Result, err error) {
	w.After, w.Err = After(res, err)
	if before, _ := res.Before.(*record.Cursor); err == nil {
		w.Before = cmp.Or(before, w.Read)
	}
}

// maxShardAttempts limits the attempts to update a distributed leaf without a transaction.
const maxShardAttempts = 3

// writeInShard updates a distributed leaf, if possible without a new LeafDue, because all shards share the index's write units.
// The leaf is in the index early enough while it has a retry that is due no later, so the update is made conditional on that
// retry. The claim that takes the retry then sees the update when it writes the next LeafDue.
func (s *Store) writeInShard(ctx context.Context, sub *record.Subscription, w *settlementWrite) (meta.Result, error) {
	leaf := w.Read
	for range maxShardAttempts {
		u, ok := whileDueBy(leaf, w.Update, w.indexedAt)
		if !ok {
			break
		}
		res, err := s.Meta.Apply(ctx, u)
		failed, conflict := meta.AsConditionFailed(err)
		if !conflict {
			return res, err
		}
		leaf = Current(failed)
		if _, err := Preview(leaf, w.Update); err != nil {
			return meta.Result{}, err
		}
		w.indexedAt = queue.Earlier(w.indexedAt, earlierDue(sub, leaf, w.Update))
	}
	return s.WriteAtomically(ctx, s.opsOf(w))
}

// whileDueBy returns update with the further condition that leaf still has one of its retries that are due by the given time.
func whileDueBy(leaf *record.Cursor, update meta.Op, at queue.Millis) (u record.ClaimUpdate, ok bool) {
	switch update := update.(type) {
	case record.ClaimUpdate:
		u = update
	case record.AckUpdate:
		var err error
		if u, err = CombineUpdates(leaf, []record.AckUpdate{update}); err != nil {
			return u, false
		}
	}
	for _, r := range slices.Backward(leaf.Retries) { // claims take the last one last
		if r.NotBefore <= at && !IsDeferred(r) && !slices.Contains(u.DropRetries, r) {
			u.DropRetries, u.AddRetries = append(slices.Clip(u.DropRetries), r), append(slices.Clip(u.AddRetries), r)
			return u, true
		}
	}
	return u, false
}

// CombineUpdates returns one update of cur with the effect of updates of distinct claims. Unlike those, it is conditional on the
// claims being exactly as in cur. The error is the failed condition of one of the updates.
func CombineUpdates(cur *record.Cursor, updates []record.AckUpdate) (record.ClaimUpdate, error) {
	u := EmptyUpdate(cur)
	for _, update := range updates {
		claim, exists := cur.Claims[update.Claim]
		if !exists || update.All {
			if _, err := Preview(cur, update); err != nil {
				return u, err
			}
		}
		// In a record that has nothing but the claim, all that the update leaves is the claim's.
		after, err := Preview(&record.Cursor{Claims: map[queue.ClaimID]record.Claim{claim.ID: claim}}, update)
		if err != nil {
			return u, err
		}
		u.Drop, u.Wake = append(u.Drop, claim), update.Wake
		if rest, ok := after.Claims[claim.ID]; ok {
			u.Add = append(u.Add, rest)
		}
		u.AddRetries = append(u.AddRetries, after.Retries...)
		u.Done = append(u.Done, record.JoinRanges(DoneIn(after))...)
	}
	return u, nil
}

// earlierDue returns the first time at which an update of cur makes messages due that were due later, or 0 if there are none.
func earlierDue(sub *record.Subscription, cur *record.Cursor, update meta.Op) (at queue.Millis) {
	switch u := update.(type) {
	case record.AckUpdate: // the update applies whatever the claim's expiry is by then, so every release counts
		for i := range u.Release {
			at = queue.Earlier(at, max(u.Release[i].NotBefore, 1))
		}
		claim := cur.Claims[u.Claim]
		dueLater := func(p record.Part) bool { // an excuse lifts the backoff
			return p.Expires > u.Until || u.SetExcuse && sub.RedeliverAt(claim.Attempt, p) > u.Until
		}
		if len(u.Extend) > 0 && slices.ContainsFunc(claim.Parts, dueLater) {
			at = queue.Earlier(at, u.Until)
		}
	case record.ClaimUpdate:
		note := func(r record.OffsetRange, due queue.Millis) {
			if replacesLater(sub, &u, r, due) {
				at = queue.Earlier(at, max(due, 1))
			}
		}
		for i := range u.AddRetries {
			note(u.AddRetries[i].OffsetRange, u.AddRetries[i].NotBefore)
		}
		for _, claim := range u.Add {
			for _, p := range claim.Parts {
				note(p.OffsetRange, sub.RedeliverAt(claim.Attempt, p))
			}
		}
	}
	return at
}

// replacesLater reports whether u replaces an entry in which some of the offsets were due after the given time.
func replacesLater(sub *record.Subscription, u *record.ClaimUpdate, offsets record.OffsetRange, due queue.Millis) bool {
	for _, claim := range u.Drop {
		for _, p := range claim.Parts {
			if p.Overlaps(offsets) && sub.RedeliverAt(claim.Attempt, p) > due {
				return true
			}
		}
	}
	return slices.ContainsFunc(u.DropRetries, func(r record.Retry) bool { return r.Overlaps(offsets) && r.NotBefore > due })
}

// chainDue returns the time for the LeafDue of a chain after an update of one of its leaves, or 0 if it needs no new one.
func (s *Store) chainDue(sub *record.Subscription, st *Settlement, before, after *record.Cursor) queue.Millis {
	if st.KeepsInFlight && earlierDue(sub, before, st.Update) == 0 {
		return 0
	}
	due := after.Due(sub)
	if due != 0 && st.StartsChain && !sub.OrderedByKey() {
		if was := DueWithin(sub, before, KeyWindow(sub)); was != 0 && was <= s.Clock.Millis() {
			return 0 // the chain was waiting for its turn or for tokens, and not for this update
		}
	}
	return max(s.nextTurn(sub, max(due, 1)), st.EmptyUntil) // after a finished leaf, the next one may be due at once
}

// maintain makes the writes that the results of the updates call for.
func (s *Store) maintain(ctx context.Context, sub *record.Subscription, writes []settlementWrite) {
	var entries, deletes []meta.Op
	var chains []ChainUpdate
	var incomplete []*settlementWrite
	for i := range writes {
		w := &writes[i]
		if w.After == nil || w.After.Leaf == "" {
			continue
		}
		needsEntry := func(at queue.Millis) bool { return at != 0 && (w.indexedAt == 0 || at < w.indexedAt) }
		switch finished := w.After.Due(sub) == 0; {
		case w.After.Chain() != "":
			s.ForgetChain(sub.ID, w.After.Segment, w.After.Chain())
			if at := s.chainDueAfter(sub, w); finished || needsEntry(at) {
				chains, incomplete = addChainUpdate(chains, sub, w.After, at), append(incomplete, w)
			}
		case finished:
			deletes = append(deletes, deleteLeaf(w.After))
		default:
			if at := earlierDue(sub, w.Before, w.Update); needsEntry(at) { // the claim was extended after it was read
				entries, incomplete = append(entries, s.PutLeafDue(w.After, at)), append(incomplete, w)
			}
		}
	}
	if len(incomplete) > 0 {
		err := s.writeIndex(ctx, sub, incomplete[0].After.Segment, entries, chains)
		for _, w := range incomplete {
			if !w.HasCommit() || w.After.Chain() == "" { // otherwise the chain is due, and the next claim does the rest
				w.Err = err
			}
		}
	}
	// A finished leaf without a chain holds nothing back. If it stays, a claim deletes it: when its LeafDue is due, or as soon as
	// the segment is otherwise drained.
	s.WriteAll(ctx, deletes)

	for i := range writes {
		if w := &writes[i]; w.After != nil && w.Before != nil && s.needsSplit(sub, w.Before, w.After) {
			s.SplitByOffset(ctx, sub, w.After)
		}
	}
}

// chainDueAfter is chainDue for an update that has taken effect. It spares the chain a visit in vain if the update has unblocked nothing.
func (s *Store) chainDueAfter(sub *record.Subscription, w *settlementWrite) queue.Millis {
	at := s.chainDue(sub, &w.Settlement, w.Before, w.After)
	u, isAck := w.Update.(record.AckUpdate)
	switch due := w.After.Due(sub); {
	case !isAck || at == 0 || due == 0 || len(u.Release) > 0:
	case extendsUnordered(sub, u):
		return earlierDue(sub, w.Before, u)
	case sub.OrderedByKey() && len(u.Extend) == 0 && due > s.Clock.Millis() && due >= w.Before.Due(sub) &&
		len(rangeset.Subtract(rangeset.Union(u.Done), HeldBy(w.Before, u.Claim))) == 0: // no repeat, and the key is still in flight
		return 0
	}
	return at
}

// extendsUnordered reports whether an update only changes the expiry of a claim whose messages are due independently of the others of their key.
func extendsUnordered(sub *record.Subscription, update meta.Op) bool {
	u, ok := update.(record.AckUpdate)
	return ok && !sub.OrderedByKey() && len(u.Done)+len(u.Release) == 0
}

// needsSplit reports whether the request that has settled messages should split their record. Many requests see a large record,
// but only the one that took it past a multiple of the limit splits it.
func (s *Store) needsSplit(sub *record.Subscription, before, after *record.Cursor) bool {
	if after.Chain() != "" || after.Leaf == "" && sub.TracksKeys() { // only claims split such a first record
		return false
	}
	return after.EstimatedSize()/s.MaxCursorBytes > max(1, before.EstimatedSize()/s.MaxCursorBytes)
}

// addChainUpdate adds the maintenance for one leaf to that of its chain.
func addChainUpdate(updates []ChainUpdate, sub *record.Subscription, leaf *record.Cursor, dueAt queue.Millis) []ChainUpdate {
	i := slices.IndexFunc(updates, func(u ChainUpdate) bool { return u.Chain == leaf.Chain() })
	if i < 0 {
		i, updates = len(updates), append(updates, ChainUpdate{Chain: leaf.Chain(), MayBeEmpty: true})
	}
	u := &updates[i]
	u.DueAt = queue.Earlier(u.DueAt, dueAt)
	if leaf.Due(sub) == 0 {
		u.Finished = append(u.Finished, leaf)
	} else {
		u.MayBeEmpty = false
	}
	return updates
}

// writeIndex writes LeafDue records and updates chains, with retries. It follows updates that have taken effect, so it reports
// a failure as an unknown outcome.
func (s *Store) writeIndex(ctx context.Context, sub *record.Subscription, seg queue.SegmentID, entries []meta.Op, chains []ChainUpdate) (err error) {
	retry := NewRetry()
	for range retry.Attempts(ctx) {
		_, errs := s.WriteAll(ctx, entries)
		if err = FirstFailure(errs); err == nil {
			_, err = s.UpdateChains(ctx, sub.ID, seg, chains)
		}
		if !queue.Retryable(err) || queue.Is(err, queue.KindCanceled) {
			break
		}
	}
	return queue.Unsure(err, true)
}

// RepairChains does for distinct chains what Settle does after its update. A request calls it if it finds its messages settled
// already, because an earlier attempt may have stopped after the update.
func (s *Store) RepairChains(ctx context.Context, sub *record.Subscription, seg queue.SegmentID, chains []record.Chain) error {
	updates, err := parallel.Map(chains, func(chain record.Chain) (ChainUpdate, error) {
		first, err := s.QueryLeaf(ctx, record.FirstLeaf(sub.ID, seg, chain, 0))
		if first == nil {
			return ChainUpdate{Chain: chain, MayBeEmpty: true, DueAt: s.nextTurn(sub, 1)}, err
		}
		return addChainUpdate(nil, sub, first, s.nextTurn(sub, max(first.Due(sub), 1)))[0], nil
	})
	if err != nil {
		return queue.Unsure(err, true)
	}
	return s.writeIndex(ctx, sub, seg, nil, updates)
}
