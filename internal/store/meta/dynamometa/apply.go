package dynamometa

import (
	"context"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// write is one conditional change of one item.
type write struct {
	key meta.Key
	// put is the whole item; nil for an update or a delete.
	put attrs
	del bool
	// check: nothing is changed. Of transactions only.
	check bool
	*expr
	// want is what an update returns: the item before or after it.
	want types.ReturnValue
	// single: after a lost response only the caller may retry (meta.Once). A second copy of the request could take
	// effect before the first one and hide it, or after the result of the first one is gone.
	single bool
	// res is what a write of a whole record answers with.
	res meta.Result
}

// outcome is how a write ended, if it did not fail.
type outcome struct {
	// write is the one that was carried out; nil if its condition did not hold, or none was needed.
	write *write
	// got is the item that an update answered with, or that the condition did not hold for.
	got stored
}

// send carries out w once.
func (s *Store) send(ctx context.Context, op string, w *write) (outcome, *call, error) {
	c := &call{op: op, subject: w.key.String(), write: true, single: w.single}
	s.stats.requests.Add(1)
	var raw attrs
	var used *types.ConsumedCapacity
	var err error
	const allOld = types.ReturnValuesOnConditionCheckFailureAllOld
	switch {
	case w.put != nil:
		var out *dynamodb.PutItemOutput
		out, err = s.api.PutItem(ctx, &dynamodb.PutItemInput{
			TableName: &s.table, Item: w.put, ConditionExpression: w.condition(),
			ExpressionAttributeNames: w.names, ExpressionAttributeValues: w.vals,
			ReturnConsumedCapacity: types.ReturnConsumedCapacityTotal, ReturnValuesOnConditionCheckFailure: allOld,
		}, c.watch)
		if err == nil {
			used = out.ConsumedCapacity
		}
	case w.del:
		var out *dynamodb.DeleteItemOutput
		out, err = s.api.DeleteItem(ctx, &dynamodb.DeleteItemInput{
			TableName: &s.table, Key: keyAttrs(w.key), ConditionExpression: w.condition(),
			ExpressionAttributeNames: w.names, ExpressionAttributeValues: w.vals,
			ReturnConsumedCapacity: types.ReturnConsumedCapacityTotal, ReturnValuesOnConditionCheckFailure: allOld,
		}, c.watch)
		if err == nil {
			used = out.ConsumedCapacity
		}
	default:
		var out *dynamodb.UpdateItemOutput
		out, err = s.api.UpdateItem(ctx, &dynamodb.UpdateItemInput{
			TableName: &s.table, Key: keyAttrs(w.key), ConditionExpression: w.condition(), UpdateExpression: w.update(),
			ExpressionAttributeNames: w.names, ExpressionAttributeValues: w.vals, ReturnValues: w.want,
			ReturnConsumedCapacity: types.ReturnConsumedCapacityTotal, ReturnValuesOnConditionCheckFailure: allOld,
		}, c.watch)
		if err == nil {
			used, raw = out.ConsumedCapacity, out.Attributes
		}
	}
	if found, refused := refusedWith(err); refused {
		got, derr := decodeItem(w.key, found)
		return outcome{got: got}, c, derr
	}
	if err != nil {
		return outcome{}, c, err
	}
	if used != nil {
		s.wrote(*used)
	}
	got, err := decodeItem(w.key, raw)
	return outcome{w, got}, c, err
}

// unchanged reports whether op leaves its record as it is, which op.Change has accepted.
func unchanged(op meta.Op, cur *meta.Item) bool {
	switch op := op.(type) {
	case record.Touch, record.Truncate, record.RaiseFenceEpoch:
		next, _, err := op.Change(cur)
		return err == nil && next == cur
	case record.AckUpdate:
		next, _, err := op.Change(cur)
		if err != nil {
			return false
		}
		before, _ := cur.Record.(*record.Cursor)
		after, _ := next.Record.(*record.Cursor)
		claim, held := after.Claims[op.Claim]
		return held && claim.Same(before.Claims[op.Claim])
	}
	return false
}

// try states op until it is carried out or refused: the first time without a read, where that is possible, and then for
// the record that was found.
func (s *Store) try(ctx context.Context, op meta.Op) (outcome, error) {
	var cur *stored
	var last error
	for n := range s.opts.Tries {
		w, err := state(op, cur)
		if err == nil && w == nil {
			var found stored
			if found, err = s.get(ctx, op.Name(), op.Target()); err == nil {
				_, _, err = op.Change(found.item)
			}
			if err == nil {
				cur = &found
				w, err = state(op, cur)
			}
		}
		if err != nil {
			return outcome{}, err
		}
		if cur != nil && unchanged(op, cur.item) {
			return outcome{got: *cur}, nil
		}
		out, c, err := s.send(ctx, op.Name(), w)
		switch {
		case err != nil && conflicted(err) && !c.lost:
			last = err
			if !pause(ctx, n) {
				return outcome{}, c.fail(ctx, err)
			}
			continue
		case err != nil && queue.Is(err, queue.KindCorrupt):
			return outcome{}, err
		case err != nil:
			return outcome{}, c.fail(ctx, err)
		case out.write != nil:
			return out, nil
		}
		if cur, err = s.judge(ctx, op, out.got); err != nil {
			if c.lost {
				return outcome{got: *cur}, own(op, cur, c, err)
			}
			return outcome{}, err
		}
		if c.lost {
			return outcome{}, c.unknown(nil)
		}
		// The first time it was the guess that missed; then others got in between.
		if n > 0 && !pause(ctx, n) {
			return outcome{}, meta.Canceled(ctx, op.Name())
		}
	}
	return outcome{}, contended(op.Name(), op.Target().String(), last)
}

// judge finds out why a condition did not hold for the record got: a *Refused, or nil if op would change the record after
// all, because the write was stated for another one. It gives the record in any case.
func (s *Store) judge(ctx context.Context, op meta.Op, got stored) (*stored, error) {
	if got.item == nil {
		// No item, or a server that does not send it.
		found, err := s.get(ctx, op.Name(), op.Target())
		if err != nil {
			return &got, err
		}
		got = found
	}
	_, _, err := op.Change(got.item)
	return &got, err
}

// own decides about a condition that failed when the client retried: nil if the op's own first attempt succeeded, because
// the version of a put or the refs of an append are there, even if the head is sealed by now. For other ops the caller has
// to read.
func own(op meta.Op, cur *stored, c *call, refusal error) error {
	switch op := op.(type) {
	case meta.Put:
		if cur.item != nil && cur.item.Version == op.Version {
			return nil
		}
	case record.Append:
		if _, in := placeOf(cur, op); in {
			return nil
		}
	}
	return c.unknown(refusal)
}

// placeOf finds an append in the head's tail.
func placeOf(cur *stored, a record.Append) (queue.Offset, bool) {
	if cur.item == nil {
		return 0, false
	}
	h, ok := cur.item.Record.(*record.Head)
	if !ok || len(a.Refs) == 0 {
		return 0, false
	}
	off, ref, ok := h.Find(a.Refs[0].ID, a.Refs[0].First)
	return off, ok && ref.Same(&a.Refs[0])
}
