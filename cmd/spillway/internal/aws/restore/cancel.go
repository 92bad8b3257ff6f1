package restore

import (
	"context"
)

// Cancel gives up the unfinished restore of a stack that still uses its old table, and lets that table delete again. It keeps
// the new table. It uses only Stack, DryRun and Confirm of o, and can be repeated.
func (r *Restorer) Cancel(ctx context.Context, o Options) (*Result, error) {
	s, err := r.readStack(ctx, o.Stack)
	if err != nil {
		return nil, err
	}
	j, err := r.readJournal(ctx, s.bucket)
	if err != nil {
		return nil, err
	}
	j.Stack = s.name
	switch {
	case j.State == StateCancelled && s.table == j.OldTable: // a command that was still running may have suspended deletions again
	case !j.isPending(s):
		return nil, conflict(s.name, "it has no unfinished restore")
	case s.table == j.NewTable:
		return nil, conflict(s.name, "it uses table %s already; finish the restore, which then says how to go back: %s", s.table, j.Commands.Resume)
	}
	effect := "give up the restore into table " + j.NewTable + ", and let table " + j.OldTable + " delete objects again"
	if o.DryRun {
		j.Steps = []string{effect}
		return &j.Result, nil
	}
	if err := o.Confirm(ctx, effect); err != nil {
		return nil, err
	}
	stores, err := r.openReadable(ctx, j.OldTable, s)
	if err != nil {
		return nil, err
	}
	if err := r.gateOf(stores).TakeOver(ctx); err != nil {
		return nil, err
	}
	j.Result = Result{State: StateCancelled, Stack: j.Stack, Bucket: j.Bucket, Time: j.Time, OldTable: j.OldTable, NewTable: j.NewTable}
	j.Snapshot = nil
	if !j.Time.IsZero() {
		j.Commands.DeleteUnusedTable = r.deleteTableCommand(j.NewTable)
	}
	if err := r.saveJournal(ctx, s, j); err != nil {
		return nil, err
	}
	return &j.Result, nil
}
