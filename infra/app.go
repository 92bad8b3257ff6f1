package main

import (
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsiam"
	"github.com/aws/aws-cdk-go/awscdk/v2/awskms"
	"github.com/aws/aws-cdk-go/awscdk/v2/awslambda"
	"github.com/aws/aws-cdk-go/awscdk/v2/awssns"
	"github.com/aws/aws-cdk-go/awscdk/v2/awssqs"
	"github.com/aws/aws-cdk-go/awscdk/v2/cxapi"
	"github.com/aws/jsii-runtime-go"
	"github.com/cdklabs/cdk-nag-go/cdknag/v2"

	"github.com/spillway-mq/spillway/infra/spillway"
	"github.com/spillway-mq/spillway/internal/aws/deployed"
)

// cdkJSON is the configuration of the CDK's command line. It is embedded so that its feature flags also apply when the app
// is run directly, and both ways write the same template.
//
//go:embed cdk.json
var cdkJSON []byte

// appOptions are set by tests.
type appOptions struct {
	// Validate checks the template against CloudFormation's schemas.
	Validate bool
	// Outdir is the output directory; by default that of the environment.
	Outdir string
}

// synth writes the template. Findings of cdk-nag are written to w, and are an error.
func synth(given map[string]any, o appOptions, w io.Writer) (err error) {
	defer recoverAsError(&err) // the CDK panics on invalid input, such as a bad bucket name
	app, err := newApp(given, o)
	if err != nil {
		return err
	}
	if _, err := addStack(app); err != nil {
		return err
	}
	return finish(app, w)
}

// finish writes the template and reports the findings of cdk-nag, as the CDK's command line does. Synth prints errors itself and
// panics; warnings have to be collected here.
func finish(app awscdk.App, w io.Writer) (err error) {
	defer recoverAsError(&err)
	found := findings(app.Synth(nil))
	for _, line := range found {
		if _, err := fmt.Fprintln(w, line); err != nil {
			return err
		}
	}
	if len(found) > 0 {
		return fmt.Errorf("%d findings: fix each, or accept it with a reason (infra/spillway/rights.go)", len(found))
	}
	return nil
}

// recoverAsError converts a CDK panic to an error. It must be deferred.
func recoverAsError(err *error) {
	if failed := recover(); failed != nil {
		*err = fmt.Errorf("synth: %v", failed)
	}
}

// findings lists the warnings and errors of the constructs.
func findings(assembly cxapi.CloudAssembly) []string {
	var out []string
	for _, stack := range *assembly.Stacks() {
		for _, m := range *stack.Messages() {
			if m.Level != cxapi.SynthesisMessageLevel_INFO {
				out = append(out, fmt.Sprintf("%s: %s: %v", m.Level, *m.Id, m.Entry.Data))
			}
		}
	}
	return out
}

// newApp creates an app with the context of cdk.json, overridden by the given one. The CDK's command line overrides both.
func newApp(given map[string]any, o appOptions) (awscdk.App, error) {
	var file struct {
		Context map[string]any `json:"context"`
	}
	if err := json.Unmarshal(cdkJSON, &file); err != nil {
		return nil, fmt.Errorf("cdk.json: %w", err)
	}
	context := file.Context
	if context == nil {
		return nil, errors.New("cdk.json has no context")
	}
	maps.Copy(context, given)
	props := &awscdk.AppProps{
		Context:                         &context,
		AnalyticsReporting:              jsii.Bool(false),
		BuiltinCloudFormationValidation: jsii.Bool(o.Validate),
	}
	if o.Outdir != "" {
		props.Outdir = jsii.String(o.Outdir)
	}
	app := awscdk.NewApp(props)
	awscdk.Aspects_Of(app).Add(cdknag.NewAwsSolutionsChecks(&cdknag.NagPackProps{Reports: jsii.Bool(false)}), nil)
	return app, nil
}

// addStack adds the stack that the context describes.
func addStack(app awscdk.App) (awscdk.Stack, error) {
	cfg, err := readConfig(app.Node())
	if err != nil {
		return nil, err
	}
	stack := awscdk.NewStack(app, jsii.String(cfg.stack), &awscdk.StackProps{
		Description: jsii.String(deployed.Description),
	})
	if cfg.alarmTopic != "" {
		cfg.props.AlarmTopic = awssns.Topic_FromTopicArn(stack, jsii.String("AlarmTopic"), jsii.String(cfg.alarmTopic))
	}
	if cfg.permissionsBoundary != "" {
		cfg.props.PermissionsBoundary = awsiam.ManagedPolicy_FromManagedPolicyArn(stack, jsii.String("Boundary"), &cfg.permissionsBoundary)
	}
	if cfg.kmsKey != "" {
		cfg.props.EncryptionKey = awskms.Key_FromKeyArn(stack, jsii.String("Key"), &cfg.kmsKey)
	}
	for i, arn := range cfg.previousKMSKeys {
		cfg.props.PreviousEncryptionKeys = append(cfg.props.PreviousEncryptionKeys, awskms.Key_FromKeyArn(stack, jsii.Sprintf("PreviousKey%d", i), &arn))
	}
	s, err := spillway.New(stack, "Spillway", &cfg.props)
	if err != nil {
		return nil, err
	}
	for i, t := range cfg.triggers {
		fn := awslambda.Function_FromFunctionName(stack, jsii.Sprintf("Target%d", i), &t.target)
		s.OnMessages(t.topic, t.subscription, fn, &spillway.TriggerProps{Timeout: t.timeout})
	}
	for _, t := range cfg.forwards {
		s.Forward(t.topic, t.subscription, t.target, &spillway.TriggerProps{Timeout: t.timeout})
	}
	for _, source := range cfg.sqsSources {
		// The ARN is the construct ID, so that reordering the list replaces no event source mapping.
		s.AddSQSSourceWithProps(source.topic, awssqs.Queue_FromQueueArn(stack, &source.queueARN, &source.queueARN), &source.props)
	}
	if cfg.props.DestroyData {
		suppressAutoDeleteFindings(app, stack)
	}
	return stack, addOutputs(stack, s, cfg)
}

// addOutputs adds the outputs that have a value with these settings.
func addOutputs(stack awscdk.Stack, s *spillway.Spillway, cfg *config) error {
	kept, err := json.Marshal(cfg.kept)
	if err != nil {
		return err
	}
	for name, output := range s.Export(*awscdk.Aws_STACK_NAME()) {
		output.OverrideLogicalId(&name)
	}
	var restore *string
	if deployed.NoRecovery(cfg.kept) {
		restore = jsii.String("off")
	}
	for _, out := range []struct {
		id, what string
		value    *string
	}{
		{"FunctionUrl", "The function URL of the API, which has no gateway charge", s.FunctionURL()},
		{"SqsFunctionUrl", "The function URL of the SQS API, which has no gateway charge", s.SQSFunctionURL()},
		{deployed.RestoreOutput, "A bucket and table that the stack creates cannot be restored to an earlier time", restore},
		{"TableName", "The table: records of topics, segments and subscriptions", s.Table.TableName()},
		{"BucketName", "The bucket: messages", s.Bucket.BucketName()},
		{"Version", "What was deployed", jsii.String(cfg.version)},
		{deployed.Output, "The settings, which the next deployment keeps", jsii.String(string(kept))},
	} {
		if out.value == nil {
			continue
		}
		awscdk.NewCfnOutput(stack, jsii.String(out.id), &awscdk.CfnOutputProps{
			Description: jsii.String(out.what), Value: out.value,
		})
	}
	return nil
}

// suppressAutoDeleteFindings suppresses cdk-nag's findings about the CDK's own function that empties the bucket, which
// exists only with data=destroy.
func suppressAutoDeleteFindings(app awscdk.App, stack awscdk.Stack) {
	reason := jsii.String("The CDK's own function, which empties the bucket before it is deleted; only there with data=destroy.")
	var sups []*cdknag.NagPackSuppression
	for _, rule := range []string{"AwsSolutions-IAM4", "AwsSolutions-IAM5", "AwsSolutions-L1"} {
		sups = append(sups, &cdknag.NagPackSuppression{Id: jsii.String(rule), Reason: reason})
	}
	const provider = "Custom::S3AutoDeleteObjectsCustomResourceProvider"
	if child := stack.Node().TryFindChild(jsii.String(provider)); child != nil {
		cdknag.NagSuppressions_AddResourceSuppressions(child, &sups, jsii.Bool(true))
	}
}
