package survey

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/url"
	"slices"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation/types"
	"github.com/aws/aws-sdk-go-v2/service/lambda"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/pkg/client/sigv4"
)

// stack finds the deployment, from which the other lookups take their names.
func (s *surveyor) stack(ctx context.Context) {
	f := s.facts
	if s.place.Stack == "" {
		f.Stack.Failure = notLookedUp("name the stack with --stack")
		return
	}
	f.Stack.Value.Name = s.place.Stack
	name, construct := deployed.SplitAddress(s.place.Stack)
	stack, err := s.findStack(ctx, name)
	if err != nil {
		f.Stack.Failure = lookupErrorOf(err)
		return
	}
	if aws.ToString(stack.StackName) != name {
		f.Stack.Value.Name = aws.ToString(stack.StackName)
	}
	f.Stack.Value.Status = string(stack.StackStatus)
	s.deployment, err = s.account.Find(ctx, stack, construct)
	if unmatched, ok := errors.AsType[*deployed.MatchError](err); ok {
		i := slices.IndexFunc(unmatched.Candidates, func(d *deployed.Deployment) bool { return hasHost(d.Outputs, s.place.URL) })
		if i < 0 {
			f.Stack.Value.Unmatched, f.Stack.Failure = unmatched, notLookedUp("see stack")
			return
		}
		s.deployment, err = unmatched.Candidates[i], nil
	}
	if s.deployment != nil {
		s.readDeployment(ctx)
	}
	if err != nil {
		f.Stack.Failure = lookupErrorOf(err)
		return
	}
	// The resources show these settings even for a stack that does not publish its settings.
	f.Stack.Value.EssentialAlarms = s.has(alarmType, "Problems") && !s.has(alarmType, "CompactorNotRun")
	if s.hasURL(doctor.Consume) {
		f.URLs = &doctor.FunctionURLs{}
	}
}

// findStack describes the named stack, or with Place.FindByURL the one that the URL belongs to.
func (s *surveyor) findStack(ctx context.Context, name string) (*types.Stack, error) {
	var named *types.Stack
	out, err := s.cloudformation.DescribeStacks(ctx, &cloudformation.DescribeStacksInput{StackName: &name})
	switch {
	case err != nil:
	case len(out.Stacks) == 0:
		err = errAbsent
	default:
		named = &out.Stacks[0]
	}
	if _, onAWS := sigv4.Region(s.place.URL); !s.place.FindByURL || !onAWS || named != nil && hasHost(deployed.OutputsOf(named), s.place.URL) {
		return named, err
	}
	pages := cloudformation.NewDescribeStacksPaginator(s.cloudformation, &cloudformation.DescribeStacksInput{})
	for pages.HasMorePages() {
		page, listErr := pages.NextPage(ctx)
		if listErr != nil {
			break // listing needs one more permission; doctor reports that the named stack is not the URL's
		}
		for i := range page.Stacks {
			if hasHost(deployed.OutputsOf(&page.Stacks[i]), s.place.URL) {
				return &page.Stacks[i], nil
			}
		}
	}
	return named, err
}

// hasHost reports whether an output, whatever its name, is a URL with the same host as endpoint.
func hasHost(outputs map[string]string, endpoint string) bool {
	want, err := url.Parse(endpoint)
	if err != nil || want.Host == "" {
		return false
	}
	for _, value := range outputs {
		if u, err := url.Parse(value); err == nil && u.Hostname() == want.Hostname() {
			return true
		}
	}
	return false
}

func (s *surveyor) readDeployment(ctx context.Context) {
	f, d, out := s.facts, s.deployment, &s.facts.Stack.Value
	f.Outputs = maps.Clone(d.Outputs)
	out.Name, out.Status, out.Version, out.Manager = d.Address, string(d.Stack.StackStatus), d.Outputs["Version"], d.Manager
	out.Changed = aws.ToTime(cmp.Or(d.Stack.LastUpdatedTime, d.Stack.CreationTime))
	if settings := d.Settings; settings != nil {
		out.HasSettings, out.CreatedStore = true, settings["table"] == ""
		out.Key, out.Keys = settings[deployed.KeySetting], deployed.Keys(settings)
		out.NeedsRestore = !deployed.NoRecovery(settings)
		out.NeedsOnDemand = cmp.Or(settings["tableCapacity"], "on-demand") == "on-demand"
	}
	if d.Manager.IsApp() {
		s.completeOutputs(ctx)
	}
	if _, onAWS := sigv4.Region(s.place.URL); onAWS && f.Outputs["ApiUrl"] != "" {
		out.OtherEndpoint = !hasHost(f.Outputs, s.place.URL)
	}
	f.TableName, f.BucketName = cmp.Or(f.TableName, f.Outputs["TableName"]), cmp.Or(f.BucketName, f.Outputs["BucketName"])
	if f.API.URL == "" && !s.place.Emulated {
		f.API.URL = deployed.Endpoint(f.Outputs)
	}
}

// completeOutputs asks Lambda for what a user's app does not publish. The checks of the functions and their URLs repeat these
// requests, and report their failures.
func (s *surveyor) completeOutputs(ctx context.Context) {
	outputs := s.facts.Outputs
	if compactor, err := s.account.ReadCompactor(ctx, s.deployment); err == nil {
		outputs["TableName"], outputs["BucketName"] = cmp.Or(outputs["TableName"], compactor.Table), cmp.Or(outputs["BucketName"], compactor.Bucket)
		s.facts.Stack.Value.CreatedStore = compactor.CreatedStore
	}
	for output, fn := range map[string]doctor.Function{"FunctionUrl": doctor.Consume, "SqsFunctionUrl": doctor.SQS} {
		if outputs[output] != "" || !s.hasURL(fn) {
			continue
		}
		name := s.deployment.ID(functionType, id(fn))
		if out, err := s.lambda.GetFunctionUrlConfig(ctx, &lambda.GetFunctionUrlConfigInput{FunctionName: &name}); err == nil {
			outputs[output] = aws.ToString(out.FunctionUrl)
		}
	}
}

// resource returns the physical ID of one of the deployment's resources.
func (s *surveyor) resource(kind, name string) (physical string, t *doctor.LookupError) {
	if st := s.facts.Stack.Failure; st != nil {
		if st.Kind == doctor.NotLookedUp {
			return "", st
		}
		return "", notLookedUp("see stack")
	}
	physical = s.deployment.ID(kind, name)
	if physical == "" {
		return "", &doctor.LookupError{Kind: doctor.Absent, Text: "the stack has none"}
	}
	return physical, nil
}

// has reports whether resource finds a resource.
func (s *surveyor) has(kind, name string) bool {
	_, t := s.resource(kind, name)
	return t == nil
}
