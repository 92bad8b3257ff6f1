package dynamometa

import (
	"context"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// state gives op as a write. cur is its record as it was read and op.Change has accepted it. It is nil where nothing
// was read; state then gives nil if op cannot do without.
func state(op meta.Op, cur *stored) (*write, error) {
	w := &write{key: op.Target(), single: meta.NoResend(op)}
	switch op := op.(type) {
	case record.Append, record.Seal, record.Touch, record.Truncate, record.RaiseFenceEpoch, record.MarkAwake:
		w.expr, w.want = headPlan(op, headIn(cur)), types.ReturnValueAllNew
		return w, nil
	case record.CheckNext:
		w.expr, w.check = headPlan(op, nil), true
		return w, nil
	case record.Trim:
		last := headIn(cur)
		if last == nil {
			last = seenBy(op)
		}
		if last == nil {
			return nil, nil
		}
		w.expr, w.want = headPlan(op, last), types.ReturnValueAllNew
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
	if w.want = types.ReturnValueAllOld; w.expr == nil {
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

// seenBy is the head that a trim is stated for without a read; nil if there is none that would do. The refs behind
// an offset never change, and which producers are forgotten is a condition.
func seenBy(t record.Trim) *record.Head {
	if t.Seen == nil || t.Seen.TailFirst != t.First || len(t.Seen.Tail) < t.Count {
		return nil
	}
	return t.Seen
}

// wholeWrite states an op that needs to know no more of its record than its condition, and what it answers with.
func wholeWrite(op meta.Op) (*write, error) {
	w := &write{key: op.Target(), expr: &expr{}, single: meta.NoResend(op)}
	var item *meta.Item
	cond := meta.Absent()
	switch op := op.(type) {
	case meta.Delete:
		w.del = true
		w.state(op.If)
		return w, nil
	case meta.Check:
		w.check = true
		if w.state(op.If); len(w.cond) == 0 {
			// DynamoDB wants a condition of a check.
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
	w.state(cond)
	// The result is what a reader will see, and shares nothing with the caller's record.
	got, err := decodeItem(w.key, w.put)
	if err != nil {
		return nil, err
	}
	w.res.Item = *got.item
	return w, nil
}

// state adds the condition of a Put or Delete.
func (w *write) state(c meta.Condition) {
	_, onNone := c.Holds(nil)
	_, onAny := c.Holds(&meta.Item{})
	switch {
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

// putPayload puts an append's payload if it is absent; nil is no payload. One PutItem. A payload's bytes
// follow from its id, so one that exists already is the same.
func (s *Store) putPayload(ctx context.Context, p *record.Payload) error {
	if p == nil {
		return nil
	}
	w, err := payloadWrite(p)
	if err != nil {
		return err
	}
	for n := range s.opts.Tries {
		_, c, err := s.send(ctx, "put payload", w)
		switch {
		case err == nil:
			return nil
		case !conflicted(err) || c.lost:
			if err = c.fail(ctx, err); queue.Is(err, queue.KindOutcomeUnknown) {
				// The head has not been touched: nothing of the append can have taken effect.
				return &queue.Error{Op: "put payload", Subject: w.key.String(), Kind: queue.KindUnavailable, Err: err}
			}
			return err
		case !pause(ctx, n):
			return c.fail(ctx, err)
		}
	}
	return contended("put payload", w.key.String(), nil)
}

func payloadWrite(p *record.Payload) (*write, error) {
	raw, err := encodeItem(&meta.Item{Record: p})
	if err != nil {
		return nil, err
	}
	w := &write{key: p.Key(), put: raw, expr: &expr{}}
	w.state(meta.Absent())
	return w, nil
}

// check carries out a Check or CheckNext by itself: a read.
func (s *Store) check(ctx context.Context, op meta.Op) (meta.Result, error) {
	cur, err := s.get(ctx, op.Name(), op.Target())
	if err != nil {
		return meta.Result{}, err
	}
	_, res, err := op.Change(cur.item)
	return res, err
}

// result is what an op answers with after try has carried it out.
func (s *Store) result(ctx context.Context, op meta.Op, out outcome) (meta.Result, error) {
	if w := out.write; w != nil && (w.put != nil || w.del) {
		return w.res, nil
	}
	switch op := op.(type) {
	case record.Append:
		off := headIn(&out.got).Next - queue.Offset(record.CountOf(op.Refs))
		if out.write == nil {
			off, _ = placeOf(&out.got, op) // others may have appended since
		}
		return meta.Result{Item: *out.got.item, Offset: off}, nil
	case record.ClaimUpdate, record.AckUpdate:
		// The item is the cursor before the update. An ack may turn out to name nothing that is still held, and be
		// refused here: it changed nothing of what the cursor says.
		next, res, err := op.Change(out.got.item)
		if err != nil {
			return meta.Result{}, err
		}
		if out.write != nil {
			s.compact(ctx, out.got, next)
		}
		return sized(res, next), nil
	}
	return meta.Result{Item: *out.got.item}, nil
}

// sized fills in the size of a cursor that an op has made.
func sized(res meta.Result, next *meta.Item) meta.Result {
	if c, ok := next.Record.(*record.Cursor); ok {
		next.Size = cursorSize(c)
	}
	res.Item = *next
	return res
}

// compact removes a cursor's stale entries once an op took their number over the next multiple of CompactEvery, so that
// of many who see them one acts. If it fails, a later op's will do it.
func (s *Store) compact(ctx context.Context, before stored, next *meta.Item) {
	stale := staleEntries(before)
	// What the op itself leaves behind is not in before; an ack leaves two entries at most for each claim.
	if stale/s.opts.CompactEvery == (stale+2)/s.opts.CompactEvery {
		return
	}
	if e := compactPlan(before); e != nil {
		_, _, _ = s.send(ctx, "fold cursor", &write{key: next.Record.Key(), expr: e, want: types.ReturnValueNone})
	}
}
