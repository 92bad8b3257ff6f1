package deploy

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation/types"
	"github.com/aws/aws-sdk-go-v2/service/lambda"

	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Destroyed names a stack, and the table, bucket and log groups that were deleted with it.
type Destroyed struct {
	Stack     string   `json:"stack"`
	Table     string   `json:"deleted_table"`
	Bucket    string   `json:"deleted_bucket"`
	LogGroups []string `json:"deleted_log_groups,omitempty"`
}

// Data names the table and the bucket in a phrase. A stack whose creation failed may lack either or both.
func (d *Destroyed) Data() string {
	var names []string
	if d.Table != "" {
		names = append(names, "table "+d.Table)
	}
	if d.Bucket != "" {
		names = append(names, "bucket "+d.Bucket)
	}
	return strings.Join(names, " and ")
}

// ownResources names resources that a stack created. The table or bucket is empty if the stack has none of its own.
type ownResources struct {
	table, bucket string
	functions     []string
	// logGroups includes those that an update has removed from the stack.
	logGroups []string
	// dispatcherRole is the role with which triggers call their functions.
	dispatcherRole string
}

// Destroy deletes a stack with the table, bucket and log groups that it created, unless another deployment uses the store or the
// deletion gate is closed. It first calls confirm with a phrase that describes the loss, and continues only if that returns nil.
func (d *Deployer) Destroy(ctx context.Context, name string, confirm func(ctx context.Context, loss string) error) (*Destroyed, error) {
	s, err := d.waitIdle(ctx, name)
	if err != nil {
		return nil, err
	}
	if s == nil || s.StackStatus == types.StackStatusDeleteComplete {
		return nil, &queue.Error{Op: "undeploy", Subject: name, Kind: queue.KindNotFound, Message: "there is no such stack in " + d.region}
	}
	if err := d.checkRemovable(ctx, s); err != nil {
		return nil, err
	}
	own, err := d.resourcesOf(ctx, s)
	if err != nil {
		return nil, err
	}
	if err := d.checkOwnsData(ctx, s, own); err != nil {
		return nil, err
	}
	loss := fmt.Sprintf("remove stack %s in %s", name, d.region)
	if data := (&Destroyed{Table: own.table, Bucket: own.bucket}).Data(); data != "" {
		loss += " and permanently delete all its messages, with " + data
	}
	if len(own.logGroups) > 0 {
		loss += ", and its logs"
	}
	if err := confirm(ctx, loss); err != nil {
		return nil, err
	}
	if own.table != "" && own.bucket != "" {
		if err := d.account.CheckBucketDeletable(ctx, own.table, own.bucket); err != nil {
			return nil, err
		}
	}
	if err := d.destroy(ctx, s, own); err != nil {
		return nil, err
	}
	return &Destroyed{Stack: name, Table: own.table, Bucket: own.bucket, LogGroups: own.logGroups}, nil
}

// checkOwnsData fails unless the stack is a Spillway deployment that created the table and the bucket that it uses.
func (d *Deployer) checkOwnsData(ctx context.Context, s *stack, own ownResources) error {
	name := *s.StackName
	if strings.HasPrefix(name, temporaryPrefix) && len(s.Outputs) == 0 {
		return nil // a self-test's stack whose creation did not finish; such a stack never adopts data
	}
	switch current, err := d.account.Read(ctx, *s.StackId); {
	case err != nil:
		return err
	case current.Table == "":
		return conflict(name, "nothing was changed: its creation did not finish, so it has no messages; remove it without --delete-data")
	case current.Settings["table"] != "" || own.table != current.Table || own.bucket != current.Bucket:
		return conflict(name, "nothing was changed, because Spillway did not create table %s and bucket %s with this stack: "+
			"remove it without --delete-data, and delete them yourself", current.Table, current.Bucket)
	}
	return nil
}

// incompleteError is a failed deletion, with the names of the resources that are left.
type incompleteError struct {
	error
	left string
}

// Unwrap returns the cause.
func (e *incompleteError) Unwrap() error { return e.error }

// destroy deletes the stack last. The stack is the proof of who owns the data, so a second run can finish the first.
func (d *Deployer) destroy(ctx context.Context, s *stack, own ownResources) error {
	// These checks come last, because a confirmation can take any length of time.
	if err := d.checkUnshared(ctx, s, own); err != nil {
		return err
	}
	latest, err := d.describe(ctx, *s.StackId)
	if err != nil {
		return err
	}
	if err := d.checkRemovable(ctx, latest); err != nil {
		return err
	}
	var left []string
	var steps []func() error
	add := func(kind, name string, step func() error) {
		if name != "" {
			left, steps = append(left, kind+" "+name), append(steps, step)
		}
	}
	add("table", own.table, func() error { return d.deleteTable(ctx, own.table) })
	add("bucket", own.bucket, func() error { return d.deleteBucket(ctx, own.bucket) })
	// The functions may not create log groups, so these do not come back before the stack is deleted.
	for _, name := range own.logGroups {
		add("log group", name, func() error { return d.deleteLogGroup(ctx, name) })
	}
	add("stack", *s.StackName, func() error { return d.delete(ctx, s) })
	for i, step := range steps {
		d.progress("deleting " + left[i])
		if err := step(); err != nil {
			failure := &incompleteError{awsError("delete "+left[i], err), strings.Join(left[i:], ", ")}
			d.progress(fmt.Sprintf("not deleted yet: %s. To finish: %s", failure.left, d.destroyCommand(*s.StackName)))
			return failure
		}
	}
	return nil
}

func (d *Deployer) destroyCommand(name string) string {
	command := "spillway undeploy --delete-data --stack " + name + " --region " + d.region
	if d.role != nil {
		command += " --role-arn " + *d.role
	}
	return command
}

// resourcesOf matches logical IDs as well as types, so it does not return the table or bucket of another program.
func (d *Deployer) resourcesOf(ctx context.Context, s *stack) (own ownResources, _ error) {
	found, err := d.account.Standalone(ctx, (*types.Stack)(s))
	if err != nil {
		return own, awsError("list the resources of "+*s.StackName, err)
	}
	own.table, own.bucket = found.ID("AWS::DynamoDB::Table", "Table"), found.ID("AWS::S3::Bucket", "Bucket")
	own.dispatcherRole = found.ID("AWS::IAM::Role", "ConsumeRole")
	for _, r := range found.Resources(deployed.FunctionType) {
		own.functions = append(own.functions, r.ID)
	}
	for _, r := range found.Resources(deployed.LogGroupType) {
		if r.ID != "" {
			own.logGroups = append(own.logGroups, r.ID)
		}
	}
	retained, err := d.account.RetainedLogGroups(ctx, *s.StackId)
	if err != nil {
		return own, awsError("read the events of "+*s.StackName, err)
	}
	own.logGroups = slices.Compact(slices.Sorted(slices.Values(append(own.logGroups, retained...))))
	return own, nil
}

// checkUnshared fails if another stack or function in the region names the table or the bucket. The functions reveal a
// stack that contains the CDK construct, which may have no such outputs or parameters.
func (d *Deployer) checkUnshared(ctx context.Context, s *stack, own ownResources) error {
	isStore := func(value string) bool { return value != "" && (value == own.table || value == own.bucket) }
	usedBy := func(user string) error {
		return conflict(*s.StackName, "nothing was changed, because %s also uses table %s or bucket %s: remove that first", user, own.table, own.bucket)
	}
	for pages := cloudformation.NewDescribeStacksPaginator(d.cloudformation, &cloudformation.DescribeStacksInput{}); pages.HasMorePages(); {
		page, err := pages.NextPage(ctx)
		if err != nil {
			return awsError("check whether other stacks use the data", err)
		}
		for _, other := range page.Stacks {
			values := slices.Collect(maps.Values((*stack)(&other).outputs()))
			for _, p := range other.Parameters {
				values = append(values, aws.ToString(p.ParameterValue))
			}
			if *other.StackId != *s.StackId && other.StackStatus != types.StackStatusDeleteComplete && slices.ContainsFunc(values, isStore) {
				return usedBy("stack " + *other.StackName)
			}
		}
	}
	for pages := lambda.NewListFunctionsPaginator(lambda.NewFromConfig(d.config), &lambda.ListFunctionsInput{}); pages.HasMorePages(); {
		page, err := pages.NextPage(ctx)
		if err != nil {
			return awsError("check whether other functions use the data", err)
		}
		for _, f := range page.Functions {
			if f.Environment != nil && !slices.Contains(own.functions, *f.FunctionName) &&
				slices.ContainsFunc(slices.Collect(maps.Values(f.Environment.Variables)), isStore) {
				return usedBy("function " + *f.FunctionName)
			}
		}
	}
	return nil
}
