package dynamometa

import (
	"maps"
	"slices"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// maxPathEdits bounds the entries of one map that an update names one by one: an expression holds 4 KB.
// Past it the map is written whole, on condition that it is as it was read.
const maxPathEdits = 40

// edit changes one entry of a cursor's map. was is the condition on it, nil for none; is replaces it, nil removes it.
type edit struct {
	name    string
	was, is types.AttributeValue
}

// editOf finds the edit of an entry, or adds one.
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

// plan adds the edits to an update. raw is the item that they were made for; it is not needed for edits that fit.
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

// edit changes the entry of a map.
func (e *expr) edit(ed edit, in string) {
	path := e.path(in, ed.name)
	if ed.was != nil {
		e.where(path, " = ", e.val(ed.was))
	}
	if ed.is != nil {
		e.setTo(path, ed.is)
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
		if ed.is != nil {
			next[ed.name] = ed.is
		} else {
			delete(next, ed.name)
		}
	}
	if name == curDone { // a filter adds entries faster than compactions join them
		f := fields{m: attrs{curDone: mapOf(next)}}
		next = attrs{}
		for _, ed := range doneEdits(f.done()) {
			next[ed.name] = ed.is
		}
	}
	e.where(e.path(name), " = ", e.val(mapOf(old)))
	e.setTo(e.path(name), mapOf(next))
}

// planClaim states a ClaimUpdate on a cursor that exists. cur is the cursor as it was read. Without it the update guesses
// how the claims that it drops are stored: as claims of one part that was never acked. It is nil where that cannot be.
func planClaim(t record.ClaimUpdate, cur *stored) *expr {
	var raw attrs
	if cur != nil {
		raw = cur.raw
	}
	d := &edits{done: doneEdits(t.Done)}
	claims := objectOf(raw, curClaims)
	for _, c := range t.Drop {
		if cur == nil && len(c.Parts) != 1 {
			return nil
		}
		ed := editOf(&d.claims, c.ID.String())
		if ed.was = claims[ed.name]; ed.was == nil {
			ed.was = claimAttr(c, 0)
		}
	}
	for _, c := range t.Add {
		ed := editOf(&d.claims, c.ID.String())
		ed.is = claimAttr(c, nextChange(ed.was))
	}
	for _, r := range t.DropRetries {
		editOf(&d.retries, offsetKey(r.Lo)).was = retryAttr(r)
	}
	for _, r := range t.AddRetries {
		if r.Lo < r.Hi {
			editOf(&d.retries, offsetKey(r.Lo)).is = retryAttr(r)
		}
	}
	if cur == nil && !d.fit() {
		return nil
	}
	e := &expr{}
	e.exists()
	if t.From != t.To {
		e.where(e.path(curNext), " = ", e.val(number(t.From)))
		e.setTo(e.path(curNext), number(t.To))
	}
	if t.Split != (record.Leaves{}) {
		version := e.path(curLeaves)
		if was := t.Split.Version - 1; was > 0 {
			e.where(version, " = ", e.val(number(was)))
		} else {
			e.where("(attribute_not_exists(", version, ") OR ", version, " = ", e.val(number(was)), ")")
		}
		e.setTo(version, number(t.Split.Version))
		e.setTo(e.path(curLeafEnd), number(t.Split.End))
		e.setTo(e.path(attrLayout), text(layoutLeaves))
	}
	e.addTo(curLeafClaim, t.LeafClaims)
	d.plan(e, raw)
	return e
}

func doneEdits(ranges []span) (out []edit) {
	for _, r := range record.JoinRanges(ranges) {
		out = append(out, edit{name: offsetKey(r.Lo), is: number(r.Hi)})
	}
	return out
}

// planAck states an AckUpdate for the cursor as it was read, and as the update will make it. Its conditions are on the
// claim alone: nothing but updates of the claim changes what it holds.
func planAck(s record.AckUpdate, cur *stored, next *record.Cursor) *expr {
	old := cur.item.Record.(*record.Cursor)
	name := s.Claim.String()
	change := edit{name: name, was: objectOf(cur.raw, curClaims)[name]}
	claim, kept := next.Claims[s.Claim]
	if kept {
		change.is = claimAttr(asRun(claim, next), nextChange(change.was))
	}
	before := make(map[record.Retry]bool, len(old.Retries))
	for _, r := range old.Retries {
		before[r] = true
	}
	d := &edits{}
	rest := rangesOf(claim)
	for _, r := range next.Retries {
		if !before[r] {
			d.retries = append(d.retries, edit{name: offsetKey(r.Lo), is: retryAttr(r)})
			rest = append(rest, r.OffsetRange)
		}
	}
	// What the claim held, and neither it nor a retry holds now, is done.
	rest = record.JoinRanges(rest)
	var done []span
	for _, p := range old.Claims[s.Claim].Parts {
		done = append(done, subtract(p.OffsetRange, 0, rest)...)
	}
	d.done = doneEdits(done)
	e := &expr{}
	e.exists()
	// A release, and an update that must hold all it names, require that nothing was acked since.
	if len(s.Release) > 0 || s.All || len(d.done) > maxPathEdits {
		d.claims = []edit{change}
		d.plan(e, cur.raw)
		return e
	}
	// Other acks of the claim may come in between, so the conditions are on its parts only. What is acked meanwhile is
	// done, whatever the parts say.
	if len(s.Extend) == 0 {
		change.is = nil
	}
	was, is := claimFields(change.was), claimFields(change.is)
	for _, field := range []string{claimLo, claimHi, claimParts, claimExpires} {
		path := []string{curClaims, name, field}
		if v := was[field]; v != nil && (is != nil || field != claimExpires) {
			e.where(e.path(path...), " = ", e.val(v))
		}
		switch {
		case is[field] != nil:
			e.setTo(e.path(path...), is[field])
		case is != nil && was[field] != nil:
			e.drop(e.path(path...))
		}
	}
	e.ack(name, d.done)
	return e
}

// planAckBlind states an AckUpdate without a read; nil if it needs one. It can for:
//
//   - Acks that lie within a claim of one part. Some of it may be done already: within the part every message is held by
//     the claim or done, and marking done what is done changes nothing.
//   - An extension that covers the whole part.
//
// A claim of which nothing is left may still be stored, so Store.cursor decides by the answer whether the update is
// refused.
func planAckBlind(s record.AckUpdate) *expr {
	done, extend := record.JoinRanges(s.Done), record.JoinRanges(s.Extend)
	acks := len(extend) == 0 && len(done) > 0 && len(done) <= maxPathEdits
	extends := len(extend) == 1 && len(done) == 0
	if s.All || len(s.Release) > 0 || !acks && !extends {
		return nil
	}
	e := &expr{}
	id := s.Claim.String()
	lo, hi := e.path(curClaims, id, claimLo), e.path(curClaims, id, claimHi)
	if extends {
		e.where(lo, " >= ", e.val(number(extend[0].Lo)))
		e.where(hi, " <= ", e.val(number(extend[0].Hi)))
		e.setTo(e.path(curClaims, id, claimExpires), number(s.Until))
		return e
	}
	e.where(lo, " <= ", e.val(number(done[0].Lo)))
	e.where(hi, " >= ", e.val(number(done[len(done)-1].Hi)))
	e.ack(id, doneEdits(done))
	return e
}

// ack marks ranges of a claim done and counts the change. No entry may start at the same offset: another ack may have
// made a longer one, which this one would cut short.
func (e *expr) ack(claim string, done []edit) {
	for _, ed := range done {
		entry := e.path(curDone, ed.name)
		e.where("attribute_not_exists(", entry, ")")
		e.setTo(entry, ed.is)
	}
	changes := e.path(curClaims, claim, claimChanges)
	e.set = append(e.set, changes+" = "+changes+" + "+e.val(number(1)))
}

// asRun makes one part of a claim's parts if they expire together and everything between them is done, as in a claim
// that was acked in part and then extended. Then acks of it need no read.
func asRun(claim record.Claim, c *record.Cursor) record.Claim {
	run := record.Part{OffsetRange: span{Lo: claim.Parts[0].Lo, Hi: claim.Parts[len(claim.Parts)-1].Hi}, Expires: claim.Parts[0].Expires}
	sameEnd := !slices.ContainsFunc(claim.Parts, func(p record.Part) bool { return p.Expires != run.Expires })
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

func claimFields(v types.AttributeValue) attrs {
	if m, ok := v.(*types.AttributeValueMemberM); ok {
		return m.Value
	}
	return nil
}

func objectOf(raw attrs, name string) attrs { return claimFields(raw[name]) }
