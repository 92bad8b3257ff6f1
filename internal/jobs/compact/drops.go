package compact

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// maxRemovals bounds the records that one transaction removes; a garbage record goes with them, and a lease.
const maxRemovals = meta.MaxTransactOps - 2

// commitFunc carries out a transaction.
type commitFunc func(ctx context.Context, ops []meta.Op) error

// drops removes records, and notes what their refs owned in the same transaction: the one way in which refs are dropped.
type drops struct {
	*Service
	commit commitFunc
	// found: something was removed, or could not be removed yet.
	found bool
	// ops and runs are the records of the next transaction, and what their refs own.
	ops  []meta.Op
	runs []record.Run
}

// transact is the commit of drops that need no lease. What was refused the next pass finds.
func (s *Service) transact(ctx context.Context, ops []meta.Op) error {
	_, err := s.Meta.Transact(ctx, ops)
	return ignoreRefusal(err)
}

// add removes a record, whose refs own runs, with the next transaction.
func (d *drops) add(ctx context.Context, op meta.Op, runs ...record.Run) error {
	if len(d.ops) == maxRemovals || len(d.ops) > 0 && len(d.runs)+len(runs) > maxRuns {
		if err := d.flush(ctx); err != nil {
			return err
		}
	}
	d.ops, d.runs = append(d.ops, op), append(d.runs, runs...)
	return nil
}

// page removes a page. Pages may be large, and a transaction has a limit.
func (d *drops) page(ctx context.Context, item *meta.Item) error {
	p, ok := item.Record.(*record.RefPage)
	if !ok {
		return nil
	}
	if len(d.ops) == maxPages {
		if err := d.flush(ctx); err != nil {
			return err
		}
	}
	return d.add(ctx, meta.Delete{Key: p.Key(), If: meta.At(item.Version), Kind: meta.KindPage}, runsOf(p.Refs)...)
}

// partition removes all records of a partition; they own no objects.
func (d *drops) partition(ctx context.Context, pk string) error {
	for item, err := range meta.Items(ctx, d.Meta, meta.Range{PK: pk}) {
		if err == nil && item.Record.Kind() != meta.KindArchive { // which keeps older compactors from removing the rest
			err = d.add(ctx, meta.Delete{Key: item.Record.Key(), Kind: item.Record.Kind()})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// flush removes the added records and puts a garbage record for what their refs own, in one transaction.
func (d *drops) flush(ctx context.Context) error {
	ops, runs := d.ops, d.runs
	if d.ops, d.runs = nil, nil; len(ops) == 0 {
		return nil
	}
	d.found = true
	if runs = d.owed(runs); len(runs) > 0 {
		ops = append(ops, record.PutGarbage(d.Clock.Millis(), d.IDs, runs...))
	}
	return d.commit(ctx, ops)
}

func runsOf(refs []record.Ref) []record.Run {
	runs := make([]record.Run, 0, len(refs))
	for i := range refs {
		if !refs[i].Dropped() {
			runs = append(runs, refs[i].Owned())
		}
	}
	return runs
}
