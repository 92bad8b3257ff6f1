package spillway

import (
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsiam"
	"github.com/aws/aws-cdk-go/awscdk/v2/awslambda"
	"github.com/aws/aws-cdk-go/awscdk/v2/awslogs"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/internal/aws/grant"
	"github.com/spillway-mq/spillway/internal/features/trigger"
)

// descriptions are shown in the console.
var descriptions = map[Function]string{
	Produce:   "Spillway: accepts messages and references, presigns uploads, edits delayed messages",
	Consume:   "Spillway: claims, acks, reads, subscriptions, delayed messages and triggers",
	SQS:       "Spillway: the SQS and SNS APIs, for callers with a key",
	Leader:    "Spillway: topics, and once a minute scaling and promotion",
	Compactor: "Spillway: merges batches and deletes what nothing refers to",
	Provider:  "Spillway: applies the declarations of CloudFormation stacks. Whoever may invoke it is an administrator",
}

// id returns f's construct ID.
func (f Function) id() string { return strings.ToUpper(string(f[:1])) + string(f[1:]) }

func (s *Spillway) addFunction(f Function) awslambda.Function {
	fn := s.newFunction(f, functionSpec{
		id: f.id(), name: string(f), description: descriptions[f],
		settings: s.props.function(f), rights: rightsOf(f), environment: s.environment(f),
	})
	if s.props.DestroyData { // the bucket is then emptied after its writers are gone
		fn.Node().DefaultChild().Node().AddDependency(s.Bucket)
	}
	return fn
}

// functionSpec holds what can differ between functions that run the same code.
type functionSpec struct {
	// id is the construct ID, and name identifies the function in its role's description.
	id, name, description string
	settings              FunctionProps
	rights                []resourceRights
	environment           *map[string]*string
}

// newFunction creates a function that runs f's code, with its own log and role.
func (s *Spillway) newFunction(f Function, spec functionSpec) awslambda.Function {
	logs := s.newLogGroup(spec.id+"Logs", nil)
	return s.newFunctionWith(f, spec, s.role(spec, logs), logs)
}

// newFunctionWith is newFunction with the given role and log.
func (s *Spillway) newFunctionWith(f Function, spec functionSpec, role awsiam.IRole, logs awslogs.ILogGroup) awslambda.Function {
	set := spec.settings
	props := &awslambda.FunctionProps{
		Description:  jsii.String(spec.description),
		Code:         awslambda.Code_FromAsset(jsii.String(filepath.Join(s.props.CodeDir, string(f))), nil),
		Handler:      jsii.String("bootstrap"),
		Runtime:      awslambda.Runtime_PROVIDED_AL2023(),
		Architecture: awslambda.Architecture_ARM_64(),
		MemorySize:   jsii.Number(set.MemoryMiB),
		Timeout:      awscdk.Duration_Seconds(jsii.Number(set.Timeout.Seconds())),
		Role:         role,
		LogGroup:     logs,
		// The functions log JSON and filter by SPILLWAY_LOG_LEVEL themselves, so TRACE lets everything pass, including
		// metrics. WARN suppresses the platform's three lines per call, whose ingestion would cost as much as the
		// call.
		LoggingFormat:         awslambda.LoggingFormat_JSON,
		ApplicationLogLevelV2: awslambda.ApplicationLogLevel_TRACE,
		SystemLogLevelV2:      awslambda.SystemLogLevel_WARN,
		Tracing:               awslambda.Tracing_DISABLED,
		Environment:           spec.environment,
	}
	if s.props.Architecture == AMD64 {
		props.Architecture = awslambda.Architecture_X86_64()
	}
	if s.props.Tracing {
		props.Tracing = awslambda.Tracing_ACTIVE
	}
	if set.Concurrency > 0 {
		props.ReservedConcurrentExecutions = jsii.Number(set.Concurrency)
	}
	if f == Consume {
		// A dispatcher hands over by invoking its own function. Loops through targets are bounded by their hop count.
		props.RecursiveLoop = awslambda.RecursiveLoop_ALLOW
	}
	if f == Leader || f == Compactor || f == Consume {
		// If an asynchronous invocation fails or is delayed by a whole period, the next scheduled run does its work.
		props.RetryAttempts = jsii.Number(0)
		props.MaxEventAge = awscdk.Duration_Minutes(jsii.Number(1))
	}
	if f == Provider {
		// Lambda would otherwise deliver a throttled event hours after CloudFormation has given up and rolled back.
		props.MaxEventAge = awscdk.Duration_Minutes(jsii.Number(10))
	}
	fn := awslambda.NewFunction(s.Construct, jsii.String(spec.id), props)
	if s.props.Tracing {
		// This must follow NewFunction, which adds the X-Ray policy to the role.
		s.accept(role, finding{
			rule: "AwsSolutions-IAM5",
			what: []string{`^Resource::\*$`},
			why:  "X-Ray actions do not support resource-level permissions. They are granted only if tracing is enabled.",
		})
	}
	return fn
}

func (s *Spillway) environment(f Function) *map[string]*string {
	env := map[string]*string{
		"SPILLWAY_TABLE":     s.Table.TableName(),
		"SPILLWAY_BUCKET":    s.Bucket.BucketName(),
		"SPILLWAY_LOG_LEVEL": jsii.String(s.props.LogLevel),
	}
	servesAllRoutes := f == Consume && *s.props.FunctionURLs
	if f == Produce || f == Consume || f == SQS || f == Provider {
		env["SPILLWAY_LEADER"] = s.Functions[Leader].FunctionName()
	}
	if f == Produce || servesAllRoutes {
		env["SPILLWAY_PRODUCER_LINGER"] = jsii.String(s.props.ProducerLinger.String())
	}
	if f == SQS || (f == Consume || f == Leader) && s.props.SQSKeys != "" {
		env["SPILLWAY_SQS_KEYS"] = jsii.String(s.props.SQSKeys)
	}
	if key := s.props.EncryptionKey; key != nil {
		env["SPILLWAY_KMS_KEY"] = key.KeyArn()
	}
	if f == Compactor { // only `spillway restore --stack` reads it; a rollback to an older template removes it
		env["SPILLWAY_HONORS_DELETION_GATE"] = jsii.String("true")
	}
	if f == Compactor && s.props.Existing == nil { // such a table is no copy, so it needs no takeover to open the deletion gate
		env["SPILLWAY_CREATED_STORES"] = jsii.String("true")
	}
	if f == Compactor && s.props.Compact != "" {
		env["SPILLWAY_COMPACT"] = jsii.String(s.props.Compact)
	}
	if f == Leader || f == Provider || servesAllRoutes { // these create the topics
		env["SPILLWAY_DEFAULT_RETENTION"] = jsii.String(s.props.DefaultRetention)
	}
	if f == Leader || f == SQS || f == Provider || servesAllRoutes {
		env["SPILLWAY_DEFAULT_MAX_BACKLOG_BYTES"] = jsii.String(s.props.DefaultMaxBacklogBytes)
	}
	if f == Leader && len(s.props.SubscriptionAges) > 0 {
		env["SPILLWAY_AGES"] = jsii.String(strings.Join(slices.Sorted(maps.Keys(s.props.SubscriptionAges)), ","))
	}
	if f == Produce || f == SQS || f == Provider {
		env["SPILLWAY_DISPATCHER"] = s.Functions[Consume].FunctionName()
	}
	if f == Consume || f == SQS || f == Provider { // a trigger's event must have the ARN that the SQS API reports
		env["SPILLWAY_ACCOUNT"] = s.stack.Account()
	}
	if longest := s.props.longestCall(); (f == Consume || f == Provider) && longest > 0 && longest < trigger.MaxTimeout {
		env["SPILLWAY_LONGEST_CALL"] = jsii.String(longest.String())
	}
	if f == Consume {
		env["SPILLWAY_FORWARD_ADMINS"] = joinAdmins(s.props.ForwardAdmins)
		env["SPILLWAY_POLL_PAUSE"] = jsii.String(s.props.PollPause.String())
		env["SPILLWAY_POLL_PAUSE_AFTER"] = jsii.String(s.props.PollPauseAfter.String())
	}
	if (f == Consume || f == SQS || f == Provider) && len(s.props.WebhookAllow) > 0 { // the last two validate the HTTP subscribers of SNS topics
		env["SPILLWAY_WEBHOOK_ALLOW"] = jsii.String(strings.Join(s.props.WebhookAllow, ","))
	}
	s.addFunctionURLEnvironment(f, env)
	s.addMonitoringEnvironment(f, env)
	return &env
}

func (s *Spillway) addFunctionURLEnvironment(f Function, env map[string]*string) {
	if !*s.props.FunctionURLs {
		return
	}
	if f == Consume || f == SQS {
		env["SPILLWAY_FUNCTION_URL"] = jsii.String("true")
	}
	if f == Consume && len(s.props.FunctionURLAdmins) > 0 {
		env["SPILLWAY_URL_ADMINS"] = joinAdmins(s.props.FunctionURLAdmins)
	}
}

// joinAdmins formats a list for grant.ParseAdmins.
func joinAdmins(admins []string) *string {
	if slices.Contains(admins, grant.Everyone) {
		// Names may contain commas and wildcards, so the function would read "ARN,*" as one name.
		return jsii.String(grant.Everyone)
	}
	return jsii.String(strings.Join(admins, ","))
}

func (s *Spillway) addMonitoringEnvironment(f Function, env map[string]*string) {
	env["SPILLWAY_METRICS"] = jsii.String(string(s.props.Metrics))
	if s.props.Alarms == AlarmsEssential {
		env["SPILLWAY_PROBLEM_METRIC"] = jsii.String("true")
	}
	if f == Leader || f == Consume { // the alarms and the status must agree
		env["SPILLWAY_OLDEST_MESSAGE_AGE"] = jsii.Sprintf("%.0fs", s.props.OldestMessageAge.Seconds())
	}
}

// role creates a function's execution role, with inline policies only.
func (s *Spillway) role(spec functionSpec, logs awslogs.LogGroup) awsiam.Role {
	// The ARN of a log group ends in :*, for the streams in it.
	policies := map[string]awsiam.PolicyDocument{"log": policy(allow([]string{"logs:CreateLogStream", "logs:PutLogEvents"}, logs.LogGroupArn()))}
	if len(spec.rights) > 0 {
		policies["data"] = policy(s.statements(spec.rights)...)
	}
	if len(s.props.keys()) > 0 {
		policies["useKeys"] = policy(s.keyStatements(spec.rights)...) // the name sorts last, so the others keep their positions
	}
	role := awsiam.NewRole(s.Construct, jsii.String(spec.id+"Role"), &awsiam.RoleProps{
		AssumedBy:      awsiam.NewServicePrincipal(jsii.String("lambda.amazonaws.com"), nil),
		Description:    jsii.String("What the function " + spec.name + " of Spillway may do"),
		InlinePolicies: &policies,
	})
	s.acceptObjectWildcards(role, spec.rights)
	return role
}

func policy(statements ...awsiam.PolicyStatement) awsiam.PolicyDocument {
	return awsiam.NewPolicyDocument(&awsiam.PolicyDocumentProps{Statements: &statements})
}
