package restore

import (
	"context"
	"fmt"
	"slices"

	"github.com/aws/aws-sdk-go-v2/service/cloudformation/types"

	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/internal/aws/warming"
	"github.com/spillway-mq/spillway/internal/server/adoption"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/storeformat"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// plan returns the journal of the restore that o asks for: the bucket's latest one if o repeats its command, or else a new one
// in StatePlanned. It changes nothing.
func (r *Restorer) plan(ctx context.Context, s *stack, o Options) (*journal, error) {
	latest, err := r.readJournal(ctx, s.bucket)
	if err != nil {
		return nil, err
	}
	latest.Stack = s.name
	repeats := o.Table == latest.NewTable && o.Table != "" || o.Table == "" && o.Time.Equal(latest.Time)
	switch {
	case repeats && latest.State == StateFinished && s.table == latest.NewTable:
		return latest, nil
	case latest.isPending(s) && !repeats:
		return nil, r.otherRestoreError(s, latest)
	case latest.isPending(s):
		return latest, r.checkResumable(ctx, s, latest, o)
	}
	if err := r.checkSwitchable(ctx, s); err != nil {
		return nil, err
	}
	if err := r.checkChosen(ctx, s, o.Table); err != nil {
		return nil, err
	}
	j := &journal{
		Result:  Result{State: StatePlanned, Stack: s.name, Bucket: s.bucket, Time: o.Time, OldTable: s.table, NewTable: o.Table},
		Started: r.Clock(), etag: latest.etag,
	}
	if o.Table != "" {
		return j, r.planSwitch(ctx, s, j, latest, o.AllowMissing)
	}
	return j, r.planRestore(ctx, s, j, latest, o.AllowMissing)
}

// isPending reports whether the restore is unfinished, and has not been overtaken by a deployment with a third table.
func (j *journal) isPending(s *stack) bool {
	return j.State == StateUnfinished && (s.table == j.OldTable || s.table == j.NewTable)
}

func (r *Restorer) otherRestoreError(s *stack, j *journal) error {
	advice := "resume it with: " + j.Commands.Resume
	if s.table == j.OldTable {
		advice += "; or give it up with: " + r.command(s.name, "--cancel")
	}
	return conflict(s.name, "a restore into table %s, which began at %s, is unfinished; %s", j.NewTable, FormatTime(j.Started), advice)
}

// checkResumable checks the windows only until the table exists. After that, fsck shows whether a body is gone.
func (r *Restorer) checkResumable(ctx context.Context, s *stack, j *journal, o Options) error {
	if s.table == j.NewTable {
		return checkStatus(s)
	}
	if err := r.checkSwitchable(ctx, s); err != nil {
		return err
	}
	table, err := r.describeTable(ctx, j.NewTable)
	switch {
	case err != nil || table != nil:
		return err
	case j.Time.IsZero():
		return tableNotFound(j.NewTable)
	}
	return r.checkWindows(ctx, s, j.Time, o.AllowMissing)
}

// planRestore plans the restore of an earlier time.
func (r *Restorer) planRestore(ctx context.Context, s *stack, j, latest *journal, allowMissing bool) error {
	j.NewTable = tableName(s.name, "restored", j.Time)
	switch existing, err := r.describeTable(ctx, j.NewTable); {
	case err != nil:
		return err
	case existing != nil: // it may have been in use, and then no longer holds the state of that time
		return conflict(s.name, "table %s exists already; switch to it as it is with --table %[1]s, delete it, or choose another second", j.NewTable)
	}
	if latest.State == StateFinished && latest.NewTable == s.table && !latest.Time.IsZero() && j.Time.Before(latest.Started) {
		return queue.Invalid("--time", nil, "%s is before table %s was restored, so only table %s has that state; first go back with: %s",
			FormatTime(j.Time), s.table, latest.OldTable, r.command(s.name, "--table "+latest.OldTable))
	}
	return r.checkWindows(ctx, s, j.Time, allowMissing)
}

// planSwitch plans the switch to an existing table.
func (r *Restorer) planSwitch(ctx context.Context, s *stack, j, latest *journal, allowMissing bool) error {
	if j.NewTable == s.table {
		return conflict(s.name, "it uses table %s already", s.table)
	}
	if err := r.checkKeyUsable(ctx, s, j.NewTable); err != nil {
		return err
	}
	stores, err := r.openStores(j.NewTable, s)
	if err != nil {
		return err
	}
	if _, err := adoption.Validate(ctx, stores); err != nil {
		return err
	}
	if latest.State != StateFinished || latest.NewTable != s.table || latest.OldTable != j.NewTable {
		return nil // it is not known since when the table's objects can have been deleted
	}
	j.Common = latest.Common
	return r.checkBucketWindow(ctx, s.bucket, latest.Prepared, allowMissing)
}

// checkKeyUsable fails if the table target would keep a KMS key that the stack's functions may not use. If the stack's table has a
// key, copySettings gives target that one.
func (r *Restorer) checkKeyUsable(ctx context.Context, s *stack, target string) error {
	current, err := r.describeTable(ctx, s.table)
	if err != nil || deployed.TableKey(current) != "" || s.Settings == nil {
		return err
	}
	table, err := r.describeTable(ctx, target)
	if key := deployed.TableKey(table); key != "" && !deployed.HasKey(deployed.Keys(s.Settings), key) {
		return conflict(s.name, "its functions may not use the KMS key of table %s; first deploy with %s in %s",
			target, key, s.Manager.Setting(deployed.PreviousKeysSetting))
	}
	return err
}

// checkSwitchable fails unless the stack can be switched to another table without losing data.
func (r *Restorer) checkSwitchable(ctx context.Context, s *stack) error {
	if err := checkStatus(s); err != nil {
		return err
	}
	if s.DeletesData() {
		return conflict(s.name, "it destroys its data when that is removed (data=destroy), so the switch would delete its table and bucket; "+
			"change that first: %s", s.Manager.KeepData())
	}
	compactor, err := r.readCompactor(ctx, s)
	if err != nil {
		return err
	}
	if !compactor.HonorsGate {
		return conflict(s.name, "its functions are too old to honor the deletion gate, and would delete the restored bodies again; "+
			"deploy this version first, which leaves the restore window as it is")
	}
	switch table, err := r.describeTable(ctx, s.table); {
	case err != nil:
		return err
	case table == nil:
		return conflict(s.name, "its table %s no longer exists; restore that table's backup in DynamoDB, and switch to the result: %s",
			s.table, s.Manager.SwitchStore(s.bucket, "RESTORED", s.table))
	}
	stores, err := r.openReadable(ctx, s.table, s)
	if err != nil {
		return err
	}
	return storeformat.RequireSupport(ctx, stores.Meta, r.Clock())
}

// checkChosen fails if the bucket belongs to neither the stack's table nor to target, which may be empty. The stack may then run on a
// copy beside the original, from which a restore would take the bucket.
func (r *Restorer) checkChosen(ctx context.Context, s *stack, target string) error {
	stores, err := r.openStores(s.table, s)
	if err != nil {
		return err
	}
	owner := stores.BucketOwner()
	owner.Clock, owner.CreatedByStack = r.Clock, s.createdStore
	gate, err := owner.Gate().Check(ctx)
	if err != nil || gate.State != bucketowner.StateClosed || gate.IsChosenTable(target) {
		return err
	}
	return conflict(s.name, "a restore would take over bucket %s, which another deployment may be using: %s", s.bucket, gate.Advice())
}

func checkStatus(s *stack) error {
	updatable := []types.StackStatus{
		types.StackStatusCreateComplete, types.StackStatusUpdateComplete, types.StackStatusUpdateRollbackComplete,
		types.StackStatusImportComplete, types.StackStatusImportRollbackComplete,
	}
	status := s.Stack.StackStatus
	switch {
	case slices.Contains(updatable, status):
		return nil
	case status == types.StackStatusUpdateRollbackFailed:
		return conflict(s.name, "it cannot be updated (%s); first run: aws cloudformation continue-update-rollback --stack-name %s", status, s.Manager.Stack)
	}
	return conflict(s.name, "it cannot be updated (%s); deploy it again first", status)
}

// describeSteps returns what a restore is going to do, as phrases that follow "this will".
func (r *Restorer) describeSteps(ctx context.Context, s *stack, j *journal) ([]string, error) {
	var steps []string
	if s.table == j.OldTable {
		old, err := r.describeTable(ctx, j.OldTable)
		if err != nil {
			return nil, err
		}
		next, err := r.describeTable(ctx, j.NewTable)
		if err != nil {
			return nil, err
		}
		if next == nil {
			steps = append(steps, fmt.Sprintf("restore table %s as of %s into table %s", j.OldTable, FormatTime(j.Time), j.NewTable))
		}
		steps = append(steps, "suspend the deletions in bucket "+j.Bucket+", undelete the objects that the table needs, and run fsck")
		if from, to := warmWriteUnits(next), warmWriteUnits(old); to > from && isOnDemand(old) {
			steps = append(steps, fmt.Sprintf("warm the table from %d to %d write units a second, which %s", from, to, warming.DescribePrice(from, to)))
		}
		if from, to := warmReadUnits(next), warmReadUnits(old); to > from && isOnDemand(old) {
			steps = append(steps, fmt.Sprintf("warm the table from %d to %d read units a second, for a one-time charge", from, to))
		}
		if s.switchesItself() {
			steps = append(steps, "switch the stack to table "+j.NewTable)
		} else {
			steps = append(steps, "stop until you have switched the stack ("+s.Manager.SwitchStore(j.Bucket, j.NewTable, j.OldTable)+")")
		}
	}
	return append(steps, "hand the deletion gate to that table, and keep table "+j.OldTable), nil
}
