package storetimes

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// Conflicts is an assumption about how DynamoDB's transactions lock their records, which AWS does not specify. A write or
// transaction that meets a lock fails, and the driver retries it.
type Conflicts uint8

const (
	// Harsh transactions lock their records for their whole latency, even if they then fail.
	Harsh Conflicts = iota
	// Mild transactions lock for the second half of their latency, and only if they succeed. Before each attempt, the
	// driver's reads can reveal a failed condition.
	Mild
)

const (
	// transactUnits is the cost factor of a write in a transaction.
	transactUnits = 2
	// smallTransactionOps is the maximum number of ops in a transaction of kind Transact.
	smallTransactionOps = 5
	// concurrentHeadReads is how many heads the driver reads at once after a transaction.
	concurrentHeadReads = 32
)

// Transact implements meta.Store.
func (t *Table) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if len(ops) == 0 {
		return t.Store.Transact(ctx, ops) // reports the error
	}
	requests, at := OfTransact(ops)
	x := &transaction{Table: t, ops: ops, kind: requests[at]}
	var heads []meta.Key
	for _, op := range ops {
		x.keys = append(x.keys, op.Target())
		if readsAfter(op) {
			heads = append(heads, op.Target())
		}
	}
	attempt := x.attemptMild
	if t.Conflicts == Harsh {
		x.readRecords(ctx)
		attempt = x.attemptHarsh
	}
	if err := t.send(ctx, x.keys[0], record.SealsHead(ops), func() (bool, error) { return attempt(ctx) }); err != nil {
		return nil, err
	}
	if x.err == nil {
		for keys := range slices.Chunk(heads, concurrentHeadReads) {
			t.readForDriver(ctx, keys...)
		}
	}
	return x.results, x.err
}

// transaction is one call of Transact.
type transaction struct {
	*Table
	ops  []meta.Op
	keys []meta.Key
	kind Kind
	// results and err are the wrapped store's response.
	results []meta.Result
	err     error
}

func (x *transaction) attemptHarsh(ctx context.Context) (conflicted bool, err error) {
	latency := x.begin(ctx)
	locked := x.lock(x.keys)
	time.Sleep(latency)
	if locked {
		defer x.unlock(x.keys)
	}
	if err := x.admitWrite(x.keys...); err != nil {
		return false, err
	}
	if locked {
		x.results, x.err = x.Store.Transact(ctx, x.ops)
	}
	x.charge()
	return !locked, nil
}

func (x *transaction) attemptMild(ctx context.Context) (conflicted bool, err error) {
	if read := x.readRecords(ctx); !x.conditionsHold(ctx, read) {
		x.results, x.err = x.Store.Transact(ctx, x.ops) // only to obtain the error: the driver sends nothing
		return false, nil
	}
	half := x.begin(ctx) / 2
	time.Sleep(half)
	if err := x.admitWrite(x.keys...); err != nil {
		time.Sleep(half)
		return false, err
	}
	switch {
	case !x.conditionsHold(ctx, x.ops):
		x.results, x.err = x.Store.Transact(ctx, x.ops)
		time.Sleep(half)
	case x.lock(x.keys):
		time.Sleep(half)
		x.results, x.err = x.Store.Transact(ctx, x.ops)
		x.unlock(x.keys)
	default:
		time.Sleep(half)
		conflicted = true
	}
	x.charge()
	return conflicted, nil
}

// readRecords simulates the reads with which the driver plans the transaction, and returns the ops that need one.
func (x *transaction) readRecords(ctx context.Context) (read []meta.Op) {
	for _, op := range x.ops {
		if readsBefore(op) {
			x.readForDriver(ctx, op.Target())
			read = append(read, op)
		}
	}
	return read
}

// begin counts an attempt, and returns its latency.
func (x *transaction) begin(ctx context.Context) time.Duration {
	x.mu.Lock()
	x.counts.Transactions++
	x.mu.Unlock()
	return x.latency(ctx, x.kind)
}

// charge charges an attempt. DynamoDB charges for all items of a canceled transaction too.
func (x *transaction) charge() {
	canceled := len(x.results) == 0
	if canceled {
		x.mu.Lock()
		x.counts.Canceled++
		x.mu.Unlock()
	}
	for i, op := range x.ops {
		size := 0
		switch op := op.(type) {
		case record.Append:
			if op.Payload != nil {
				x.chargeWrite(op.Payload.Key(), len(op.Payload.Data), transactUnits)
			}
		case meta.Put:
			if payload, ok := op.Record.(*record.Payload); ok {
				size = len(payload.Data)
			}
		}
		if !canceled {
			size = x.resize(&x.results[i].Item)
		}
		x.chargeWrite(x.keys[i], size, transactUnits)
	}
}

func (t *Table) conditionsHold(ctx context.Context, ops []meta.Op) bool {
	for _, op := range ops {
		var current *meta.Item
		if item, err := t.Store.Get(ctx, op.Target()); err == nil {
			current = &item
		}
		if _, _, err := op.Change(current); err != nil {
			return false
		}
	}
	return true
}

// conflicts reports whether a transaction has locked the record.
func (t *Table) conflicts(key meta.Key) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.locked[key] {
		t.counts.Conflicts++
	}
	return t.locked[key]
}

// lock locks all records, or returns false if one of them is locked already.
func (t *Table) lock(keys []meta.Key) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if slices.ContainsFunc(keys, func(key meta.Key) bool { return t.locked[key] }) {
		t.counts.Conflicts++
		return false
	}
	for _, key := range keys {
		t.locked[key] = true
	}
	return true
}

func (t *Table) unlock(keys []meta.Key) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, key := range keys {
		delete(t.locked, key)
	}
}
