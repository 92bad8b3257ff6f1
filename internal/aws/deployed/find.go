package deployed

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/arn"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation/types"

	"github.com/spillway-mq/spillway/internal/aws/partition"
)

// Deployment is one deployment of Spillway, in a stack of its own or among the resources of a user's app.
type Deployment struct {
	// Stack has the deployment's resources. It may be nested in the stack that was searched.
	Stack *types.Stack
	// Address is the value of --stack that selects exactly this deployment: see SplitAddress.
	Address string
	Manager Manager
	// Outputs are those of the deployment, under their names in the template of a release. They include none of the app's own.
	// The Go construct has only ApiId and ApiUrl.
	Outputs map[string]string
	// Settings is nil for a deployment in a user's app, which does not publish them.
	Settings map[string]string

	// resources are all those of Stack, with their logical IDs.
	resources []Resource
	naming    naming
}

// ID returns the physical ID of the deployment's resource of a type and a name, such as "Consume". It returns "" if there is none, or
// if another resource of the stack has the same prefix and name.
func (d *Deployment) ID(resourceType, name string) string {
	if ids := d.naming.named(d.resources, resourceType, name); len(ids) == 1 {
		return ids[0]
	}
	return ""
}

// Resources returns the resources of a type whose logical IDs have the deployment's prefix.
func (d *Deployment) Resources(resourceType string) (list []Resource) {
	for _, r := range d.resources {
		if name, ok := d.naming.nameOf(r.Name); ok && r.Type == resourceType {
			list = append(list, Resource{Type: r.Type, Name: name, ID: r.ID})
		}
	}
	return list
}

// UsesTokens reports whether API Gateway authorizes the callers by tokens.
func (d *Deployment) UsesTokens() bool {
	return UsesTokens(d.Outputs) || d.ID("AWS::ApiGatewayV2::Authorizer", "ApiTokens") != ""
}

// DeletesData reports whether CloudFormation deletes the table and the bucket when they leave the stack.
func (d *Deployment) DeletesData() bool {
	return d.Settings["data"] == "destroy" || d.ID("Custom::S3AutoDeleteObjects", "BucketAutoDeleteObjectsCustomResource") != ""
}

// SplitAddress splits the value of --stack, which is STACK or STACK/CONSTRUCT. A stack's ARN is not split.
func SplitAddress(address string) (stack, construct string) {
	if arn.IsARN(address) {
		return address, ""
	}
	stack, construct, _ = strings.Cut(address, "/")
	return stack, construct
}

// MatchError reports that a stack does not have exactly one deployment that matches the request.
type MatchError struct {
	// Problem is a phrase about the stack, and Fix one about what to do.
	Problem, Fix string
	// Candidates are the deployments among which the caller must choose.
	Candidates []*Deployment
}

// Error implements error.
func (e *MatchError) Error() string { return e.Problem + "; " + e.Fix }

// Find returns the deployment in a stack, or if it has none, in its nested stacks. construct, unless it is empty, is the path of the
// deployment's construct in its stack. Without exactly one match, the error is a *MatchError.
//
// If a request fails for a stack that has nothing but a deployment, Find returns what its description says, together with the error.
func (a *Account) Find(ctx context.Context, stack *types.Stack, construct string) (*Deployment, error) {
	if isStandalone(stack) && construct == "" {
		return a.Standalone(ctx, stack)
	}
	all, err := a.deploymentsIn(ctx, stack)
	if err != nil {
		return nil, err
	}
	matches := slices.DeleteFunc(slices.Clone(all), func(d *Deployment) bool {
		return construct != "" && d.naming.path() != notInIDs.ReplaceAllString(construct, "")
	})
	switch {
	case len(all) == 0:
		return nil, &MatchError{Problem: "it has no Spillway deployment", Fix: "name the stack that has one with --stack"}
	case len(matches) == 0:
		return nil, &MatchError{Problem: fmt.Sprintf("it has no deployment with the construct path %q", construct), Fix: choices(all)}
	case len(matches) > 1:
		return nil, &MatchError{Problem: fmt.Sprintf("it has %d Spillway deployments", len(matches)), Fix: choices(matches), Candidates: matches}
	}
	d := matches[0]
	if len(d.naming.named(d.resources, FunctionType, "Compactor")) > 1 {
		return nil, &MatchError{
			Problem: "the paths of its deployments have the same letters and digits, so their resources cannot be told apart",
			Fix:     "move one to another stack, with its table and bucket",
		}
	}
	return d, nil
}

func choices(list []*Deployment) string {
	var flags []string
	for _, d := range list {
		flags = append(flags, "--stack "+d.Address)
	}
	slices.Sort(flags)
	return "use " + strings.Join(flags, " or ")
}

func (a *Account) deploymentsIn(ctx context.Context, stack *types.Stack) ([]*Deployment, error) {
	if isStandalone(stack) {
		d, err := a.Standalone(ctx, stack)
		return []*Deployment{d}, err
	}
	resources, err := a.listResources(ctx, stack)
	if err != nil {
		return nil, err
	}
	var found []*Deployment
	namings := namingsIn(resources)
	for _, n := range namings {
		d := newEmbedded(stack, resources, n)
		if len(namings) > 1 {
			d.Address += "/" + cmp.Or(n.path(), "-") // a path without letters and digits matches any other such path
		}
		found = append(found, d)
	}
	if found != nil {
		return found, nil
	}
	for _, r := range resources {
		if r.Type != stackType || r.ID == "" {
			continue
		}
		out, err := a.stacks.DescribeStacks(ctx, &cloudformation.DescribeStacksInput{StackName: &r.ID})
		if err != nil {
			return nil, err
		}
		for i := range out.Stacks {
			nested, err := a.deploymentsIn(ctx, &out.Stacks[i])
			if err != nil {
				return nil, err
			}
			found = append(found, nested...)
		}
	}
	return found, nil
}

func (a *Account) listResources(ctx context.Context, stack *types.Stack) (list []Resource, _ error) {
	pages := cloudformation.NewListStackResourcesPaginator(a.stacks, &cloudformation.ListStackResourcesInput{StackName: cmp.Or(stack.StackId, stack.StackName)})
	for pages.HasMorePages() {
		page, err := pages.NextPage(ctx)
		if err != nil {
			return nil, err
		}
		for _, r := range page.StackResourceSummaries {
			list = append(list, Resource{Type: aws.ToString(r.ResourceType), Name: aws.ToString(r.LogicalResourceId), ID: aws.ToString(r.PhysicalResourceId)})
		}
	}
	return list, nil
}

// Description is that of a stack which has nothing but a deployment.
const Description = "Spillway: a message queue and log with no brokers"

// isStandalone reports whether a stack has nothing but a deployment. A user's app may have outputs for a table and a bucket too.
// A stack whose creation did not finish has no outputs, and one of an early version none for its settings.
func isStandalone(stack *types.Stack) bool {
	outputs := OutputsOf(stack)
	if outputs["TableName"] == "" || outputs["BucketName"] == "" {
		return len(outputs) == 0 && FromRelease(stack)
	}
	return outputs[Output] != "" || aws.ToString(stack.Description) == Description
}

// Standalone is Find for a stack that has nothing but a deployment. It also works if the stack's creation has failed.
func (a *Account) Standalone(ctx context.Context, stack *types.Stack) (*Deployment, error) {
	resources, err := a.listResources(ctx, stack)
	d := &Deployment{
		Stack: stack, Address: aws.ToString(stack.StackName), Manager: managerOf(stack, standaloneTool(stack)),
		Outputs: OutputsOf(stack), resources: resources, naming: naming{standaloneID, 1},
	}
	if json.Unmarshal([]byte(d.Outputs[Output]), &d.Settings) != nil {
		d.Settings = nil
	}
	return d, err
}

func newEmbedded(stack *types.Stack, resources []Resource, n naming) *Deployment {
	d := &Deployment{
		Stack: stack, Address: aws.ToString(stack.StackName), Manager: managerOf(stack, CDKLibrary),
		Outputs: n.libraryOutputs(OutputsOf(stack)), resources: resources, naming: n,
	}
	if d.Outputs["ProviderArn"] != "" {
		return d
	}
	d.Manager.Tool, d.Outputs = GoConstruct, map[string]string{}
	stackARN, err := arn.Parse(aws.ToString(stack.StackId))
	if api := d.ID(APIType, "Api"); api != "" && err == nil {
		d.Outputs["ApiId"] = api
		d.Outputs["ApiUrl"] = partition.URL(api+".execute-api", stackARN.Region) + "/"
	}
	return d
}
