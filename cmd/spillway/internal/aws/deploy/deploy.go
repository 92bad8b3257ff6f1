package deploy

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation/types"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/sts"

	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Options are what a caller decides.
type Options struct {
	Stack string
	// Set changes settings; an empty value stands for the default. The others stay as they are.
	Set map[string]string
	// ReplaceStore names the table that may go out of use, with its bucket.
	ReplaceStore string
	// CodeBucket has the releases; empty for the account's own, which is made if necessary.
	CodeBucket string
	// DryRun only finds out what would change.
	DryRun bool
}

// Deployer deploys to one account and region.
type Deployer struct {
	account        *deployed.Account
	cloudformation *cloudformation.Client
	s3             *s3.Client
	sts            *sts.Client
	region         string
	// say tells the user what goes on, pause is the time between two looks at a stack.
	say   func(string)
	pause time.Duration
}

// New makes a Deployer. An emulator may need the bucket in the path.
func New(cfg aws.Config, pathStyle bool, say func(string), pause time.Duration) *Deployer {
	return &Deployer{
		account:        deployed.In(cfg),
		cloudformation: cloudformation.NewFromConfig(cfg),
		s3:             s3.NewFromConfig(cfg, func(o *s3.Options) { o.UsePathStyle = pathStyle }),
		sts:            sts.NewFromConfig(cfg),
		region:         cfg.Region, say: say, pause: pause,
	}
}

// Outcome is what a deployment came to.
type Outcome struct {
	Stack   string            `json:"stack"`
	Changes []Change          `json:"changes,omitempty"`
	Outputs map[string]string `json:"outputs,omitempty"`
	// Settings are those of a stack that was removed, with its store.
	Settings map[string]string `json:"settings,omitempty"`
	// ByMake: it was deployed by `make deploy`, which knows more settings than a release.
	ByMake bool `json:"-"`
}

// Change is what happens to one resource.
type Change struct {
	Action   string `json:"action"`
	Resource string `json:"resource"`
	Type     string `json:"type"`
	// Replaced is True or Conditional if a new resource may take the place of this one.
	Replaced string `json:"replaced,omitempty"`
	// Policy is what happens to the old one.
	Policy string `json:"policy,omitempty"`
}

// Deploy creates or updates a stack.
func (d *Deployer) Deploy(ctx context.Context, r *Release, o Options) (*Outcome, error) {
	if _, err := topics.ParseRetention(o.Set["defaultRetention"]); err != nil {
		return nil, err
	}
	before, err := d.settle(ctx, o)
	if err != nil {
		return nil, err
	}
	current, err := d.account.Read(ctx, o.Stack)
	if err != nil {
		return nil, err
	}
	if err := d.dropDefaults(ctx, before, current.Settings); err != nil {
		return nil, err
	}
	settings, err := current.Next(o.Set, o.ReplaceStore)
	if err != nil {
		return nil, conflict(o.Stack, "%v", err)
	}
	if err := d.account.CheckStore(ctx, settings); err != nil {
		return nil, err
	}
	parameters, err := r.fill(settings)
	if err != nil {
		return nil, err
	}
	bucket, template, err := d.upload(ctx, r, parameters, o.CodeBucket)
	if err != nil {
		return nil, err
	}
	parameters = append(parameters, types.Parameter{ParameterKey: aws.String(codeBucket), ParameterValue: &bucket})
	set, err := d.plan(ctx, o.Stack, before, template, parameters)
	if err != nil {
		return nil, err
	}
	done := &Outcome{Stack: o.Stack, Changes: set.changes, Outputs: before.outputs()}
	if err := keepsStore(current, set.changes, o.ReplaceStore); err != nil || o.DryRun {
		d.discard(ctx, set)
		return done, err
	}
	if set.empty {
		d.say("nothing to change")
	} else {
		d.say(fmt.Sprintf("deploying version %v to stack %s: %d changes", r.Outputs.Version.Value, o.Stack, len(set.changes)))
		after, err := d.execute(ctx, set)
		if err != nil {
			return nil, err
		}
		done.Outputs = after.outputs()
	}
	return done, d.secure(ctx, o.Stack, settings)
}

// secure has a bucket of an earlier deployment refuse plain HTTP, as one of the stack does.
func (d *Deployer) secure(ctx context.Context, name string, settings map[string]string) error {
	if settings["bucket"] == "" {
		return nil
	}
	s, err := d.account.Read(ctx, name)
	if err != nil {
		return err
	}
	return d.account.SecureBucket(ctx, s)
}

// dropDefaults removes from the settings what is at the default of the deployed template: another release may have another
// default, or no such setting.
func (d *Deployer) dropDefaults(ctx context.Context, s *stack, settings map[string]string) error {
	if s == nil {
		return nil
	}
	summary, err := d.cloudformation.GetTemplateSummary(ctx, &cloudformation.GetTemplateSummaryInput{StackName: s.StackId})
	if err != nil {
		return failed("read the template of "+*s.StackName, err)
	}
	defaults := map[string]string{}
	for _, p := range summary.Parameters {
		defaults[aws.ToString(p.ParameterKey)] = aws.ToString(p.DefaultValue)
	}
	for _, p := range s.Parameters {
		if def, ok := defaults[aws.ToString(p.ParameterKey)]; ok && def == aws.ToString(p.ParameterValue) {
			delete(settings, *p.ParameterKey)
		}
	}
	return nil
}

// keepsStore refuses a plan that replaces or removes the table or the bucket in use, unless the table is named.
func keepsStore(s *deployed.Stack, changes []Change, replace string) error {
	if s.Table == "" || replace == s.Table {
		return nil
	}
	for _, c := range changes {
		// One that is added takes no other's place: the settings say which is used.
		if (c.Type == "AWS::DynamoDB::Table" || c.Type == "AWS::S3::Bucket") && c.Action != string(types.ChangeActionAdd) &&
			(c.Action != string(types.ChangeActionModify) || c.Replaced != "") {
			return conflict(s.Name, "nothing was changed, because the API would no longer serve the messages in table %s and bucket %s (%s %s)",
				s.Table, s.Bucket, strings.ToLower(c.Action), c.Resource)
		}
	}
	return nil
}

// Remove deletes a stack. The store stays; the outcome has the settings that deploy the same again.
func (d *Deployer) Remove(ctx context.Context, name string) (*Outcome, error) {
	s, err := d.describe(ctx, name)
	if err != nil {
		return nil, err
	}
	if s == nil {
		return nil, &queue.Error{Op: "undeploy", Subject: name, Kind: queue.KindNotFound, Message: "there is no such stack in " + d.region}
	}
	current, err := d.account.Read(ctx, name) // fails for a stack of another program
	if err != nil {
		return nil, err
	}
	if current.Settings["data"] == "destroy" {
		return nil, conflict(name, "nothing was changed: it has data=destroy, so all messages would be deleted with it; "+
			"spillway deploy --set data=keep prevents that, make destroy CONTEXT='-c data=destroy' does it")
	}
	if err := d.dropDefaults(ctx, s, current.Settings); err != nil {
		return nil, err
	}
	done := &Outcome{Stack: name, Outputs: s.outputs(), Settings: current.Settings, ByMake: !slices.ContainsFunc(s.Parameters, func(p types.Parameter) bool {
		return aws.ToString(p.ParameterKey) == codeBucket
	})}
	if current.Table != "" {
		done.Settings["table"], done.Settings["bucket"] = current.Table, current.Bucket
	}
	if s, err = d.idle(ctx, name); err != nil || s == nil || s.StackStatus == types.StackStatusDeleteComplete {
		return done, err // it was being removed already
	}
	return done, d.delete(ctx, s)
}
