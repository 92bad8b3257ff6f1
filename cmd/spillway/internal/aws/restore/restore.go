package restore

import (
	"context"
	"time"
)

// Options select what to restore.
type Options struct {
	Stack string
	// Time is the time to restore, in whole seconds.
	Time time.Time
	// AllowMissing continues although message bodies are missing.
	AllowMissing bool
	// DryRun only checks that the restore can start.
	DryRun bool
	// Confirm is called before the first change, with a phrase that follows "this will". An error ends the restore.
	Confirm func(ctx context.Context, effect string) error
}

// Result describes a restore.
type Result struct {
	Stack    string `json:"stack"`
	OldTable string `json:"old_table"`
	NewTable string `json:"new_table"`
}

// Restore restores the table of a stack into a new table.
func (r *Restorer) Restore(ctx context.Context, o Options) (*Result, error) {
	s, err := r.readStack(ctx, o.Stack)
	if err != nil {
		return nil, err
	}
	if err := r.checkWindows(ctx, s, o.Time, o.AllowMissing); err != nil {
		return nil, err
	}
	result := &Result{Stack: s.name, OldTable: s.table, NewTable: tableName(s.name, "restored", o.Time)}
	if o.DryRun {
		return result, nil
	}
	if err := o.Confirm(ctx, "restore table "+s.table+" into table "+result.NewTable); err != nil {
		return nil, err
	}
	return result, r.restoreTable(ctx, s.table, result.NewTable, o.Time)
}
