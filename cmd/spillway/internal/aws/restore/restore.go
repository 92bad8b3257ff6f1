package restore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/deploy"
	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/internal/config/stacks"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/system"
)

// Options select what to restore.
type Options struct {
	// Stack is the value of --stack.
	Stack string
	// Time is the time to restore, in whole seconds.
	Time time.Time
	// Table, instead of Time, names an existing table of the stack's bucket, such as the old table of an earlier restore.
	Table string
	// AllowMissing continues although messages are missing or damaged.
	AllowMissing bool
	// DryRun only checks that the restore can start or continue.
	DryRun bool
	// Confirm is called before the first change, with a phrase that follows "this will". An error ends the restore.
	Confirm func(ctx context.Context, effect string) error
}

// Restore switches a stack to an earlier state of its table, or resumes doing so. If that has finished already, it returns the
// same result again.
//
// It returns a result together with an error if the restore is left unfinished. Result.Commands then says how to continue.
func (r *Restorer) Restore(ctx context.Context, o Options) (*Result, error) {
	s, err := r.readStack(ctx, o.Stack)
	if err != nil {
		return nil, err
	}
	j, err := r.plan(ctx, s, o)
	switch {
	case err != nil:
		return nil, err
	case j.State == StateFinished:
		r.Progress("this restore has finished already")
		return &j.Result, nil
	}
	steps, err := r.describeSteps(ctx, s, j)
	if err != nil {
		return nil, err
	}
	if o.DryRun {
		j.Steps, j.Commands = steps, Commands{Resume: r.resumeCommand(j, o.AllowMissing)}
		return &j.Result, nil
	}
	if s.table == j.OldTable {
		if err := o.Confirm(ctx, strings.Join(steps, "; ")+". "+j.describeLoss()); err != nil {
			return nil, err
		}
	}
	run := &run{Restorer: r, stack: s, journal: j, allowMissing: o.AllowMissing}
	err = run.execute(ctx)
	if errors.Is(err, errSuperseded) {
		return nil, err
	}
	return &j.Result, err
}

func (j *journal) describeLoss() string {
	if j.Time.IsZero() {
		return "The stack loses the messages and changes that only table " + j.OldTable + " has"
	}
	return "All topics lose the messages and changes since " + FormatTime(j.Time) + ", also those that arrive until the switch"
}

// run is one attempt to finish a restore.
type run struct {
	*Restorer
	stack        *stack
	journal      *journal
	allowMissing bool

	oldStores, newStores *cloud.Stores
	// needs is nil until the new table was scanned.
	needs *needs
}

func (r *run) execute(ctx context.Context) (err error) {
	j := r.journal
	j.State, j.Commands = StateUnfinished, r.commandsToContinue()
	if r.oldStores, err = r.openStores(j.OldTable, r.stack); err != nil {
		return err
	}
	if r.newStores, err = r.openStores(j.NewTable, r.stack); err != nil {
		return err
	}
	if err := r.saveJournal(ctx, r.stack, j); err != nil {
		return err
	}
	r.Progress("if this is interrupted, resume it from any machine with: " + j.Commands.Resume)
	// Until the switch, everything is repeated: the old table may have taken over again, and its services may have been deployed.
	if !r.switched() || j.Prepared.IsZero() {
		if err := r.prepare(ctx); err != nil {
			return err
		}
	}
	if !r.switched() {
		if err := r.switchStack(ctx); err != nil {
			return err
		}
	}
	return r.finish(ctx)
}

func (r *run) switched() bool { return r.stack.table == r.journal.NewTable }

func (r *run) commandsToContinue() Commands {
	commands := Commands{Resume: r.resumeCommand(r.journal, r.allowMissing)}
	if !r.switched() {
		commands.Cancel = r.command(r.stack.name, "--cancel")
	}
	return commands
}

// prepare makes the new table ready to serve.
func (r *run) prepare(ctx context.Context) error {
	j := r.journal
	if err := r.awaitTable(ctx); err != nil {
		return err
	}
	r.Progress("suspending deletions, and waiting for those that are running")
	if err := r.gateOf(r.oldStores).Suspend(ctx, "a restore of stack "+j.Stack+" is unfinished", j.Commands.Resume); err != nil {
		return err
	}
	if err := r.Sleep(ctx, bucketowner.DrainTime); err != nil {
		return err
	}
	if err := r.undelete(ctx); err != nil {
		return err
	}
	if err := r.check(ctx); err != nil {
		return err
	}
	// The settings come after the check, so that a table that is given up has expired nothing, and has cost no warming.
	if err := r.copySettings(ctx, j.OldTable, j.NewTable); err != nil {
		return err
	}
	if err := r.adapt(ctx); err != nil {
		return err
	}
	contents, err := r.scanContents(ctx, r.newStores, j.NewTable, j.Time)
	if err != nil {
		return err
	}
	j.Snapshot, j.Prepared = contents.snapshot(), r.Clock()
	if j.Common == nil {
		j.Common = j.Snapshot.ends()
	}
	return r.saveJournal(ctx, r.stack, j)
}

func (r *run) awaitTable(ctx context.Context) error {
	j := r.journal
	if j.Time.IsZero() {
		return r.waitActive(ctx, j.NewTable, "table "+j.NewTable)
	}
	return r.restoreTable(ctx, j.OldTable, j.NewTable, j.Time)
}

// adapt gives the new table the services' current declarations, and new segments.
func (r *run) adapt(ctx context.Context) (err error) {
	j, sys := r.journal, r.newSystem()
	if r.switched() { // services may have been deployed on the new table, which the old declarations would undo
		j.Declarations = []string{"the stack was switched before the declarations were carried over, so deploy each service with a new Revision"}
	} else {
		r.Progress("carrying over the declarations of services")
		carried, err := stacks.CarryOver(ctx, r.oldStores.Meta, sys)
		j.Declarations = slices.Concat(j.Declarations, carried.Changes, carried.Notices)
		slices.Sort(j.Declarations)
		j.Declarations = slices.Compact(j.Declarations)
		if err != nil {
			return err
		}
	}
	r.Progress("opening new segments")
	j.NewSegments, err = sys.RenewSegments(ctx)
	return err
}

// newSystem returns a system on the new table. It runs no background work.
func (r *run) newSystem() *system.System {
	stores := r.newStores
	return system.New(system.Deps{Meta: stores.Meta, Blob: stores.Blob, Gate: r.gateOf(stores), Clock: r.Clock, Profile: system.AWSProcess()})
}

func (r *Restorer) gateOf(stores *cloud.Stores) *bucketowner.Gate {
	owner := stores.BucketOwner()
	owner.Clock = r.Clock
	return owner.Gate()
}

// switchStack updates the stack, or else fails with what its user must deploy.
func (r *run) switchStack(ctx context.Context) error {
	j := r.journal
	switch how := r.stack.Manager.SwitchStore(j.Bucket, j.NewTable, j.OldTable); {
	case r.stack.Manager.Tool == deployed.Make:
		j.Commands.Switch = "AWS_REGION=" + r.AWS.Region + " " + how
		return conflict(j.Stack, "table %s is ready, but only make deploy can switch this stack to it", j.NewTable)
	case !r.stack.switchesItself():
		return conflict(j.Stack, "table %s is ready, but only what manages this stack can switch to it for good: %s; then resume", j.NewTable, how)
	}
	r.Progress("switching stack " + j.Stack + " to table " + j.NewTable)
	if err := deploy.New(r.AWS, r.PathStyle, r.Progress, r.PollInterval).SwitchTable(ctx, j.Stack, j.OldTable, j.NewTable); err != nil {
		return fmt.Errorf("switch to table %s: %w", j.NewTable, err)
	}
	r.stack.table, j.Commands.Cancel = j.NewTable, ""
	return nil
}

// finish hands the deletion gate over, and completes the report.
func (r *run) finish(ctx context.Context) error {
	j := r.journal
	r.Progress("handing the deletion gate to table " + j.NewTable)
	gate := r.gateOf(r.newStores)
	if err := gate.TakeOver(ctx); err != nil {
		return err
	}
	// An operator may have reopened the old table's gate since the first pass, for example in response to its alarm.
	switch status, err := gate.Check(ctx); {
	case err != nil:
		return err
	case status.State == bucketowner.StateWaiting:
		if err := r.Sleep(ctx, bucketowner.DrainTime); err != nil {
			return err
		}
	}
	if err := r.undelete(ctx); err != nil {
		return err
	}
	if err := r.report(ctx); err != nil {
		return err
	}
	finished := *j
	finished.State, finished.Snapshot, finished.Commands = StateFinished, nil, Commands{}
	if !j.OldTableDeleted {
		finished.Commands = Commands{GoBack: r.command(j.Stack, "--table "+j.OldTable), DeleteUnusedTable: r.deleteTableCommand(j.OldTable)}
	}
	if err := r.saveJournal(ctx, r.stack, &finished); err != nil {
		return err
	}
	*j = finished
	return nil
}
