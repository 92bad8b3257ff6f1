package survey_test

import (
	"context"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation"
	cfntypes "github.com/aws/aws-sdk-go-v2/service/cloudformation/types"
	"github.com/aws/aws-sdk-go-v2/service/cloudwatch"
	cloudwatchtypes "github.com/aws/aws-sdk-go-v2/service/cloudwatch/types"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	dynamotypes "github.com/aws/aws-sdk-go-v2/service/dynamodb/types"
	"github.com/aws/aws-sdk-go-v2/service/iam"
	iamtypes "github.com/aws/aws-sdk-go-v2/service/iam/types"
	"github.com/aws/aws-sdk-go-v2/service/lambda"
	lambdatypes "github.com/aws/aws-sdk-go-v2/service/lambda/types"
	"github.com/aws/smithy-go/middleware"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/survey"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/internal/aws/deployed"
)

const (
	standardURL    = "https://standard.execute-api.eu-west-1.amazonaws.com"
	leanGatewayURL = "https://lean.execute-api.eu-west-1.amazonaws.com"
	leanURL        = "https://lean.lambda-url.eu-west-1.on.aws"
	embeddedURL    = "https://embedded.lambda-url.eu-west-1.on.aws"
	keyARN         = "arn:aws:kms:eu-west-1:111122223333:key/k"
	queueAddress   = "c80123456789abcdef0123456789abcdef01234567"
)

var now = time.Date(2026, 11, 30, 12, 0, 0, 0, time.UTC)

// stacks holds the outputs of the fake account's stacks, and the types and logical IDs of their optional resources.
var stacks = map[string]struct {
	outputs   map[string]string
	resources map[string][]string
}{
	"Spillway": {
		map[string]string{"ApiUrl": standardURL + "/", "TableName": "t", "BucketName": "b", "Settings": "{}"},
		map[string][]string{"CloudWatch::Alarm": {"CompactorNotRun"}},
	},
	"Lean": {
		map[string]string{
			"ApiUrl": leanGatewayURL + "/", "FunctionUrl": leanURL + "/", "TableName": "t", "BucketName": "b",
			"Settings": `{"preset":"lean","tableCapacity":"5/5"}`,
		},
		map[string][]string{"CloudWatch::Alarm": {"Problems"}, "Lambda::Url": {"ConsumeFunctionUrl", "SqsFunctionUrl"}},
	},
	"Encrypted": {map[string]string{"TableName": "t", "BucketName": "b", "Settings": `{"kmsKey":"` + keyARN + `"}`}, map[string][]string{}},
	"Sources": {nil, map[string][]string{
		"Lambda::EventSourceMapping": {"SourceordersFunction" + queueAddress, "OtherFunctionSqsEventSourceJobs"},
		"CloudWatch::Alarm":          {"SourceFailures", "SourceordersCrashes", "Sourceorders" + queueAddress + "Stalled", "ApiErrors", "OtherCrashes"},
	}},
	"Embedded": {
		map[string]string{"QueueAddress": embeddedURL + "/"},
		map[string][]string{
			"CloudWatch::Alarm": {"CompactorNotRun", "SqsFunctionUrlErrors", "FunctionUrlErrors"}, "Lambda::Url": {"ConsumeFunctionUrl"},
		},
	},
}

// account returns a configuration that responds to the calls which fakeOutput knows, and denies the others.
func account(t *testing.T) aws.Config {
	t.Helper()
	cfg := rejecting(t, http.StatusForbidden, "AccessDenied", 0)
	fake := middleware.InitializeMiddlewareFunc("fake", func(
		ctx context.Context, in middleware.InitializeInput, next middleware.InitializeHandler,
	) (middleware.InitializeOutput, middleware.Metadata, error) {
		if out := fakeOutput(in.Parameters); out != nil {
			return middleware.InitializeOutput{Result: out}, middleware.Metadata{}, nil
		}
		return next.HandleInitialize(ctx, in)
	})
	cfg.APIOptions = append(cfg.APIOptions, func(s *middleware.Stack) error { return s.Initialize.Add(fake, middleware.Before) })
	return cfg
}

func fakeOutput(input any) any {
	switch in := input.(type) {
	case *cloudformation.DescribeStacksInput:
		return describeStacks(aws.ToString(in.StackName))
	case *cloudformation.ListStackResourcesInput:
		return listResources(*in.StackName)
	case *lambda.GetFunctionConfigurationInput:
		variables := map[string]string{
			"SPILLWAY_METRICS": "bulk", "SPILLWAY_FUNCTION_URL": "true", "SPILLWAY_POLL_PAUSE": "5s", "SPILLWAY_POLL_PAUSE_AFTER": "1m0s",
		}
		return &lambda.GetFunctionConfigurationOutput{Role: in.FunctionName, Environment: &lambdatypes.EnvironmentResponse{Variables: variables}}
	case *lambda.GetFunctionUrlConfigInput:
		return &lambda.GetFunctionUrlConfigOutput{
			FunctionUrl: aws.String(embeddedURL), AuthType: map[string]lambdatypes.FunctionUrlAuthType{"Consume": "AWS_IAM", "Sqs": "NONE"}[*in.FunctionName],
		}
	case *lambda.GetFunctionConcurrencyInput:
		return &lambda.GetFunctionConcurrencyOutput{ReservedConcurrentExecutions: map[string]*int32{"Consume": aws.Int32(7)}[*in.FunctionName]}
	case *lambda.GetEventSourceMappingInput:
		return &lambda.GetEventSourceMappingOutput{EventSourceArn: aws.String("arn:queue"), State: aws.String("Disabled")}
	case *iam.GetRoleInput:
		return &iam.GetRoleOutput{Role: &iamtypes.Role{Arn: in.RoleName}}
	case *iam.SimulatePrincipalPolicyInput:
		return simulate(in)
	case *dynamodb.DescribeTableInput:
		table := &dynamotypes.TableDescription{BillingModeSummary: &dynamotypes.BillingModeSummary{BillingMode: dynamotypes.BillingModePayPerRequest}}
		table.SSEDescription = &dynamotypes.SSEDescription{KMSMasterKeyArn: aws.String(keyARN)}
		if *in.TableName == "busy" {
			table.WarmThroughput = &dynamotypes.TableWarmThroughputDescription{WriteUnitsPerSecond: aws.Int64(4000), Status: dynamotypes.TableStatusUpdating}
		}
		return &dynamodb.DescribeTableOutput{Table: table}
	case *cloudwatch.GetMetricStatisticsInput:
		if *in.Namespace == "AWS/DynamoDB" {
			return tableMetric(*in.MetricName)
		}
		// The leader succeeded two and three minutes ago, and failed a minute ago.
		out := new(cloudwatch.GetMetricStatisticsOutput)
		for _, ago := range map[string][]time.Duration{"Leader Invocations": {3, 2, 1}, "Leader Errors": {1}}[*in.Dimensions[0].Value+" "+*in.MetricName] {
			out.Datapoints = append(out.Datapoints, cloudwatchtypes.Datapoint{Timestamp: aws.Time(now.Add(-ago * time.Minute)), Sum: aws.Float64(1)})
		}
		return out
	case *cloudwatch.DescribeAlarmsInput:
		out := new(cloudwatch.DescribeAlarmsOutput)
		for _, name := range in.AlarmNames {
			alarm := cloudwatchtypes.MetricAlarm{AlarmName: &name}
			if name != "SourceFailures" {
				alarm.AlarmActions = []string{"arn:topic"}
			}
			out.MetricAlarms = append(out.MetricAlarms, alarm)
		}
		return out
	}
	return nil
}

func tableMetric(name string) *cloudwatch.GetMetricStatisticsOutput {
	out := new(cloudwatch.GetMetricStatisticsOutput)
	for ago, sum := range map[string][]float64{"ConsumedWriteCapacityUnits": {600, 180_000, 120_000}, "WriteThrottleEvents": {1, 0, 50}}[name] {
		out.Datapoints = append(out.Datapoints, cloudwatchtypes.Datapoint{Timestamp: aws.Time(now.Add(-time.Duration(ago) * time.Minute)), Sum: &sum})
	}
	return out
}

func describeStacks(only string) *cloudformation.DescribeStacksOutput {
	out := new(cloudformation.DescribeStacksOutput)
	for name, stack := range stacks {
		described := cfntypes.Stack{StackName: &name}
		for key, value := range stack.outputs {
			described.Outputs = append(described.Outputs, cfntypes.Output{OutputKey: &key, OutputValue: &value})
		}
		if only == "" || only == name {
			out.Stacks = append(out.Stacks, described)
		}
	}
	return out
}

func listResources(stack string) *cloudformation.ListStackResourcesOutput {
	out := new(cloudformation.ListStackResourcesOutput)
	resources := maps.Clone(stacks[stack].resources)
	prefix := "Queue"
	if stacks[stack].outputs["Settings"] != "" {
		prefix = "Spillway"
	}
	resources["Lambda::Function"] = []string{"Produce", "Consume", "Sqs", "Leader", "Compactor"}
	for kind, ids := range resources {
		for _, id := range ids {
			out.StackResourceSummaries = append(out.StackResourceSummaries, cfntypes.StackResourceSummary{
				ResourceType: aws.String("AWS::" + kind), LogicalResourceId: aws.String(prefix + id + "0123ABCD"), PhysicalResourceId: &id,
			})
		}
	}
	return out
}

// simulate allows the functions everything but s3:PutObject. It allows the caller only lambda:InvokeFunction on consume,
// under the condition of a grant.
func simulate(in *iam.SimulatePrincipalPolicyInput) *iam.SimulatePrincipalPolicyOutput {
	out := new(iam.SimulatePrincipalPolicyOutput)
	if in.ResourceArns[0] == keyARN && in.ContextEntries[0].ContextKeyValues[0] != "s3.eu-west-1.amazonaws.com" {
		return out // the key may be used only through S3
	}
	viaURL := slices.ContainsFunc(in.ContextEntries, func(e iamtypes.ContextEntry) bool { return *e.ContextKeyName == "lambda:InvokedViaFunctionUrl" })
	for _, action := range in.ActionNames {
		allowed := action != "s3:PutObject"
		if *in.PolicySourceArn == "ops" {
			allowed = action == "lambda:InvokeFunction" && viaURL && in.ResourceArns[0] == "arn:aws:lambda:eu-west-1:123456789012:function:Consume"
		}
		if allowed {
			out.EvaluationResults = append(out.EvaluationResults, iamtypes.EvaluationResult{EvalActionName: &action, EvalDecision: "allowed"})
		}
	}
	return out
}

func surveyAccount(t *testing.T, p survey.Place) *doctor.Facts {
	t.Helper()
	o := options()
	o.Clock, p.PathStyle = func() time.Time { return now }, true
	return survey.Survey(t.Context(), account(t), p, o)
}

func TestStackIsFoundByEitherURL(t *testing.T) {
	t.Parallel()
	standard := doctor.Stack{
		Name: "Spillway", Manager: deployed.Manager{Tool: deployed.Make, Stack: "Spillway"}, NeedsRestore: true, NeedsOnDemand: true, HasSettings: true, CreatedStore: true,
	}
	embedded := doctor.Stack{Name: "Embedded", Manager: deployed.Manager{Tool: deployed.GoConstruct, Stack: "Embedded"}}
	mismatch := standard
	mismatch.OtherEndpoint = true
	lean := doctor.Stack{Name: "Lean", Manager: deployed.Manager{Tool: deployed.Make, Stack: "Lean"}, EssentialAlarms: true, HasSettings: true, CreatedStore: true}
	for place, want := range map[survey.Place]doctor.Stack{
		{URL: standardURL, FindByURL: true}:                                 standard,
		{URL: "https://queue.example", FindByURL: true}:                     standard,
		{URL: leanURL, FindByURL: true}:                                     lean,
		{URL: leanGatewayURL, FindByURL: true}:                              lean,
		{URL: embeddedURL, FindByURL: true}:                                 embedded,
		{URL: "https://other.lambda-url.eu-west-1.on.aws", FindByURL: true}: mismatch,
		{URL: leanURL}: mismatch,
	} {
		place.Stack = "Spillway"
		if got := surveyAccount(t, place).Stack; !reflect.DeepEqual(got.Value, want) || got.Failure != nil {
			t.Errorf("%+v: got %+v, want %+v", place, got, want)
		}
	}
}

func TestFactsOfLeanStack(t *testing.T) {
	t.Parallel()
	f := surveyAccount(t, survey.Place{Stack: "Lean"})
	want := &doctor.FunctionURLs{
		AuthTypes: map[doctor.Function]doctor.Fact[string]{doctor.Consume: {Value: "AWS_IAM"}, doctor.SQS: {Value: "NONE"}},
		Refused:   doctor.Fact[[]string]{Value: []string{"lambda:InvokeFunctionUrl"}},
	}
	if consume := f.Functions[doctor.Consume].Value; consume.PollPause != 5*time.Second || consume.PollPauseAfter != time.Minute {
		t.Errorf("got a poll pause of %v after %v, want 5s after 1m", consume.PollPause, consume.PollPauseAfter)
	}
	if !reflect.DeepEqual(f.URLs, want) || f.API.URL != leanURL || !f.Functions[doctor.Consume].Value.ServesURL {
		t.Errorf("got %+v at %s, want %+v at %s, served by consume", f.URLs, f.API.URL, want, leanURL)
	}
	if ran := f.LeaderRan; !ran.Value.Equal(now.Add(-2*time.Minute)) || ran.Failure != nil {
		t.Errorf("the leader ran at %+v, want two minutes ago", ran)
	}
	if !maps.Equal(f.Reserved.Value, map[doctor.Function]int{doctor.Consume: 7}) {
		t.Errorf("reserved concurrency = %+v, want 7 for consume", f.Reserved)
	}
	if refused := f.Refused[doctor.Consume].Value; len(refused) != 2 || !strings.Contains(refused[1].Resource, "b/uploads/") {
		t.Errorf("consume lacks %+v, want s3:PutObject on batches and uploads", refused)
	}
	if f := surveyAccount(t, survey.Place{Stack: "Spillway"}); f.URLs != nil || len(f.Refused[doctor.Consume].Value) != 2 { // for forwarding
		t.Errorf("without function URLs: got %+v, and consume lacks %+v", f.URLs, f.Refused[doctor.Consume])
	}
}

func TestRightsAreUnknownWithoutTheStores(t *testing.T) {
	t.Parallel()
	f := surveyAccount(t, survey.Place{Stack: "Embedded"})
	if refused := f.Refused[doctor.Consume]; refused.Failure == nil || !strings.Contains(refused.Failure.Text, "--table") {
		t.Errorf("consume lacks %+v, want the advice to name the stores", refused)
	}
}

func TestFactsOfWriteLoad(t *testing.T) {
	t.Parallel()
	f := surveyAccount(t, survey.Place{Table: "busy"})
	want := doctor.WriteLoad{Peak: 3000, ThrottledPeak: 2000}
	if table := f.Table.Value; table.WarmWriteUnits != 4000 || !table.Warming || f.WriteLoad.Value != want {
		t.Errorf("got %+v with %+v, want a table of 4000 units that is warming, with %+v", table, f.WriteLoad, want)
	}
	if f := surveyAccount(t, survey.Place{Table: "emulated"}); f.WriteLoad.Value.Peak != 0 {
		t.Errorf("without a warm throughput: got %+v, want no lookup", f.WriteLoad)
	}
}

func TestFactsOfSources(t *testing.T) {
	t.Parallel()
	f := surveyAccount(t, survey.Place{Stack: "Sources"})
	want := []doctor.Fact[doctor.Source]{{Value: doctor.Source{UUID: "SourceordersFunction" + queueAddress, QueueARN: "arn:queue", State: "Disabled"}}}
	if !slices.Equal(f.Sources, want) {
		t.Errorf("got %+v, want %+v", f.Sources, want)
	}
	alarms := []doctor.Alarm{{Name: "SourceFailures", NoActions: true}, {Name: "SourceordersCrashes"}, {Name: "Sourceorders" + queueAddress + "Stalled"}}
	if !slices.Equal(f.SourceAlarms, alarms) {
		t.Errorf("got %+v, want %+v", f.SourceAlarms, alarms)
	}
}

func TestAlarmWhoseNameEndsAnother(t *testing.T) {
	t.Parallel()
	alarms := surveyAccount(t, survey.Place{Stack: "Embedded"}).Alarms.Value
	for _, id := range []string{"FunctionUrlErrors", "SqsFunctionUrlErrors"} {
		if alarms[id].Name != id {
			t.Errorf("%s is the alarm %+v", id, alarms[id])
		}
	}
}

func TestRightsOnTheKeyAreSimulatedForEachService(t *testing.T) {
	t.Parallel()
	var refused []string
	for _, p := range surveyAccount(t, survey.Place{Stack: "Encrypted"}).Refused[doctor.Produce].Value {
		if p.Resource == keyARN {
			refused = append(refused, p.Action)
		}
	}
	if !slices.Equal(refused, []string{"kms:Decrypt"}) {
		t.Errorf("got %v, want only the table's use of the key to be refused", refused)
	}
}
