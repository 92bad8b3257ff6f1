package dynamometa

import (
	"context"
	"errors"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"
	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/driver"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Transact implements meta.Store with one TransactWriteItems, which costs twice the write units. It first reads the
// records of the ops for which needsRead holds, except for a Trim whose caller has seen the head.
//
// DynamoDB's response contains no items. The head of each Append and Seal is therefore read afterwards, and the
// result's Item may include later appends. For the other ops, Item is the record as it was read with the op's change
// applied. It may lack concurrent changes, but none that the op depends on. The result of an AddJobs is empty.
func (s *Store) Transact(ctx context.Context, ops []meta.Op) (_ []meta.Result, err error) {
	ctx, end := queue.StoreOperation(ctx, 0)
	defer end(&err)
	if err := driver.ValidateTransaction(ops); err != nil {
		return nil, err
	}
	for _, op := range ops {
		if a, ok := op.(record.Append); ok {
			if err := checkAppendSize(a); err != nil {
				return nil, err
			}
		}
	}
	if err := meta.Canceled(ctx, "transact"); err != nil {
		return nil, err
	}
	t := &transaction{store: s, ops: ops, found: make([]*stored, len(ops))}
	for i, op := range ops {
		if trim, ok := op.(record.Trim); ok {
			if seen := seenHead(trim); seen != nil {
				t.found[i] = &stored{item: &meta.Item{Record: seen}}
			}
		}
	}
	retry := newRetry(s.opts.MaxAttempts)
	for range retry.Attempts(ctx) {
		done, err := t.attempt(ctx)
		if err != nil {
			return nil, err
		}
		if done {
			return t.completeResults(ctx)
		}
		retry.Delay = throttledDelay(t.throttled)
		// A split must find a gap between the rolls of an overloaded head, which lock it most of the time. It has no
		// competitors that a backoff would make room for, and appends pile up while it waits.
		if t.throttled == 0 && record.SealsHead(ops) {
			retry.SkipWait()
		}
	}
	if retry.Canceled() {
		return nil, meta.Canceled(ctx, "transact") // no request is in flight
	}
	return nil, contentionError("transact", ops[0].Target().String(), nil)
}

// maxThrottled is how often a throttled transaction is retried. The SDK retries all other throttled requests by itself.
const maxThrottled = 2

// transaction is the state of one Transact call.
type transaction struct {
	store *Store
	ops   []meta.Op
	// throttled counts the attempts that were throttled.
	throttled int
	// found has the record that each op is planned for. It is nil if the op needs none, or the record is not read yet.
	found   []*stored
	results []meta.Result
	items   []types.TransactWriteItem
	// owner has the index of the op that each item belongs to.
	owner []int
}

// attempt reads the missing records and sends the transaction once. It returns false and no error to request a retry.
func (t *transaction) attempt(ctx context.Context) (done bool, err error) {
	for i, op := range t.ops {
		if t.found[i] == nil && needsRead(op) {
			cur, err := t.store.get(ctx, op.Name(), op.Target())
			if err != nil {
				return false, err
			}
			t.found[i] = &cur
		}
		if t.found[i] != nil {
			if _, _, err := op.Change(t.found[i].item); err != nil {
				return false, t.firstFailure(ctx, i, err)
			}
		}
	}
	if err := t.plan(); err != nil {
		return false, err
	}
	c := &call{op: "transact", subject: t.ops[0].Target().String(), write: true}
	t.store.stats.requests.Add(1)
	out, err := t.store.api.TransactWriteItems(ctx, &dynamodb.TransactWriteItemsInput{
		TransactItems: t.items, ReturnConsumedCapacity: types.ReturnConsumedCapacityTotal,
	}, c.trackAttempts(ctx))
	if err == nil {
		t.store.countWrite(out.ConsumedCapacity...)
		return true, nil
	}
	canceled, ok := errors.AsType[*types.TransactionCanceledException](err)
	if !ok {
		if isWriteConflict(err) && !c.ambiguous {
			return false, nil
		}
		return false, c.fail(ctx, err)
	}
	err = t.explainCancellation(ctx, canceled.CancellationReasons, c.fail(ctx, err))
	if c.ambiguous {
		// The attempt whose response was lost may have succeeded.
		return false, c.unknown(err)
	}
	return false, err
}

// needsRead reports whether a transaction must read op's record before it can plan the op.
func needsRead(op meta.Op) bool {
	switch op := op.(type) {
	case record.Trim, record.AckUpdate, record.Touch, record.Truncate, record.RaiseFenceEpoch, record.MarkAwake:
		return true
	case record.ClaimUpdate:
		return op.Create == nil
	}
	return false
}

// firstFailure returns the error for op i, whose condition fails for the record that was read. The contract asks for
// the first failed condition of the transaction, so the earlier ops are checked too.
func (t *transaction) firstFailure(ctx context.Context, i int, failure error) error {
	for j, op := range t.ops[:i] {
		if needsRead(op) {
			continue // already checked
		}
		cur, err := t.store.get(ctx, op.Name(), op.Target())
		if err != nil {
			return err
		}
		if _, _, err := op.Change(cur.item); err != nil {
			return driver.WithIndex(err, j)
		}
	}
	return driver.WithIndex(failure, i)
}

// plan builds the items for all ops, and the results that are known in advance.
func (t *transaction) plan() error {
	t.items, t.owner = t.items[:0], t.owner[:0]
	t.results = make([]meta.Result, len(t.ops))
	for i, op := range t.ops {
		if a, ok := op.(record.Append); ok && a.Payload != nil {
			w, err := payloadWrite(a.Payload)
			if err != nil {
				return err
			}
			// An existing, identical payload must not cancel the transaction.
			w.cond[0] += " OR " + w.path(attrFrame) + " = " + w.val(w.put[attrFrame])
			t.add(i, w)
		}
		w, err := t.planOp(i, op)
		if err != nil {
			return err
		}
		t.add(i, w)
	}
	return nil
}

// planOp plans op i, and computes its result if that is known in advance.
func (t *transaction) planOp(i int, op meta.Op) (*write, error) {
	cur := t.found[i]
	w, err := planWrite(op, cur)
	if err != nil {
		return nil, err
	}
	if !needsRead(op) {
		t.results[i] = w.res
		return w, nil
	}
	next, res, err := op.Change(cur.item)
	if err != nil {
		return nil, err
	}
	switch op.(type) {
	case record.Trim, record.Touch, record.Truncate, record.RaiseFenceEpoch, record.MarkAwake:
		raw, err := encodeItem(next)
		if err != nil {
			return nil, err
		}
		res.Item.Size = sizeOf(raw)
		if next == cur.item {
			w = &write{key: w.key, check: true, expr: &expr{}}
			w.exists()
		}
	default:
		res = withSizedItem(res, next)
	}
	t.results[i] = res
	return w, nil
}

func (t *transaction) add(i int, w *write) {
	const allOld = types.ReturnValuesOnConditionCheckFailureAllOld
	table := aws.String(t.store.table)
	var item types.TransactWriteItem
	switch {
	case w.put != nil:
		item.Put = &types.Put{
			TableName: table, Item: w.put, ConditionExpression: w.condition(),
			ExpressionAttributeNames: w.names, ExpressionAttributeValues: w.vals, ReturnValuesOnConditionCheckFailure: allOld,
		}
	case w.check:
		item.ConditionCheck = &types.ConditionCheck{
			TableName: table, Key: keyAttrs(w.key), ConditionExpression: w.condition(),
			ExpressionAttributeNames: w.names, ExpressionAttributeValues: w.vals, ReturnValuesOnConditionCheckFailure: allOld,
		}
	case w.del:
		item.Delete = &types.Delete{
			TableName: table, Key: keyAttrs(w.key), ConditionExpression: w.condition(),
			ExpressionAttributeNames: w.names, ExpressionAttributeValues: w.vals, ReturnValuesOnConditionCheckFailure: allOld,
		}
	default:
		item.Update = &types.Update{
			TableName: table, Key: keyAttrs(w.key), ConditionExpression: w.condition(), UpdateExpression: w.update(),
			ExpressionAttributeNames: w.names, ExpressionAttributeValues: w.vals, ReturnValuesOnConditionCheckFailure: allOld,
		}
	}
	t.items, t.owner = append(t.items, item), append(t.owner, i)
}

// explainCancellation determines why a transaction was canceled, and returns nil if it should be retried. other is the
// error for reasons other than conditions and conflicts.
func (t *transaction) explainCancellation(ctx context.Context, reasons []types.CancellationReason, other error) error {
	found := make([]*stored, len(t.ops))
	again := false
	var throttled error
	for j, reason := range reasons {
		if j >= len(t.owner) {
			break
		}
		i := t.owner[j]
		op := t.ops[i]
		switch code := aws.ToString(reason.Code); code {
		case "", "None":
		case "ConditionalCheckFailed":
			if t.items[j].Put != nil && op.Target() != keyOf(t.items[j].Put.Item) {
				return &queue.Error{
					Op: op.Name(), Subject: op.Target().String(), Kind: queue.KindCorrupt,
					Message: "a different payload is stored under the payload's ID",
				}
			}
			got, err := decodeItem(op.Target(), reason.Item)
			if err != nil {
				return err
			}
			if found[i], err = t.store.explainFailure(ctx, op, got); err != nil {
				return driver.WithIndex(err, i)
			}
			again = true
		case "TransactionConflict":
			again = true
		case "ProvisionedThroughputExceeded", "ThrottlingError":
			throttled = t.reasonError(op, code, aws.ToString(reason.Message), other)
		default:
			return t.reasonError(op, code, aws.ToString(reason.Message), other)
		}
	}
	if throttled != nil {
		meta.NotifyThrottling(ctx, throttled)
		t.throttled++
		if t.throttled > maxThrottled {
			return throttled
		}
		again = true
	}
	if !again {
		return other
	}
	t.found = found // the other records are read again
	return nil
}

func (t *transaction) reasonError(op meta.Op, code, message string, other error) error {
	e := &queue.Error{Op: op.Name(), Subject: op.Target().String(), Kind: queue.KindInternal, Err: other}
	switch code {
	case "ProvisionedThroughputExceeded", "ThrottlingError":
		e.Kind = queue.KindThrottled
		if mentionsHotPartition(message) {
			e.Err = &meta.HotPartition{PK: op.Target().PK, Err: other}
		}
	case "ItemCollectionSizeLimitExceeded":
		e.Kind = queue.KindFull
	case "ValidationError":
		if isTooLarge(message) {
			e.Kind = queue.KindTooLarge
		}
	}
	return e
}

// completeResults fills in the results that must be read after a successful transaction.
func (t *transaction) completeResults(ctx context.Context) ([]meta.Result, error) {
	// A transaction can append to a hundred heads. Reading them in turn would take much longer than the write.
	var reads errgroup.Group
	reads.SetLimit(maxResultReads)
	for i, op := range t.ops {
		switch op.(type) {
		case record.Append, record.Seal:
			reads.Go(func() error { return t.completeResult(ctx, i) })
		}
	}
	if err := reads.Wait(); err != nil {
		return nil, err
	}
	return t.results, nil
}

// maxResultReads bounds the concurrent reads of completeResults.
const maxResultReads = 32

// completeResult reads the head that op i has changed.
func (t *transaction) completeResult(ctx context.Context, i int) error {
	op := t.ops[i]
	cur, err := t.store.get(ctx, op.Name(), op.Target())
	if err == nil && cur.item == nil {
		err = meta.NotFound(op.Target())
	}
	if a, isAppend := op.(record.Append); err == nil && isAppend {
		t.results[i].Offset, err = t.store.offsetOf(ctx, a, cur)
	}
	if err != nil {
		return &queue.Error{
			Op: op.Name(), Subject: op.Target().String(), Kind: queue.KindOutcomeUnknown,
			Message: "the transaction succeeded, but its result could not be read", Err: err,
		}
	}
	t.results[i].Item = *cur.item
	return nil
}

// offsetOf finds the refs of a successful append in the tail or, if they have been rolled since, in one of the newest
// pages.
func (s *Store) offsetOf(ctx context.Context, a record.Append, cur stored) (queue.Offset, error) {
	head, ok := cur.item.Record.(*record.Head)
	if !ok {
		return 0, meta.NotFound(a.Target())
	}
	switch {
	case len(a.Refs) == 0:
		return head.Next, nil
	case a.Rolled != nil:
		return *a.Rolled, nil
	}
	if off, _, ok := head.Find(a.Refs[0].ID, a.Refs[0].First); ok {
		return off, nil
	}
	const pages = 8
	from := record.PagesFrom(a.Segment, 0, pages)
	from.Reverse = true
	page, err := s.Query(ctx, from)
	if err != nil {
		return 0, err
	}
	for _, item := range page.Items {
		p, ok := item.Record.(*record.RefPage)
		if !ok {
			continue
		}
		rolled := record.Head{TailFirst: p.First, Tail: p.Refs}
		if off, _, ok := rolled.Find(a.Refs[0].ID, a.Refs[0].First); ok {
			return off, nil
		}
	}
	return 0, meta.NotFound(a.Target())
}
