package deployed

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/arn"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation/types"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go"
)

// Output is the name of the stack output that holds the settings as a JSON object.
const Output = "Settings"

// CodeBucketParameter is a parameter that only the template of a release has.
const CodeBucketParameter = "codeBucket"

// Stack describes a deployed stack.
type Stack struct {
	Name string
	// Bucket and Table are the store; empty if there is no such stack.
	Bucket, Table string
	// Settings holds the settings that the stack was deployed with.
	Settings map[string]string
	// Outputs holds the stack's outputs by name.
	Outputs map[string]string
	// Tags holds the stack's tags, which CloudFormation passes on to its resources.
	Tags map[string]string
	// ID is the stack's ARN, and Role that of its service role, if it has one.
	ID, Role string

	partition string // from the stack's ARN, such as "aws" or "aws-cn"
}

// Account holds the AWS clients for one account and region.
type Account struct {
	config  aws.Config
	stacks  *cloudformation.Client
	tables  *dynamodb.Client
	buckets *s3.Client
}

// In returns the Account for cfg.
func In(cfg aws.Config) *Account {
	return &Account{cfg, cloudformation.NewFromConfig(cfg), dynamodb.NewFromConfig(cfg), s3.NewFromConfig(cfg, func(o *s3.Options) {
		o.UsePathStyle = cfg.BaseEndpoint != nil // an emulator's address has no subdomains for buckets
	})}
}

// Read describes the named stack. A stack that does not exist, or whose creation failed, has no store. It fails for a stack that
// has more than a deployment, or that is nested, because a deployment would replace the user's own resources or be undone.
func (a *Account) Read(ctx context.Context, name string) (*Stack, error) {
	s := &Stack{Name: name, Settings: map[string]string{}}
	out, err := a.stacks.DescribeStacks(ctx, &cloudformation.DescribeStacksInput{StackName: &name})
	if api := smithy.APIError(nil); errors.As(err, &api) && strings.Contains(api.ErrorMessage(), "does not exist") {
		return s, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the stack %s: %w", name, err)
	}
	if len(out.Stacks) == 0 || !completed(out.Stacks[0].StackStatus) {
		return s, nil
	}
	s.ID, s.Role, s.Tags = aws.ToString(out.Stacks[0].StackId), aws.ToString(out.Stacks[0].RoleARN), TagsOf(&out.Stacks[0])
	if id, err := arn.Parse(s.ID); err == nil {
		s.partition = id.Partition
	}
	outputs := OutputsOf(&out.Stacks[0])
	s.Outputs, s.Bucket, s.Table = outputs, outputs["BucketName"], outputs["TableName"]
	if stack := &out.Stacks[0]; s.Bucket == "" || s.Table == "" || !isStandalone(stack) || stack.ParentId != nil {
		return nil, a.foreignStackError(ctx, stack)
	}
	if text, ok := outputs[Output]; ok {
		if err := json.Unmarshal([]byte(text), &s.Settings); err != nil {
			return nil, fmt.Errorf("the output %s of the stack %s: %w", Output, name, err)
		}
		maps.DeleteFunc(s.Settings, isDefault)
		delete(s.Settings, "strictAccount") // earlier versions recorded it, and no deployment accepts it
		if NoRecovery(s.Settings) && outputs[RestoreOutput] == "" {
			delete(s.Settings, "recoveryDays") // earlier versions took 0 for the default, so the stack has a restore window
		}
		return s, nil
	}
	// Stacks of earlier versions have no settings output, so infer the settings from the template.
	tpl, err := a.stacks.GetTemplate(ctx, &cloudformation.GetTemplateInput{StackName: &name})
	if err == nil {
		err = s.infer(aws.ToString(tpl.TemplateBody))
	}
	if err != nil {
		return nil, fmt.Errorf("read the template of the stack %s: %w", name, err)
	}
	return s, nil
}

// foreignStackError says why a stack is not one that Spillway's own commands may update or remove.
func (a *Account) foreignStackError(ctx context.Context, stack *types.Stack) error {
	name := aws.ToString(stack.StackName)
	d, err := a.Find(ctx, stack, "")
	if several, ok := errors.AsType[*MatchError](err); ok && len(several.Candidates) > 0 {
		d = several.Candidates[0]
	}
	if d == nil || !d.Manager.IsApp() && d.Manager.Tool != NestedTemplate {
		return fmt.Errorf("nothing was changed, because the stack %s is not a Spillway deployment, or is incomplete. "+
			"If Spillway is part of your own CDK app, deploy and remove it with that app", name)
	}
	return fmt.Errorf("nothing was changed, because Spillway is only a part of the stack %s: to change or remove it, %s", d.Manager.Stack, d.Manager.Redeploy())
}

// FromRelease reports whether a stack was deployed from a release, rather than by the CDK.
func FromRelease(s *types.Stack) bool {
	_, ok := parameterOf(s, CodeBucketParameter)
	return ok
}

func parameterOf(s *types.Stack, key string) (value string, ok bool) {
	for _, p := range s.Parameters {
		if aws.ToString(p.ParameterKey) == key {
			return aws.ToString(p.ParameterValue), true
		}
	}
	return "", false
}

// OutputsOf returns a stack's outputs by key. A nil stack has none.
func OutputsOf(s *types.Stack) map[string]string {
	outputs := map[string]string{}
	if s != nil {
		for _, o := range s.Outputs {
			outputs[aws.ToString(o.OutputKey)] = aws.ToString(o.OutputValue)
		}
	}
	return outputs
}

// completed reports whether a stack has been created, whatever happened to it later.
func completed(status types.StackStatus) bool {
	return !slices.Contains([]types.StackStatus{
		types.StackStatusReviewInProgress, types.StackStatusCreateInProgress, types.StackStatusCreateFailed, types.StackStatusRollbackInProgress,
		types.StackStatusRollbackFailed, types.StackStatusRollbackComplete, types.StackStatusDeleteComplete,
	}, status)
}

// Next returns the settings for the next deployment: the stack's, overridden by given, where an empty value restores
// the default. The store may change only if replace names the table in use.
func (s *Stack) Next(given map[string]string, replace string) (map[string]string, error) {
	next := maps.Clone(s.Settings)
	if auth, ok := given["auth"]; ok && auth != "jwt" {
		maps.DeleteFunc(next, func(key, _ string) bool { return strings.HasPrefix(key, "jwt") })
	}
	maps.Copy(next, given)
	if s.Settings["table"] == "" && next["bucket"] == s.Bucket && next["table"] == s.Table {
		next["bucket"], next["table"] = "", "" // the stack keeps its own store instead of adopting it
	}
	maps.DeleteFunc(next, isDefault)
	if s.Table == "" || next["bucket"] == s.Settings["bucket"] && next["table"] == s.Settings["table"] {
		return next, nil
	}
	switch {
	case replace != s.Table:
		return nil, fmt.Errorf("nothing was changed, because the API of %s would no longer serve the messages in table %s: "+
			"the settings table=%[2]s and bucket=%s keep them in use, --replace-store %[2]s stops using them, "+
			"and spillway restore --stack %[1]s --time TIME goes back to an earlier time", s.Name, s.Table, s.Bucket)
	case s.Settings["data"] == "destroy":
		return nil, fmt.Errorf("nothing was changed, because the table and the bucket of %s would be deleted with all messages: "+
			"deploy with the setting data=keep first", s.Name)
	}
	return next, nil
}

func isDefault(_, value string) bool { return value == "" }

// Text formats settings as space-separated KEY=VALUE pairs.
func Text(settings map[string]string) string {
	var words []string
	for _, key := range slices.Sorted(maps.Keys(settings)) {
		words = append(words, key+"="+settings[key])
	}
	return strings.Join(words, " ")
}

// Flag returns a flag callback that parses KEY=VALUE and passes it to set.
func Flag(set func(key, value string)) func(string) error {
	return func(s string) error {
		key, value, ok := strings.Cut(s, "=")
		if !ok {
			return errors.New("must be KEY=VALUE")
		}
		set(key, value)
		return nil
	}
}
