package meter

import (
	"context"
	"errors"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	readUnitBytes  = 4 << 10
	writeUnitBytes = meta.WriteUnitBytes
	// transactFactor is the price multiplier for a write in a transaction.
	transactFactor = 2
)

// metaStore implements meta.Store.
type metaStore struct {
	m     *Meter
	inner meta.Store
}

// Meta wraps store so that m counts its calls. Results and errors pass through unchanged.
func (m *Meter) Meta(store meta.Store) meta.Store { return &metaStore{m, store} }

// Get implements meta.Store.
func (s *metaStore) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	item, err := s.inner.Get(ctx, key)
	name := "get"
	if err == nil && item.Record != nil {
		name = "get " + item.Record.Kind().String()
		s.m.sizes.observe(hashKey(key), item.Size)
	}
	failure := err
	if queue.Is(err, queue.KindNotFound) { // an absent record is a normal result, as it is for GetAll and Query
		failure = nil
	}
	s.countRead(name, item.Size, failure)
	return item, err
}

// GetAll implements meta.Store. It counts as one call, but each record is charged separately.
func (s *metaStore) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	items, err := s.inner.GetAll(ctx, keys)
	name, size := "get all", 0
	for i := range items {
		item := &items[i]
		if item.Record == nil {
			continue
		}
		size += item.Size
		s.m.sizes.observe(hashKey(keys[i]), item.Size)
		name = "get all " + item.Record.Kind().String()
	}
	row := s.m.countCall(name, size, err)
	if charged(err) {
		for i := range items {
			row.readUnits.Add(units(items[i].Size, readUnitBytes))
		}
	}
	return items, err
}

// Query implements meta.Store.
func (s *metaStore) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	page, err := s.inner.Query(ctx, q)
	name, size := "query", 0
	for i := range page.Items {
		item := &page.Items[i]
		size += item.Size
		if item.Record == nil {
			continue
		}
		s.m.sizes.observe(hashKey(item.Record.Key()), item.Size)
		if i == 0 {
			name = "query " + item.Record.Kind().String()
		}
	}
	if q.Stale {
		row := s.m.countCall(name, size, err)
		if charged(err) {
			row.halfReads.Add(units(size, readUnitBytes))
		}
		return page, err
	}
	s.countRead(name, size, err)
	return page, err
}

func (s *metaStore) countRead(name string, size int, err error) {
	row := s.m.countCall(name, size, err)
	if charged(err) {
		row.readUnits.Add(units(size, readUnitBytes))
	}
}

// Apply implements meta.Store.
func (s *metaStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	res, err := s.inner.Apply(ctx, op)
	if queue.Is(err, queue.KindInvalid) {
		s.m.countCall("invalid", 0, err) // invalid ops may lack a name or a target
		return res, err
	}
	s.countPayload(op, 1, err)
	row := s.m.row(op.Name())
	row.calls.Add(1)
	failed, _ := errors.AsType[*meta.ConditionFailed](err)
	s.countWrite(row, op, outcome{res: res, err: err, failed: failed, factor: 1})
	return res, err
}

// Barrier implements meta.Store. Each wait counts as a call, unless the store needs no barrier.
func (s *metaStore) Barrier() meta.Barrier {
	barrier := s.inner.Barrier()
	if barrier == nil {
		return nil
	}
	return func(ctx context.Context) error {
		err := barrier(ctx)
		s.m.countCall("await replication", 0, err)
		return err
	}
}

// Transact implements meta.Store.
func (s *metaStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	results, err := s.inner.Transact(ctx, ops)
	if queue.Is(err, queue.KindInvalid) {
		s.m.countCall("transact", 0, err) // invalid ops may lack a name or a target
		return results, err
	}
	row := s.m.countCall("transact", 0, err)
	failed, conditionFailed := errors.AsType[*meta.ConditionFailed](err)
	if conditionFailed {
		row.refusals.Add(1)
	}
	for i, op := range ops {
		s.countPayload(op, transactFactor, err)
		out := outcome{err: err, factor: transactFactor}
		if i < len(results) {
			out.res = results[i]
		}
		if conditionFailed && failed.Index == i {
			out.failed = failed
		}
		s.countWrite(s.m.row(op.Name()), op, out)
	}
	return results, err
}

// outcome is the result of one op.
type outcome struct {
	res meta.Result
	err error
	// failed is set if this op's own condition failed.
	failed *meta.ConditionFailed
	factor int64
}

func (s *metaStore) countWrite(row *counters, op meta.Op, out outcome) {
	key := hashKey(op.Target())
	before, after := s.m.sizes.last(key), out.res.Item.Size
	if out.failed != nil {
		row.refusals.Add(1)
		before = 0
		if out.failed.Current != nil {
			before = out.failed.Current.Size
		}
		s.m.sizes.observe(key, before)
	}
	if out.err == nil {
		s.m.sizes.observe(key, after)
	}
	row.count(after, out.err)
	if charged(out.err) {
		row.writeUnits.Add(out.factor * units(max(before, after), writeUnitBytes))
	}
}

// countPayload counts the payload of an Append. The store writes it separately, even if the append's condition fails.
func (s *metaStore) countPayload(op meta.Op, factor int64, err error) {
	a, ok := op.(record.Append)
	if !ok || a.Payload == nil {
		return
	}
	size := len(a.Payload.Data) + record.PayloadOverhead
	row := s.m.row("put payload")
	if _, failed := errors.AsType[*meta.ConditionFailed](err); failed {
		err = nil
	}
	row.count(size, err)
	if charged(err) {
		row.writeUnits.Add(factor * units(size, writeUnitBytes))
	}
}

// units returns size divided by unit, rounded up, with a minimum of 1.
func units(size, unit int) int64 {
	return int64(max(1, (size+unit-1)/unit))
}
