package dynamometa

import (
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// write is an op translated into a conditional change of one item.
type write struct {
	key meta.Key
	// put is the whole item, or nil for an update or a delete.
	put attrs
	del bool
	// check means that only the condition is evaluated. It is used only in transactions.
	check bool
	*expr
	// returnValues selects whether an update returns the item before or after it.
	returnValues types.ReturnValue
	// noResend means that only the caller may retry after a lost response (meta.NoResend). A second copy of the request
	// could take effect before the first and hide it, or after the result of the first is gone.
	noResend bool
	// res is the result of a write of a whole record.
	res meta.Result
}

// planWrite translates op into a write. cur is the record as it was read, which op.Change has accepted, or nil if
// nothing was read. In that case planWrite returns nil if the op cannot be planned blindly.
func planWrite(op meta.Op, cur *stored) (*write, error) {
	w := &write{key: op.Target(), noResend: meta.NoResend(op)}
	switch op := op.(type) {
	case record.Append, record.Seal, record.Touch, record.Truncate, record.RaiseFenceEpoch, record.MarkAwake:
		w.expr, w.returnValues = headPlan(op, headIn(cur)), types.ReturnValueAllNew
		return w, nil
	case record.AddJobs:
		w.expr, w.returnValues = planAddJobs(op), types.ReturnValueAllNew
		return w, nil
	case record.CheckNext:
		w.expr, w.check = headPlan(op, nil), true
		return w, nil
	case record.Trim:
		last := headIn(cur)
		if last == nil {
			last = seenHead(op)
		}
		if last == nil {
			return nil, nil
		}
		w.expr, w.returnValues = headPlan(op, last), types.ReturnValueAllNew
		return w, nil
	case record.ClaimUpdate:
		if op.Create != nil {
			return wholeWrite(op)
		}
		w.expr = planClaim(op, cur)
	case record.AckUpdate:
		if cur == nil {
			w.expr = planAckBlind(op)
			break
		}
		next, _, err := op.Change(cur.item)
		if err != nil {
			return nil, err
		}
		after, _ := next.Record.(*record.Cursor)
		w.expr = planAck(op, cur, after)
	default:
		return wholeWrite(op)
	}
	w.returnValues = types.ReturnValueAllOld
	if w.expr == nil {
		return nil, nil
	}
	return w, nil
}

func headIn(cur *stored) *record.Head {
	if cur == nil || cur.item == nil {
		return nil
	}
	h, _ := cur.item.Record.(*record.Head)
	return h
}

// seenHead returns the head for which a trim can be planned without a read, or nil. An old head is good enough, because
// the ref at an offset never changes and the state of each evicted producer is part of the condition.
func seenHead(t record.Trim) *record.Head {
	if t.Seen == nil || t.Seen.TailFirst != t.First || len(t.Seen.Tail) < t.Count {
		return nil
	}
	return t.Seen
}

// wholeWrite plans an op that depends on nothing but its condition, and computes its result.
func wholeWrite(op meta.Op) (*write, error) {
	w := &write{key: op.Target(), expr: &expr{}, noResend: meta.NoResend(op)}
	var item *meta.Item
	cond := meta.Absent()
	switch op := op.(type) {
	case meta.Delete:
		w.del = true
		w.require(op.If)
		return w, nil
	case meta.Check:
		w.check = true
		w.require(op.If)
		if len(w.cond) == 0 {
			// DynamoDB requires a condition in a check.
			w.where("attribute_exists(", w.path(attrPK), ") OR attribute_not_exists(", w.path(attrPK), ")")
		}
		return w, nil
	case meta.Put:
		item, cond = &meta.Item{Record: op.Record, Version: op.Version}, op.If
	case record.ClaimUpdate:
		next, res, err := op.Change(nil)
		if err != nil {
			return nil, err
		}
		item, w.res.Before = next, res.Before
	}
	var err error
	if w.put, err = encodeItem(item); err != nil {
		return nil, err
	}
	w.require(cond)
	// Decode the result, so that it equals what a reader will see and shares no memory with the caller's record.
	got, err := decodeItem(w.key, w.put)
	if err != nil {
		return nil, err
	}
	w.res.Item = *got.item
	return w, nil
}

// require adds the condition of a Put, Delete or Check.
func (w *write) require(c meta.Condition) {
	_, onNone := c.Holds(nil)
	_, onAny := c.Holds(&meta.Item{})
	excluded, excludes := c.ExcludedVersion()
	switch {
	case excludes: // a comparison with a missing attribute is false
		w.where("NOT (", w.path(attrVersion), " = ", w.val(versionAttr(excluded)), ")")
	case onNone && onAny:
	case onNone:
		w.where("attribute_not_exists(", w.path(attrPK), ")")
	default:
		if v, ok := c.Version(); ok {
			w.where(w.path(attrVersion), " = ", w.val(versionAttr(v)))
			return
		}
		w.exists()
	}
}
