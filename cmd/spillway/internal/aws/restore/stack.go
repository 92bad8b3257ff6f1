package restore

import (
	"context"
	"fmt"
	"regexp"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation/types"
	"github.com/aws/aws-sdk-go-v2/service/lambda"

	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// stack is a deployed stack on which no operation is running.
type stack struct {
	name string
	// table and bucket are the store that the stack uses.
	table, bucket string
	status        types.StackStatus
	outputs       map[string]string
	// fromRelease means that the table and the bucket are parameters of the template.
	fromRelease bool
}

func conflict(stack, format string, args ...any) error {
	return &queue.Error{Op: "restore stack", Subject: stack, Kind: queue.KindConflict, Message: fmt.Sprintf(format, args...)}
}

// readStack describes a stack. It waits for a running operation, which may be changing the stack's table.
func (r *Restorer) readStack(ctx context.Context, name string) (*stack, error) {
	var found *types.Stack
	err := r.poll(ctx, "another operation on stack "+name, func() (bool, error) {
		out, err := r.cloudformation.DescribeStacks(ctx, &cloudformation.DescribeStacksInput{StackName: &name})
		if err != nil && !strings.Contains(err.Error(), "does not exist") {
			return false, awsError("describe stack", name, err)
		}
		if err != nil || len(out.Stacks) == 0 || out.Stacks[0].StackStatus == types.StackStatusReviewInProgress {
			return false, &queue.Error{Op: "stack", Subject: name, Kind: queue.KindNotFound, Message: "does not exist in " + r.AWS.Region}
		}
		found = &out.Stacks[0]
		return !strings.HasSuffix(string(found.StackStatus), "_IN_PROGRESS"), nil
	})
	if err != nil {
		return nil, err
	}
	outputs := deployed.OutputsOf(found)
	s := &stack{
		name: aws.ToString(found.StackName), status: found.StackStatus, outputs: outputs, fromRelease: deployed.FromRelease(found),
		table: outputs["TableName"], bucket: outputs["BucketName"],
	}
	if outputs[deployed.Output] != "" && s.table != "" && s.bucket != "" {
		return s, nil
	}
	// The outputs of a user's own app may be missing, or name other resources.
	env, err := r.readCompactorEnvironment(ctx, s.name)
	s.table, s.bucket = env[tableVariable], env[bucketVariable]
	return s, err
}

// The variables that the construct gives the compactor function.
const (
	tableVariable  = "SPILLWAY_TABLE"
	bucketVariable = "SPILLWAY_BUCKET"
	gateVariable   = "SPILLWAY_HONORS_DELETION_GATE"
)

// compactorID matches the logical ID of the compactor function, to which enclosing constructs add a prefix.
var compactorID = regexp.MustCompile(`Compactor[0-9A-F]{8}$`)

// readCompactorEnvironment returns the environment variables of a stack's compactor function.
func (r *Restorer) readCompactorEnvironment(ctx context.Context, name string) (map[string]string, error) {
	var found []map[string]string
	pages := cloudformation.NewListStackResourcesPaginator(r.cloudformation, &cloudformation.ListStackResourcesInput{StackName: &name})
	for pages.HasMorePages() {
		page, err := pages.NextPage(ctx)
		if err != nil {
			return nil, awsError("list the resources of stack", name, err)
		}
		for _, resource := range page.StackResourceSummaries {
			if aws.ToString(resource.ResourceType) != "AWS::Lambda::Function" || !compactorID.MatchString(aws.ToString(resource.LogicalResourceId)) {
				continue
			}
			function, err := r.lambda.GetFunctionConfiguration(ctx, &lambda.GetFunctionConfigurationInput{FunctionName: resource.PhysicalResourceId})
			if err != nil {
				return nil, awsError("read function", aws.ToString(resource.PhysicalResourceId), err)
			}
			if env := function.Environment; env != nil && env.Variables[tableVariable] != "" {
				found = append(found, env.Variables)
			}
		}
	}
	if len(found) != 1 {
		return nil, conflict(name, "it must have exactly one Spillway deployment, and has %d", len(found))
	}
	return found[0], nil
}
