package deploy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation/types"
	"github.com/aws/smithy-go"

	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/internal/aws/transient"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/pkg/client/sigv4"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// stack is CloudFormation's description of a stack. A nil *stack means that it does not exist.
type stack types.Stack

func (s *stack) outputs() map[string]string { return deployed.OutputsOf((*types.Stack)(s)) }

// busy reports whether an operation is running. A stack under review has only a change set, and is not busy.
func (s *stack) busy() bool {
	return strings.HasSuffix(string(s.StackStatus), "_IN_PROGRESS") && s.StackStatus != types.StackStatusReviewInProgress
}

func conflict(name, format string, args ...any) error {
	return &queue.Error{Op: "stack", Subject: name, Kind: queue.KindConflict, Message: fmt.Sprintf(format, args...)}
}

// awsError describes a failed AWS call without the SDK's verbose wrapping.
func awsError(what string, err error) error {
	var e smithy.APIError
	switch {
	case errors.Is(err, transient.ErrCredentials):
		return &queue.Error{Op: what, Kind: queue.KindUnavailable, Message: transient.Describe(err)}
	case errors.As(err, &e):
		return fmt.Errorf("%s: %s (%s)", what, e.ErrorMessage(), e.ErrorCode())
	case strings.Contains(err.Error(), "get identity"):
		return &sigv4.CredentialsError{Err: err}
	default:
		return fmt.Errorf("%s: %w", what, err)
	}
}

// token returns an idempotency token, by which AWS recognizes a retry. It also names a change set.
func token() *string { return aws.String(fmt.Sprint(deployed.ChangeSetPrefix, time.Now().UnixNano())) }

// describe looks up a stack by name or ID, and returns nil if there is none. Only the ID finds a deleted stack.
func (d *Deployer) describe(ctx context.Context, name string) (*stack, error) {
	out, err := d.cloudformation.DescribeStacks(ctx, &cloudformation.DescribeStacksInput{StackName: &name})
	var e smithy.APIError
	switch {
	case errors.As(err, &e) && e.ErrorCode() == "ValidationError" && strings.Contains(e.ErrorMessage(), "does not exist"):
		return nil, nil
	case err != nil:
		return nil, awsError("describe stack "+name, err)
	case len(out.Stacks) == 0:
		return nil, nil
	}
	return (*stack)(&out.Stacks[0]), nil
}

// waitIdle returns a stack once no operation is running on it.
func (d *Deployer) waitIdle(ctx context.Context, name string) (*stack, error) {
	s, err := d.describe(ctx, name)
	for waiting := false; err == nil && s != nil && s.busy(); waiting = true {
		if !waiting {
			d.progress(fmt.Sprintf("waiting for another operation on stack %s (%s)", *s.StackName, s.StackStatus))
		}
		if err = backoff.Sleep(ctx, d.pollInterval); err == nil {
			s, err = d.describe(ctx, *s.StackId)
		}
	}
	return s, err
}

// prepareStack repairs what an earlier failure left behind and returns a stack that can be updated, or nil if the stack
// has to be created.
func (d *Deployer) prepareStack(ctx context.Context, o Options) (*stack, error) {
	s, err := d.waitIdle(ctx, o.Stack)
	if err != nil || s == nil {
		return nil, err
	}
	repair := func(how string) error {
		if o.DryRun {
			return conflict(o.Stack, "an earlier deployment failed (%s): without --dry-run, the next one %s first", s.StackStatus, how)
		}
		d.progress(fmt.Sprintf("an earlier deployment failed (%s): %s", s.StackStatus, how))
		return nil
	}
	switch s.StackStatus {
	case types.StackStatusReviewInProgress:
		return nil, nil
	case types.StackStatusRollbackComplete, types.StackStatusRollbackFailed, types.StackStatusCreateFailed:
		// The stack's creation failed, so it never served the API and holds no messages.
		if err := repair("removes its remaining resources"); err != nil {
			return nil, err
		}
		return nil, d.delete(ctx, s)
	case types.StackStatusUpdateRollbackFailed:
		if err := repair("finishes its rollback"); err != nil {
			return nil, err
		}
		return d.finishRollback(ctx, s)
	case types.StackStatusDeleteFailed:
		return nil, conflict(o.Stack, "it was not removed completely: finish that with spillway undeploy, then deploy again")
	case types.StackStatusDeleteComplete: // deleted during the wait
		out := s.outputs()
		if out["TableName"] == "" {
			return nil, nil // the stack only ever had a change set
		}
		return nil, conflict(o.Stack, "it has just been removed: deploy again, and with --set table=%s --set bucket=%s if its messages are to be used",
			out["TableName"], out["BucketName"])
	default:
		return s, nil
	}
}

// finishRollback continues a rollback that failed. It skips a table whose warm throughput the rollback tried to lower,
// because DynamoDB would refuse every attempt.
func (d *Deployer) finishRollback(ctx context.Context, s *stack) (*stack, error) {
	in := &cloudformation.ContinueUpdateRollbackInput{StackName: s.StackId, ClientRequestToken: token(), RoleARN: d.role}
	pages := cloudformation.NewListStackResourcesPaginator(d.cloudformation, &cloudformation.ListStackResourcesInput{StackName: s.StackId})
	for pages.HasMorePages() {
		page, err := pages.NextPage(ctx)
		if err != nil {
			return nil, awsError("list the resources of "+*s.StackName, err)
		}
		for _, r := range page.StackResourceSummaries {
			if r.ResourceStatus == types.ResourceStatusUpdateFailed && strings.Contains(aws.ToString(r.ResourceStatusReason), "WarmThroughput") {
				d.progress("the rollback skips the table, because its warm throughput cannot be lowered; it may keep other settings of the failed deployment too")
				in.ResourcesToSkip = append(in.ResourcesToSkip, aws.ToString(r.LogicalResourceId))
			}
		}
	}
	return d.operate(ctx, s, 0, types.StackStatusUpdateRollbackComplete, func() error {
		_, err := d.cloudformation.ContinueUpdateRollback(ctx, in)
		return err
	})
}

// checkRemovable fails if CloudFormation would refuse to delete the stack.
func (d *Deployer) checkRemovable(ctx context.Context, s *stack) error {
	if s == nil {
		return nil
	}
	if aws.ToBool(s.EnableTerminationProtection) {
		return conflict(*s.StackName, "nothing was changed, because it has termination protection; first run: "+
			"aws cloudformation update-termination-protection --no-enable-termination-protection --stack-name %s --region %s", *s.StackName, d.region)
	}
	importers, err := d.importers(ctx, s)
	if err != nil {
		return awsError("check whether other stacks use "+*s.StackName, err)
	}
	if len(importers) > 0 {
		return conflict(*s.StackName, "nothing was changed, because these stacks import from it: %s; remove them first", strings.Join(importers, ", "))
	}
	return nil
}

// importers returns the names of the stacks that import any export of s, sorted and without duplicates.
func (d *Deployer) importers(ctx context.Context, s *stack) (names []string, _ error) {
	for _, output := range s.Outputs {
		if aws.ToString(output.ExportName) == "" {
			continue
		}
		pages := cloudformation.NewListImportsPaginator(d.cloudformation, &cloudformation.ListImportsInput{ExportName: output.ExportName})
		for pages.HasMorePages() {
			page, err := pages.NextPage(ctx)
			if hasCode(err, "ValidationError") { // no stack imports it
				break
			}
			if err != nil {
				return nil, err
			}
			names = append(names, page.Imports...)
		}
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

// delete deletes a stack. If the stack's creation failed, delete also removes the protected table that was left behind.
func (d *Deployer) delete(ctx context.Context, s *stack) error {
	if err := d.checkRemovable(ctx, s); err != nil {
		return err
	}
	if _, err := d.account.DeleteLeftoverTable(ctx, *s.StackName); err != nil {
		return awsError("delete the table of "+*s.StackName, err)
	}
	_, err := d.operate(ctx, s, 0, types.StackStatusDeleteComplete, func() error {
		_, err := d.cloudformation.DeleteStack(ctx, &cloudformation.DeleteStackInput{StackName: s.StackId, RoleARN: d.role})
		return err
	})
	return err
}

// operate starts an operation and waits for it to end. If the stack does not reach the wanted state, the error names
// the first resource that failed.
func (d *Deployer) operate(ctx context.Context, s *stack, total int, want types.StackStatus, start func() error) (*stack, error) {
	earlier, err := d.cloudformation.DescribeStackEvents(ctx, &cloudformation.DescribeStackEventsInput{StackName: s.StackId})
	if err != nil {
		return nil, awsError("read the events of "+*s.StackName, err)
	}
	last := ""
	if len(earlier.StackEvents) > 0 {
		last = aws.ToString(earlier.StackEvents[0].EventId)
	}
	if err := start(); err != nil {
		return nil, awsError("change "+*s.StackName, err)
	}
	defer func() {
		if ctx.Err() != nil {
			d.progress("CloudFormation continues on its own; run the same command to wait for it")
		}
	}()
	reported := 0
	for {
		now, err := d.describe(ctx, *s.StackId)
		if err != nil {
			return nil, err
		}
		events, err := d.events(ctx, *s.StackId, last)
		switch {
		case err != nil:
			return nil, err
		case now == nil:
			return nil, conflict(*s.StackName, "it no longer exists")
		case len(events) > 0 && !now.busy() && now.StackStatus != types.StackStatusReviewInProgress: // without a new event, the operation has not started yet
			if now.StackStatus != want {
				return nil, conflict(*s.StackName, "%s: %s", now.StackStatus, cause(events))
			}
			return now, nil
		}
		if done := resourcesDone(events); total > 0 && done > reported {
			reported = done
			d.progress(fmt.Sprintf("%d of %d resources", min(done, total), total))
		}
		if err := backoff.Sleep(ctx, d.pollInterval); err != nil {
			return nil, err
		}
	}
}

// events returns the events after the one with ID last, newest first.
func (d *Deployer) events(ctx context.Context, id, last string) (list []types.StackEvent, err error) {
	pages := cloudformation.NewDescribeStackEventsPaginator(d.cloudformation, &cloudformation.DescribeStackEventsInput{StackName: &id})
	for pages.HasMorePages() {
		page, err := pages.NextPage(ctx)
		if err != nil {
			return nil, awsError("read the events of "+id, err)
		}
		for _, e := range page.StackEvents {
			if aws.ToString(e.EventId) == last {
				return list, nil
			}
			list = append(list, e)
		}
	}
	return list, nil
}

// cause describes the earliest failure in events. Later failures are consequences of it.
func cause(events []types.StackEvent) string {
	for _, e := range slices.Backward(events) {
		reason := aws.ToString(e.ResourceStatusReason)
		if strings.HasSuffix(string(e.ResourceStatus), "_FAILED") && !strings.Contains(reason, "cancelled") {
			return fmt.Sprintf("%s (%s): %s", aws.ToString(e.LogicalResourceId), aws.ToString(e.ResourceType), reason)
		}
	}
	return "CloudFormation reported no reason"
}

func resourcesDone(events []types.StackEvent) int {
	done := map[string]bool{}
	for _, e := range events {
		if s := string(e.ResourceStatus); strings.HasSuffix(s, "_COMPLETE") {
			done[aws.ToString(e.LogicalResourceId)] = true
		}
	}
	return len(done)
}
