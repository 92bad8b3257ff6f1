package dynamometa

import (
	"encoding/hex"
	"maps"
	"slices"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxPathEdits limits the entries of one map that an update addresses individually, because an expression is limited to
// 4 KB. Above it the whole map is replaced, on condition that it has not changed since it was read.
const maxPathEdits = 40

// edit changes one entry of a cursor's map. old is the expected value, or nil for no condition. next is the new value,
// or nil to remove the entry.
type edit struct {
	name      string
	old, next types.AttributeValue
}

// editOf returns the edit for an entry, and adds one if there is none.
func editOf(list *[]edit, name string) *edit {
	i := slices.IndexFunc(*list, func(e edit) bool { return e.name == name })
	if i < 0 {
		i = len(*list)
		*list = append(*list, edit{name: name})
	}
	return &(*list)[i]
}

// edits are the changes of a cursor's maps.
type edits struct {
	claims, done, retries []edit
}

func (d *edits) fit() bool {
	return len(d.claims) <= maxPathEdits && len(d.done) <= maxPathEdits && len(d.retries) <= maxPathEdits
}

// plan adds the edits to an update. raw is the item that they were computed for, and is needed only if they do not fit.
func (d *edits) plan(e *expr, raw attrs) {
	for _, m := range []struct {
		name string
		list []edit
	}{{curClaims, d.claims}, {curDone, d.done}, {curRetries, d.retries}} {
		if len(m.list) > maxPathEdits {
			replaceMap(e, m.name, raw, m.list)
			continue
		}
		for _, ed := range m.list {
			e.edit(ed, m.name)
		}
	}
	if len(e.set)+len(e.remove) == 0 {
		e.set = append(e.set, e.path(curNext)+" = "+e.path(curNext)) // an update must not be empty
	}
}

// edit adds the change of one entry of a map.
func (e *expr) edit(ed edit, in string) {
	path := e.path(in, ed.name)
	if ed.old != nil {
		e.where(path, " = ", e.val(ed.old))
	}
	if ed.next != nil {
		e.setTo(path, ed.next)
	} else {
		e.drop(path)
	}
}

func replaceMap(e *expr, name string, raw attrs, list []edit) {
	old := objectOf(raw, name)
	next := maps.Clone(old)
	if next == nil {
		next = make(attrs, len(list))
	}
	for _, ed := range list {
		if ed.next != nil {
			next[ed.name] = ed.next
		} else {
			delete(next, ed.name)
		}
	}
	if name == curDone { // a filter adds entries faster than compaction joins them
		f := fields{m: attrs{curDone: mapOf(next)}}
		next = attrs{}
		for _, ed := range doneEdits(f.done()) {
			next[ed.name] = ed.next
		}
	}
	e.where(e.path(name), " = ", e.val(mapOf(old)))
	e.setTo(e.path(name), mapOf(next))
}

// planClaim plans a ClaimUpdate of an existing cursor. cur is the cursor as it was read. If cur is nil, the plan
// guesses that each dropped claim is stored as a single part without acks, and is nil if that cannot be true.
func planClaim(t record.ClaimUpdate, cur *stored) *expr {
	var raw attrs
	if cur != nil {
		raw = cur.raw
	} else if t.SettlesSeveralClaims() {
		return nil // one of them has probably had acks, and a wrong guess costs a write
	}
	d := &edits{}
	claims := objectOf(raw, curClaims)
	for _, c := range t.Drop {
		if cur == nil && len(c.Parts) != 1 {
			return nil
		}
		ed := editOf(&d.claims, c.ID.String())
		ed.old = claims[ed.name]
		if ed.old == nil {
			ed.old = claimAttr(c, 0)
		}
	}
	for _, c := range t.Add {
		ed := editOf(&d.claims, c.ID.String())
		ed.next = claimAttr(c, nextChange(ed.old))
	}
	e := &expr{}
	e.exists()
	if next := afterClaim(t, cur); next != nil && repacks(t, raw, next) {
		e.replaceRanges(raw, next)
	} else {
		d.addRanges(t)
	}
	if cur == nil && !d.fit() {
		return nil
	}
	if t.From != t.To {
		e.where(e.path(curNext), " = ", e.val(number(t.From)))
		e.setTo(e.path(curNext), number(t.To))
	}
	if t.Split != (record.Leaves{}) {
		version := e.path(curLeaves)
		if old := t.Split.Version - 1; old > 0 {
			e.where(version, " = ", e.val(number(old)))
		} else {
			e.where("(attribute_not_exists(", version, ") OR ", version, " = ", e.val(number(old)), ")")
		}
		e.setTo(version, number(t.Split.Version))
		e.setTo(e.path(curLeafEnd), number(t.Split.End))
		e.setDistribution(t.Split.Distribution)
	}
	if t.ClaimedAt != 0 {
		e.setTo(e.path(curLastClaim), number(t.ClaimedAt))
	}
	e.addTo(curLeafClaim, t.LeafClaims)
	d.plan(e, raw)
	return e
}

// afterClaim returns the cursor as an update leaves it, or nil if it was not read.
func afterClaim(t record.ClaimUpdate, cur *stored) *record.Cursor {
	if cur == nil {
		return nil
	}
	next, _, err := t.Change(cur.item)
	if err != nil {
		return nil
	}
	c, _ := next.Record.(*record.Cursor)
	return c
}

// addRanges adds an update's changes of the done ranges and the retries.
func (d *edits) addRanges(t record.ClaimUpdate) {
	d.done = doneEdits(t.Done)
	for _, r := range t.DropRetries {
		editOf(&d.retries, offsetKey(r.Lo)).old = retryAttr(r)
	}
	for _, r := range t.AddRetries {
		if r.Lo < r.Hi {
			editOf(&d.retries, offsetKey(r.Lo)).next = retryAttr(r)
		}
	}
}

// setDistribution replaces or clears the distribution of a cursor that has leaves, and sets the matching layout.
func (e *expr) setDistribution(d record.Distribution) {
	layout, state, at := e.path(attrLayout), e.path(curDistributionState), e.path(curDistributionAt)
	if d == (record.Distribution{}) {
		e.setTo(layout, text(layoutLeaves))
		e.drop(state)
		e.drop(at)
		return
	}
	e.setTo(layout, text(layoutDistributed))
	e.setTo(state, number(uint64(d.State)))
	e.setTo(at, number(d.At))
}

func doneEdits(ranges []span) (out []edit) {
	for _, r := range record.JoinRanges(ranges) {
		out = append(out, edit{name: offsetKey(r.Lo), next: number(r.Hi)})
	}
	return out
}

// planAck plans an AckUpdate from the cursor as it was read and as the update leaves it. Its conditions concern only
// the claim, because only updates of that claim change what it holds.
func planAck(s record.AckUpdate, cur *stored, next *record.Cursor) *expr {
	old := cur.item.Record.(*record.Cursor)
	name := s.Claim.String()
	change := edit{name: name, old: objectOf(cur.raw, curClaims)[name]}
	claim, kept := next.Claims[s.Claim]
	if kept {
		change.next = claimAttr(joinClaimParts(claim, next), nextChange(change.old))
	}
	before := make(map[record.Retry]bool, len(old.Retries))
	for _, r := range old.Retries {
		before[r] = true
	}
	d := &edits{}
	rest := rangesOf(claim)
	for _, r := range next.Retries {
		if !before[r] {
			d.retries = append(d.retries, edit{name: offsetKey(r.Lo), next: retryAttr(r)})
			rest = append(rest, r.OffsetRange)
		}
	}
	// Whatever the claim held, and is now in neither the claim nor a retry, is done.
	rest = record.JoinRanges(rest)
	var done []span
	for _, p := range old.Claims[s.Claim].Parts {
		done = append(done, subtract(p.OffsetRange, 0, rest)...)
	}
	d.done = doneEdits(done)
	e := &expr{}
	e.exists()
	// A release, a change of excuses and an update with All require that nothing was acked since the read.
	if len(s.Release) > 0 || s.SetExcuse || s.All || len(d.done) > maxPathEdits {
		d.claims = []edit{change}
		d.plan(e, cur.raw)
		return e
	}
	// Other acks of the claim may come in between, so the conditions concern only its parts. Messages that are acked
	// meanwhile are done, whatever the parts say.
	if len(s.Extend) == 0 {
		change.next = nil
	}
	prev, updated := mapFields(change.old), mapFields(change.next)
	for _, field := range []string{claimLo, claimHi, claimParts, claimExpires} {
		path := []string{curClaims, name, field}
		if v := prev[field]; v != nil && (updated != nil || field != claimExpires) {
			e.where(e.path(path...), " = ", e.val(v))
		}
		switch {
		case updated[field] != nil:
			e.setTo(e.path(path...), updated[field])
		case updated != nil && prev[field] != nil:
			e.drop(e.path(path...))
		}
	}
	if updated != nil {
		e.stampExtension(name, s.ExtendedAt)
	}
	e.ack(name, d.done)
	return e
}

// planAckBlind plans an AckUpdate without a read, or returns nil if it needs one. It handles:
//
//   - Acks within a claim of one part. Some of the messages may be done already. That is harmless, because every
//     message in the part is either held by the claim or done.
//   - An extension that covers the whole part, and keeps its excuse.
//
// A claim that holds nothing any more may still be stored, so Store.result decides from the response whether the op's
// condition held.
func planAckBlind(s record.AckUpdate) *expr {
	done, extend := record.JoinRanges(s.Done), record.JoinRanges(s.Extend)
	acks := len(extend) == 0 && len(done) > 0 && len(done) <= maxPathEdits
	extends := len(extend) == 1 && len(done) == 0
	if s.All || s.SetExcuse || len(s.Release) > 0 || !acks && !extends {
		return nil
	}
	e := &expr{}
	id := s.Claim.String()
	lo, hi := e.path(curClaims, id, claimLo), e.path(curClaims, id, claimHi)
	if extends {
		e.where(lo, " >= ", e.val(number(extend[0].Lo)))
		e.where(hi, " <= ", e.val(number(extend[0].Hi)))
		e.setTo(e.path(curClaims, id, claimExpires), number(s.Until))
		e.stampExtension(id, s.ExtendedAt)
		return e
	}
	e.where(lo, " <= ", e.val(number(done[0].Lo)))
	e.where(hi, " >= ", e.val(number(done[len(done)-1].Hi)))
	e.ack(id, doneEdits(done))
	return e
}

// stampExtension applies AckUpdate.ExtendedAt to a claim.
func (e *expr) stampExtension(claim string, at queue.Millis) {
	if at != 0 {
		first := e.path(curClaims, claim, claimFirst)
		e.set = append(e.set, first+" = if_not_exists("+first+", "+e.val(number(at))+")")
	}
}

// ack marks ranges of a claim as done and increments its change counter. No done entry may exist at the same offset:
// another ack may have written a longer one, which this one would shorten.
func (e *expr) ack(claim string, done []edit) {
	for _, ed := range done {
		entry := e.path(curDone, ed.name)
		e.where("attribute_not_exists(", entry, ")")
		e.setTo(entry, ed.next)
	}
	changes := e.path(curClaims, claim, claimChanges)
	e.set = append(e.set, changes+" = "+changes+" + "+e.val(number(1)))
}

// joinClaimParts joins a claim's parts into one if they expire together and everything between them is done, as after a
// partial ack and an extension. Acks of the claim then need no read.
func joinClaimParts(claim record.Claim, c *record.Cursor) record.Claim {
	run := claim.Parts[0].WithRange(span{Lo: claim.Parts[0].Lo, Hi: claim.Parts[len(claim.Parts)-1].Hi})
	sameEnd := !slices.ContainsFunc(claim.Parts, func(p record.Part) bool { return !p.ExpiresLike(run) })
	if sameEnd && slices.Equal(rangesOf(claim), subtract(run.OffsetRange, c.Committed, c.Done)) {
		claim.Parts = []record.Part{run}
	}
	return claim
}

func rangesOf(c record.Claim) []span {
	out := make([]span, len(c.Parts))
	for i, p := range c.Parts {
		out[i] = p.OffsetRange
	}
	return out
}

func mapFields(v types.AttributeValue) attrs {
	if m, ok := v.(*types.AttributeValueMemberM); ok {
		return m.Value
	}
	return nil
}

func objectOf(raw attrs, name string) attrs { return mapFields(raw[name]) }

// staleEntries counts the redundant entries of a stored cursor: done entries that could be joined or lie below the
// committed offset, and claims that hold nothing any more.
func staleEntries(cur stored) int {
	c, ok := cur.item.Record.(*record.Cursor)
	if !ok {
		return 0
	}
	return len(objectOf(cur.raw, curDone)) - len(unpackedDone(cur.raw, c)) + len(objectOf(cur.raw, curClaims)) - len(c.Claims)
}

// unpackedDone returns the done ranges that a compaction leaves in the map of the item raw.
func unpackedDone(raw attrs, c *record.Cursor) []span {
	if raw[curPacked] != nil {
		return nil
	}
	return c.Done
}

// maxCompact is the maximum number of entries that one compaction changes.
const maxCompact = 60

// compactPlan returns the update that removes a cursor's stale entries without changing its meaning, or nil if there
// are none. It advances the committed offset, joins done entries and removes ended claims. It is conditional on
// everything that it changes, so one of two concurrent compactions fails, and no other update does.
func compactPlan(cur stored) *expr {
	c := cur.item.Record.(*record.Cursor)
	e := &expr{}
	f := fields{m: cur.raw}
	committed := f.offset(curCommitted)
	e.where(e.path(curCommitted), " = ", e.val(number(committed)))
	if c.Committed != committed {
		e.setTo(e.path(curCommitted), number(c.Committed))
	}
	budget := maxCompact
	change := func(in, name string, old, next types.AttributeValue) {
		if budget > 0 {
			budget--
			e.edit(edit{name, old, next}, in)
		}
	}
	for id, v := range objectOf(cur.raw, curClaims) {
		if _, live := c.Claims[claimIDOf(id)]; !live {
			change(curClaims, id, v, nil)
		}
	}
	// Write the joined entries before removing those that they replace, so that nothing is lost if the budget runs out.
	done := objectOf(cur.raw, curDone)
	joined := make(map[string]bool, len(c.Done))
	if old := cur.raw[curPacked]; old != nil && len(done) > 0 {
		_, skipped := f.packed()
		e.where(e.path(curPacked), " = ", e.val(old))
		e.setTo(e.path(curPacked), binaryOf(packRuns(c, skipped)))
	}
	for _, r := range unpackedDone(cur.raw, c) {
		lo := offsetKey(r.Lo)
		joined[lo] = true
		if v := done[lo]; offsetOf(v) != r.Hi {
			change(curDone, lo, v, number(r.Hi))
		}
	}
	for lo, v := range done {
		if !joined[lo] {
			change(curDone, lo, v, nil)
		}
	}
	if len(e.set)+len(e.remove) == 0 {
		return nil
	}
	return e
}

func offsetOf(v types.AttributeValue) queue.Offset {
	f := fields{m: attrs{"": v}}
	return f.offset("")
}

func claimIDOf(name string) (id queue.ClaimID) {
	if b, err := hex.DecodeString(name); err == nil {
		copy(id[:], b)
	}
	return id
}
