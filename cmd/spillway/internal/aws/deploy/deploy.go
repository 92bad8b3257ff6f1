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
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/sts"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/internal/aws/regions"
	"github.com/spillway-mq/spillway/internal/aws/transient"
	"github.com/spillway-mq/spillway/internal/server/adoption"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Options configures a deployment.
type Options struct {
	Stack string
	// Set holds the settings to change; an empty value restores the default. Other settings keep their values.
	Set map[string]string
	// Tags holds the stack's tags to change; an empty value removes one. Other tags are kept.
	Tags map[string]string
	// ReplaceStore names a table that the stack is allowed to stop using, together with its bucket.
	ReplaceStore string
	// ConfirmRestoreLoss is called if the deployment would end the stack's restore window, with a phrase that describes the
	// loss. The deployment continues only if it returns nil. If ConfirmRestoreLoss is nil, such a deployment is rejected.
	ConfirmRestoreLoss func(ctx context.Context, loss string) error
	// ConfirmKeyLoss is like ConfirmRestoreLoss, for a deployment that drops a previous KMS key.
	ConfirmKeyLoss func(ctx context.Context, loss string) error
	// CodeBucket holds the releases. If empty, the account's default bucket is used, and created if necessary.
	CodeBucket string
	// DryRun reports the changes without applying them.
	DryRun bool
}

// Deployer deploys to one account and region.
type Deployer struct {
	config         aws.Config
	account        *deployed.Account
	cloudformation *cloudformation.Client
	s3             *s3.Client
	sts            *sts.Client
	region         string
	// role is CloudFormation's service role, or nil.
	role *string
	// progress reports to the user; pollInterval is the time between polls of a stack.
	progress     func(string)
	pollInterval time.Duration
}

// faultTimeout is how long each AWS call waits for throttling or an outage to end.
const faultTimeout = 10 * time.Minute

// New returns a Deployer. Emulators may need pathStyle, which puts the bucket in the URL path.
func New(cfg aws.Config, pathStyle bool, progress func(string), pollInterval time.Duration) *Deployer {
	cfg = transient.Wait(cfg, transient.WaitOptions{
		Limit: faultTimeout, Backoff: queue.Backoff{First: pollInterval / 2, Last: 5 * pollInterval}, Notify: progress,
	})
	return &Deployer{
		config:         cfg,
		account:        deployed.In(cfg),
		cloudformation: cloudformation.NewFromConfig(cfg),
		s3:             s3.NewFromConfig(cfg, func(o *s3.Options) { o.UsePathStyle = pathStyle }),
		sts:            sts.NewFromConfig(cfg),
		region:         cfg.Region, progress: progress, pollInterval: pollInterval,
	}
}

// AWSEndpoint returns the emulator that replaces AWS, or nil.
func (d *Deployer) AWSEndpoint() *string { return d.config.BaseEndpoint }

// Outcome is the result of a deployment or removal.
type Outcome struct {
	Stack   string            `json:"stack"`
	Changes []Change          `json:"changes,omitempty"`
	Outputs map[string]string `json:"outputs,omitempty"`
	// Settings holds the settings of a removed stack, including its table and bucket.
	Settings map[string]string `json:"settings,omitempty"`
	// Tags holds the tags of the stack, or those that a dry run would give it.
	Tags map[string]string `json:"tags,omitempty"`
	// Role is the service role of a removed stack, and LogGroups are the log groups that it has left.
	Role      string   `json:"role_arn,omitempty"`
	LogGroups []string `json:"log_groups,omitempty"`
	// ByMake reports that the stack was deployed by `make deploy`, which supports more settings than a release.
	ByMake bool `json:"-"`
}

// Change is the planned change to one resource.
type Change struct {
	Action   string `json:"action"`
	Resource string `json:"resource"`
	Type     string `json:"type"`
	// Replaced is "True" or "Conditional" if the change may replace the resource, and empty otherwise.
	Replaced string `json:"replaced,omitempty"`
	// Policy is CloudFormation's action on the old resource, such as "Retain" or "Delete".
	Policy string `json:"policy,omitempty"`
}

// Deploy creates or updates a stack.
func (d *Deployer) Deploy(ctx context.Context, r *Release, o Options) (*Outcome, error) {
	if _, err := topics.ParseRetention(o.Set["defaultRetention"]); err != nil {
		return nil, err
	}
	if _, err := deployed.NextTags(nil, o.Tags); err != nil { // before a repair changes anything
		return nil, err
	}
	before, err := d.prepareStack(ctx, o)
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
	if before != nil {
		if err := r.checkArchKept(o, current.Settings); err != nil {
			return nil, err
		}
	}
	settings, err := current.Next(o.Set, o.ReplaceStore)
	if err != nil {
		return nil, conflict(o.Stack, "%v", err)
	}
	storeSwitch, err := adoption.Plan(ctx, d.account, current, settings)
	if err != nil {
		return nil, err
	}
	warmingNotice, err := d.account.PlanWarming(ctx, current, settings)
	if err != nil {
		return nil, err
	}
	keys, err := d.account.PlanKeys(ctx, current, settings)
	if err != nil {
		return nil, err
	}
	if err := r.checkSupportsKeys(o.Stack, settings); err != nil {
		return nil, err
	}
	parameters, err := r.parameterValues(settings)
	if err != nil {
		return nil, err
	}
	if err := validateMaxMemory(settings); err != nil {
		return nil, err
	}
	if err := regions.CheckDeployment(d.region, settings, current.Outputs, "--set functionUrls=false"); err != nil {
		return nil, queue.Invalid("functionUrls", nil, "%v", err)
	}
	tags, err := deployed.NextTags(current.Tags, o.Tags)
	if err != nil {
		return nil, err
	}
	for _, line := range slices.Concat(storeSwitch.Notices, warmingNotice, keys.Notices, deployed.TagChanges(current.Tags, tags)) {
		d.progress(line)
	}
	if err := d.confirmTradeoffs(ctx, current, settings, o); err != nil {
		return nil, err
	}
	if err := d.confirmLoss(ctx, o, keys.Loss, o.ConfirmKeyLoss); err != nil {
		return nil, err
	}
	bucket, template, err := d.upload(ctx, r, parameters, o.CodeBucket, tags)
	if err != nil {
		return nil, err
	}
	if d.changesRole(before) {
		d.progress(d.roleNotice(bucket))
	}
	u := &update{Options: o, release: r, before: before, current: current, storeSwitch: storeSwitch, bucket: bucket, template: template, tags: tags}
	if o.DryRun || len(keys.Updates) == 1 {
		return d.apply(ctx, u, settings)
	}
	first, err := d.apply(ctx, u, keys.Updates[0])
	if err != nil {
		return nil, err
	}
	d.progress("switching the KMS key")
	u.storeSwitch = new(adoption.Switch) // the first update has completed it
	done, err := d.apply(ctx, u, settings)
	if err != nil {
		return nil, fmt.Errorf("all settings but %s are deployed; run the same command to switch the key: %w", deployed.KeySetting, err)
	}
	done.Changes = append(first.Changes, done.Changes...)
	return done, nil
}

// update holds what the updates of one deployment have in common.
type update struct {
	Options
	release *Release
	// before and current describe the stack before the deployment.
	before      *stack
	current     *deployed.Stack
	storeSwitch *adoption.Switch
	// bucket has the uploaded release, and template is the URL of its template.
	bucket, template string
	tags             map[string]string
}

// apply plans one update of the stack, and executes it unless the deployment is a dry run.
func (d *Deployer) apply(ctx context.Context, u *update, settings map[string]string) (*Outcome, error) {
	parameters, err := u.release.parameterValues(settings)
	if err != nil {
		return nil, err
	}
	parameters = append(parameters, types.Parameter{ParameterKey: aws.String(codeBucket), ParameterValue: &u.bucket})
	set, err := d.plan(ctx, u.Stack, u.before, u.template, parameters, u.tags)
	if err != nil {
		return nil, err
	}
	done := &Outcome{Stack: u.Stack, Changes: set.changes, Outputs: u.before.outputs(), Tags: u.tags}
	if err := checkStoreKept(u.current, set.changes, u.ReplaceStore); err != nil || u.DryRun {
		d.discard(ctx, set)
		return done, err
	}
	if err := u.storeSwitch.Prepare(ctx, d.progress); err != nil {
		d.discard(ctx, set)
		return nil, err
	}
	if set.empty {
		d.progress("nothing to change")
		if d.changesRole(u.before) {
			d.progress("the stack does not have the new role yet, because CloudFormation changes it only in an update: give --role-arn again with the next change")
		}
	} else {
		d.progress(fmt.Sprintf("deploying version %v to stack %s: %d changes", u.release.Outputs.Version.Value, u.Stack, len(set.changes)))
		after, err := d.execute(ctx, set)
		if err != nil {
			return nil, u.release.withMemoryHint(err, settings)
		}
		done.Outputs = after.outputs()
	}
	if err := u.storeSwitch.Complete(ctx, done.Outputs["TableName"], d.progress); err != nil {
		return nil, errors.Join(err, d.secure(ctx, u.Stack, settings))
	}
	return done, d.secure(ctx, u.Stack, settings)
}

// confirmTradeoffs reports what the settings give up, and asks for confirmation if they end the stack's restore window.
func (d *Deployer) confirmTradeoffs(ctx context.Context, current *deployed.Stack, settings map[string]string, o Options) error {
	for _, line := range deployed.Tradeoffs(settings) {
		d.progress(line)
	}
	return d.confirmLoss(ctx, o, current.RestoreLoss(settings), o.ConfirmRestoreLoss)
}

// confirmLoss returns nil if there is no loss, or if confirm accepts it. A dry run only reports it.
func (d *Deployer) confirmLoss(ctx context.Context, o Options, loss string, confirm func(context.Context, string) error) error {
	switch {
	case loss == "":
		return nil
	case o.DryRun:
		d.progress("this would " + loss)
		return nil
	case confirm == nil:
		return conflict(o.Stack, "nothing was changed, because this would %s", loss)
	default:
		return confirm(ctx, loss)
	}
}

// secure makes an adopted bucket deny plain HTTP, as the stack's own bucket does.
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

// dropDefaults removes the settings that equal the deployed template's defaults, because another release may have a
// different default or lack the setting.
func (d *Deployer) dropDefaults(ctx context.Context, s *stack, settings map[string]string) error {
	if s == nil {
		return nil
	}
	summary, err := d.cloudformation.GetTemplateSummary(ctx, &cloudformation.GetTemplateSummaryInput{StackName: s.StackId})
	if err != nil {
		return awsError("read the template of "+*s.StackName, err)
	}
	defaults := map[string]string{}
	for _, p := range summary.Parameters {
		defaults[aws.ToString(p.ParameterKey)] = aws.ToString(p.DefaultValue)
	}
	defaults[archSetting] = defaultArch // a stack from a release for amd64 only stays on amd64 with a complete release
	for _, p := range s.Parameters {
		if def, ok := defaults[aws.ToString(p.ParameterKey)]; ok && def == aws.ToString(p.ParameterValue) {
			delete(settings, *p.ParameterKey)
		}
	}
	return nil
}

// checkStoreKept rejects a plan that replaces or removes the table or bucket in use, unless replace names the table.
func checkStoreKept(s *deployed.Stack, changes []Change, replace string) error {
	if s.Table == "" || replace == s.Table {
		return nil
	}
	for _, c := range changes {
		// An added resource replaces nothing: the settings decide which one is used.
		if (c.Type == "AWS::DynamoDB::Table" || c.Type == "AWS::S3::Bucket") && c.Action != string(types.ChangeActionAdd) &&
			(c.Action != string(types.ChangeActionModify) || c.Replaced != "") {
			return conflict(s.Name, "nothing was changed, because the API would no longer serve the messages in table %s and bucket %s (%s %s)",
				s.Table, s.Bucket, strings.ToLower(c.Action), c.Resource)
		}
	}
	return nil
}

// Remove deletes a stack but keeps its store and its logs. The outcome has the settings needed to redeploy it.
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
	done := &Outcome{
		Stack: name, Outputs: s.outputs(), Settings: current.Settings, Tags: current.Tags, Role: current.Role,
		ByMake: !deployed.FromRelease((*types.Stack)(s)),
	}
	if current.Table != "" {
		done.Settings["table"], done.Settings["bucket"] = current.Table, current.Bucket
	}
	if s, err = d.waitIdle(ctx, name); err != nil || s == nil || s.StackStatus == types.StackStatusDeleteComplete {
		return done, err // unless err is set, a concurrent removal has deleted the stack
	}
	if err := d.account.RecordKeys(ctx, current); err != nil {
		d.progress(err.Error())
	}
	if err := d.delete(ctx, s); err != nil {
		return done, err
	}
	// The command cannot be repeated now, so a failure must not hide how to use the messages again.
	if done.LogGroups, err = d.account.RetainedLogGroups(ctx, *s.StackId); err != nil {
		d.progress(fmt.Sprintf("the stack may have left log groups in CloudWatch Logs: %v", err))
	}
	return done, nil
}
