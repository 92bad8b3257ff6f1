package produce

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxUploadsPerWrite is how many uploads one transaction takes: each is a check and a reference.
const maxUploadsPerWrite = meta.MaxTransactOps / 2

// own says in each unit's ref how many records have owners together, so that whoever drops the last one
// knows (docs/internals/decisions/0007): of the call's object all that are not refused, of an upload those of this
// submission, under a reference of its own.
func (c *call) own(now, later []part) {
	counts := make(map[*unit]uint32)
	var object uint32
	for _, p := range slices.Concat(now, later) {
		counts[p.unit] += uint32(p.count)
		if p.unit.own {
			object += uint32(p.count)
		}
	}
	if c.guard != nil && c.guard.producer == "" {
		// Tries under one Idempotency-Key share the object, and may differ in what they refuse: all
		// that any of them may own counts.
		object = 0
		for _, u := range c.units {
			if u.own {
				object += uint32(len(u.records))
			}
		}
	}
	for _, u := range c.units {
		if u.own {
			u.ref.Total = object
			continue
		}
		u.ref.Total, u.ref.Reference = counts[u], u.ref.ID
	}
}

// putReferences notes that the uploads which the call submits are in use, before any ref points to them. An upload that
// has a tombstone, as it was not submitted in time, is refused like one that is gone. A retry of a guarded call puts the
// same references again.
func (c *call) putReferences(ctx context.Context, now, later []part) error {
	var uploads []*unit
	for _, p := range slices.Concat(now, later) {
		if !p.unit.own && !slices.Contains(uploads, p.unit) {
			uploads = append(uploads, p.unit)
		}
	}
	for some := range slices.Chunk(uploads, maxUploadsPerWrite) {
		var ops []meta.Op
		checked := make(map[string]bool)
		for _, u := range some {
			ops = append(ops, meta.Put{
				Record:  &record.ObjectReference{Object: u.ref.Object, ID: u.ref.Reference.String(), Total: u.ref.Total, Created: c.created},
				Version: meta.NewVersion(c.IDs),
			})
			if !checked[u.ref.Object] {
				checked[u.ref.Object] = true
				ops = append(ops, meta.Check{Key: record.TombstoneKey(u.ref.Object, false), If: meta.Absent(), Kind: meta.KindTombstone})
			}
		}
		_, err := c.Meta.Transact(ctx, ops)
		if queue.Is(err, queue.KindOutcomeUnknown) {
			_, err = c.Meta.Transact(ctx, ops) // the same references
		}
		if meta.IsConditionFailed(err, meta.ReasonExists) {
			return &queue.Error{
				Op: "submit reference", Kind: queue.KindNotFound, Code: queue.CodeObjectNotFound, Field: "object", Err: err,
				Message: "an upload was not submitted in time and has been removed: put it again",
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}
