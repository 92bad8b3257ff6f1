package dynamometa

import (
	"context"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/driver"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Apply implements meta.Store. The package comment lists the cost of each op.
func (s *Store) Apply(ctx context.Context, op meta.Op) (_ meta.Result, err error) {
	ctx, end := queue.StoreOperation(ctx, 0)
	defer end(&err)
	if err := driver.ValidateOp(op); err != nil {
		return meta.Result{}, err
	}
	if err := meta.Canceled(ctx, op.Name()); err != nil {
		return meta.Result{}, err
	}
	switch op := op.(type) {
	case meta.Check, record.CheckNext:
		return s.check(ctx, op)
	case record.Append:
		if err := checkAppendSize(op); err != nil {
			return meta.Result{}, err
		}
		if err := s.putPayload(ctx, op.Payload); err != nil {
			return meta.Result{}, err
		}
	}
	out, err := s.execute(ctx, op)
	if err != nil {
		return meta.Result{}, err
	}
	return s.result(ctx, op, out)
}

// checkAppendSize returns KindTooLarge for refs that no head could hold, so that their payload is not written first.
func checkAppendSize(a record.Append) error {
	size := 0
	for i := range a.Refs {
		size += len(record.AppendRef(nil, &a.Refs[i]))
	}
	if size > meta.MaxRecordBytes {
		return tooLarge(a.Name(), a.Target(), size)
	}
	return nil
}

// outcome is the result of a request that DynamoDB executed or whose condition failed.
type outcome struct {
	// write is the executed write. It is nil if the condition failed or no write was needed.
	write *write
	// got is the item that an update returned, or the item for which the condition failed.
	got stored
}

// send makes one SDK call for w.
func (s *Store) send(ctx context.Context, op string, w *write) (outcome, *call, error) {
	c := &call{op: op, subject: w.key.String(), write: true, pk: w.key.PK, noResend: w.noResend}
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
		}, c.trackAttempts(ctx))
		if err == nil {
			used = out.ConsumedCapacity
		}
	case w.del:
		var out *dynamodb.DeleteItemOutput
		out, err = s.api.DeleteItem(ctx, &dynamodb.DeleteItemInput{
			TableName: &s.table, Key: keyAttrs(w.key), ConditionExpression: w.condition(),
			ExpressionAttributeNames: w.names, ExpressionAttributeValues: w.vals,
			ReturnConsumedCapacity: types.ReturnConsumedCapacityTotal, ReturnValuesOnConditionCheckFailure: allOld,
		}, c.trackAttempts(ctx))
		if err == nil {
			used = out.ConsumedCapacity
		}
	default:
		var out *dynamodb.UpdateItemOutput
		out, err = s.api.UpdateItem(ctx, &dynamodb.UpdateItemInput{
			TableName: &s.table, Key: keyAttrs(w.key), ConditionExpression: w.condition(), UpdateExpression: w.update(),
			ExpressionAttributeNames: w.names, ExpressionAttributeValues: w.vals, ReturnValues: w.returnValues,
			ReturnConsumedCapacity: types.ReturnConsumedCapacityTotal, ReturnValuesOnConditionCheckFailure: allOld,
		}, c.trackAttempts(ctx))
		if err == nil {
			used, raw = out.ConsumedCapacity, out.Attributes
		}
	}
	if found, failed := conditionFailedItem(err); failed {
		got, derr := decodeItem(w.key, found)
		return outcome{got: got}, c, derr
	}
	if err != nil {
		return outcome{}, c, err
	}
	if used != nil {
		s.countWrite(*used)
	}
	got, err := decodeItem(w.key, raw)
	return outcome{w, got}, c, err
}

// unchanged reports whether op, which op.Change has accepted, leaves its record as it is.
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

// execute plans and sends op until it succeeds or its condition fails. The first attempt is blind if possible. Later
// attempts are planned for the record that the previous one found.
func (s *Store) execute(ctx context.Context, op meta.Op) (outcome, error) {
	var cur *stored
	var last error
	var conflicted *call // the latest attempt, if it conflicted with a transaction
	retry := newRetry(s.opts.MaxAttempts)
	for n := range retry.Attempts(ctx) {
		conflicted = nil
		w, err := planWrite(op, cur)
		if err == nil && w == nil {
			var found stored
			if found, err = s.get(ctx, op.Name(), op.Target()); err == nil {
				_, _, err = op.Change(found.item)
			}
			if err == nil {
				cur = &found
				w, err = planWrite(op, cur)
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
		case err != nil && isWriteConflict(err) && !c.ambiguous:
			last, conflicted = err, c
			continue
		case err != nil && queue.Is(err, queue.KindCorrupt):
			return outcome{}, err
		case err != nil:
			return outcome{}, c.fail(ctx, err)
		case out.write != nil && c.ambiguous && mayShowOwnAck(op, out.got):
			return outcome{}, c.unknown(nil)
		case out.write != nil:
			return out, nil
		}
		if cur, err = s.explainFailure(ctx, op, out.got); err != nil {
			if c.ambiguous {
				return outcome{got: *cur}, resolveResend(op, cur, c, err)
			}
			return outcome{}, err
		}
		if c.ambiguous {
			return outcome{}, c.unknown(nil)
		}
		// The first failure only means that the blind guess was wrong. Later ones mean contention.
		if n == 0 {
			retry.SkipWait()
		}
	}
	switch {
	case retry.Canceled() && conflicted != nil:
		return outcome{}, conflicted.fail(ctx, last)
	case retry.Canceled():
		return outcome{}, meta.Canceled(ctx, op.Name())
	}
	return outcome{}, contentionError(op.Name(), op.Target().String(), last)
}

// mayShowOwnAck reports whether op is an AckUpdate whose messages were no longer all held in before, the cursor that
// its resent request found. The first request may have taken effect, so before does not show what the op did.
func mayShowOwnAck(op meta.Op, before stored) bool {
	ack, ok := op.(record.AckUpdate)
	if !ok {
		return false
	}
	ack.All = true
	_, _, err := ack.Change(before.item)
	return err != nil
}

// explainFailure determines why DynamoDB rejected the condition for the item got. It returns a *meta.ConditionFailed,
// or nil if op.Change accepts the record, which means that the write was planned for a different state. It always
// returns the record.
func (s *Store) explainFailure(ctx context.Context, op meta.Op, got stored) (*stored, error) {
	if got.item == nil {
		// Either the item does not exist, or the server does not return it.
		found, err := s.get(ctx, op.Name(), op.Target())
		if err != nil {
			return &got, err
		}
		got = found
	}
	_, _, err := op.Change(got.item)
	return &got, err
}

// resolveResend interprets a failed condition of a request that the SDK resent. It returns nil if the first attempt
// provably succeeded, because the put's version or the append's refs are stored, even if the head is sealed by now.
// Otherwise the outcome is unknown.
func resolveResend(op meta.Op, cur *stored, c *call, failure error) error {
	switch op := op.(type) {
	case meta.Put:
		if cur.item != nil && cur.item.Version == op.Version {
			return nil
		}
	case record.Append:
		if _, in := findAppend(cur, op); in {
			return nil
		}
	}
	return c.unknown(failure)
}

// findAppend returns the offset of an append's refs in the head's tail.
func findAppend(cur *stored, a record.Append) (queue.Offset, bool) {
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

// putPayload stores an append's payload with one PutItem, unless it is nil or exists. The ID determines a payload's
// bytes, so an existing one is identical.
func (s *Store) putPayload(ctx context.Context, p *record.Payload) error {
	if p == nil {
		return nil
	}
	w, err := payloadWrite(p)
	if err != nil {
		return err
	}
	var c *call
	retry := newRetry(s.opts.MaxAttempts)
	for range retry.Attempts(ctx) {
		_, c, err = s.send(ctx, "put payload", w)
		switch {
		case err == nil:
			return nil
		case !isWriteConflict(err) || c.ambiguous:
			if err = c.fail(ctx, err); queue.Is(err, queue.KindOutcomeUnknown) {
				// The head was not written yet, so the append itself cannot have taken effect.
				return &queue.Error{Op: "put payload", Subject: w.key.String(), Kind: queue.KindUnavailable, Err: err}
			}
			return err
		}
	}
	if retry.Canceled() {
		return c.fail(ctx, err)
	}
	return contentionError("put payload", w.key.String(), nil)
}

func payloadWrite(p *record.Payload) (*write, error) {
	raw, err := encodeItem(&meta.Item{Record: p})
	if err != nil {
		return nil, err
	}
	w := &write{key: p.Key(), put: raw, expr: &expr{}}
	w.require(meta.Absent())
	return w, nil
}

// check executes a Check or CheckNext outside a transaction, as a read.
func (s *Store) check(ctx context.Context, op meta.Op) (meta.Result, error) {
	cur, err := s.get(ctx, op.Name(), op.Target())
	if err != nil {
		return meta.Result{}, err
	}
	_, res, err := op.Change(cur.item)
	return res, err
}

// result builds the result of an op that execute has completed.
func (s *Store) result(ctx context.Context, op meta.Op, out outcome) (meta.Result, error) {
	if w := out.write; w != nil && (w.put != nil || w.del) {
		return w.res, nil
	}
	switch op := op.(type) {
	case record.Append:
		off := headIn(&out.got).Next - queue.Offset(record.CountOf(op.Refs))
		if out.write == nil {
			off, _ = findAppend(&out.got, op) // others may have appended since
		}
		return meta.Result{Item: *out.got.item, Offset: off}, nil
	case record.ClaimUpdate, record.AckUpdate:
		// The item is the cursor before the update. A blind ack may turn out to refer to a claim that holds nothing any
		// more. Its condition then fails here, which is correct because the write did not change the cursor's meaning.
		next, res, err := op.Change(out.got.item)
		if err != nil {
			return meta.Result{}, err
		}
		if out.write != nil {
			s.compact(ctx, op, out.got, next)
		}
		return withSizedItem(res, next), nil
	}
	return meta.Result{Item: *out.got.item}, nil
}

// withSizedItem sets the result's item to next, with the size of the cursor filled in.
func withSizedItem(res meta.Result, next *meta.Item) meta.Result {
	if c, ok := next.Record.(*record.Cursor); ok {
		next.Size = cursorSize(c)
	}
	res.Item = *next
	return res
}

// compact removes a cursor's stale entries when an op takes their number past a multiple of CompactEvery, so that only
// one of many concurrent ops does it. If it fails, a later op compacts instead.
func (s *Store) compact(ctx context.Context, op meta.Op, before stored, next *meta.Item) {
	stale := staleEntries(before)
	// before lacks the op's own stale entries. An ack leaves at most two, and a claim one for each range that it finishes.
	own := 2
	if claim, ok := op.(record.ClaimUpdate); ok {
		if after, _ := next.Record.(*record.Cursor); after != nil && repacks(claim, before.raw, after) {
			return // it has replaced the entries
		}
		own = max(own, len(record.JoinRanges(claim.Done)))
	}
	if stale/s.opts.CompactEvery == (stale+own)/s.opts.CompactEvery {
		return
	}
	if e := compactPlan(before); e != nil {
		_, _, _ = s.send(ctx, "fold cursor", &write{key: next.Record.Key(), expr: e, returnValues: types.ReturnValueNone})
	}
}
