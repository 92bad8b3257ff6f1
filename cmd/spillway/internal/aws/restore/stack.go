package restore

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/aws/aws-sdk-go-v2/service/cloudformation"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation/types"

	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// stack is a deployment on whose stack no operation is running.
type stack struct {
	*deployed.Deployment
	// name is the value of --stack that selects the deployment.
	name string
	// table and bucket are the store that the deployment uses.
	table, bucket string
	// createdStore reports that the stack has created them.
	createdStore bool
	// kmsKey is the key that writes to the bucket name, or empty.
	kmsKey string
}

func conflict(stack, format string, args ...any) error {
	return &queue.Error{Op: "restore stack", Subject: stack, Kind: queue.KindConflict, Message: fmt.Sprintf(format, args...)}
}

// readStack finds a deployment by the value of --stack. It waits for a running operation, which may be changing the table.
func (r *Restorer) readStack(ctx context.Context, address string) (*stack, error) {
	name, construct := deployed.SplitAddress(address)
	busy := func(s *types.Stack) bool { return strings.HasSuffix(string(s.StackStatus), "_IN_PROGRESS") }
	var found *deployed.Deployment
	err := r.poll(ctx, "another operation on stack "+name, func() (bool, error) {
		out, err := r.cloudformation.DescribeStacks(ctx, &cloudformation.DescribeStacksInput{StackName: &name})
		if err != nil && !strings.Contains(err.Error(), "does not exist") {
			return false, awsError("describe stack", name, err)
		}
		if err != nil || len(out.Stacks) == 0 || out.Stacks[0].StackStatus == types.StackStatusReviewInProgress {
			return false, &queue.Error{Op: "stack", Subject: name, Kind: queue.KindNotFound, Message: "does not exist in " + r.AWS.Region}
		}
		if busy(&out.Stacks[0]) {
			return false, nil
		}
		if found, err = r.account.Find(ctx, &out.Stacks[0], construct); err != nil {
			return false, lookupError("list the resources of stack", name, err)
		}
		return !busy(found.Stack), nil
	})
	if err != nil {
		return nil, err
	}
	s := &stack{Deployment: found, name: found.Address}
	if found.Settings != nil {
		s.table, s.bucket, s.createdStore = found.Outputs["TableName"], found.Outputs["BucketName"], found.Settings["table"] == ""
		s.kmsKey = found.Settings[deployed.KeySetting]
		return s, nil
	}
	compactor, err := r.readCompactor(ctx, s)
	if err != nil {
		return nil, err
	}
	if compactor.Table == "" || compactor.Bucket == "" {
		return nil, conflict(s.name, "the environment of its compactor names no table and bucket, or you may not decrypt it")
	}
	s.table, s.bucket, s.createdStore = compactor.Table, compactor.Bucket, compactor.CreatedStore
	s.kmsKey = compactor.KMSKey
	return s, nil
}

func (r *Restorer) readCompactor(ctx context.Context, s *stack) (deployed.Compactor, error) {
	compactor, err := r.account.ReadCompactor(ctx, s.Deployment)
	return compactor, lookupError("read the compactor of stack", s.name, err)
}

// lookupError is awsError for the errors of package deployed.
func lookupError(op, stack string, err error) error {
	if unmatched, ok := errors.AsType[*deployed.MatchError](err); ok {
		return conflict(stack, "%v", unmatched)
	}
	return awsError(op, stack, err)
}

// switchesItself reports whether the restore may update the stack. Any other tool keeps the table in a definition of its own, so its
// next deployment would undo the switch, and serve an empty table.
func (s *stack) switchesItself() bool { return s.Manager.Tool == deployed.Program }
