package spillway_test

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awssns"
	"github.com/aws/jsii-runtime-go"
	"github.com/cdklabs/cdk-nag-go/cdknag/v2"

	"github.com/spillway-mq/spillway/infra/spillway"
	"github.com/spillway-mq/spillway/internal/aws/emf"
)

const (
	testKeys  = "arn:aws:secretsmanager:us-east-1:000000000000:secret:keys-Ab12Cd"
	testTopic = "arn:aws:sns:us-east-1:000000000000:ops"
	testAdmin = "arn:aws:iam::123456789012:role/AWSReservedSSO_Admin_*"
)

// presetStacks are the templates that the tests of the presets share, because synthesis is slow.
type presetStacks struct {
	// lean has the preset's defaults, SQS keys and CORS. Its grantee is in the stack clients.
	lean, clients *template
	// restored has the same settings, except that they override every part of the preset.
	restored *template
	// mixed has the standard preset with function URLs, a dashboard, provisioned capacity, tokens and a grantee.
	mixed *template
	// messages holds the annotations of each stack, as "LEVEL: text".
	messages map[string][]string
}

func synthPresets(t *testing.T) *presetStacks {
	t.Helper()
	stacks, code := &presetStacks{messages: make(map[string][]string)}, codeDir(t)
	// Each deployment has an app of its own, because some logical IDs contain the stack's name.
	deployment := func(name string, props spillway.Props, extend func(awscdk.App, awscdk.Stack, *spillway.Spillway)) awscdk.App {
		app := awscdk.NewApp(&awscdk.AppProps{
			Outdir: jsii.String(t.TempDir()), AnalyticsReporting: jsii.Bool(false), BuiltinCloudFormationValidation: jsii.Bool(false),
		})
		stack := awscdk.NewStack(app, jsii.String("Queue"), nil)
		props.CodeDir, props.AlarmTopic = code, awssns.Topic_FromTopicArn(stack, jsii.String("Topic"), jsii.String(testTopic))
		s, err := spillway.New(stack, "Spillway", &props)
		if err != nil {
			t.Fatal(err)
		}
		if (s.FunctionURL() != nil) != (name != "restored") || (s.SQSFunctionURL() != nil) != (name == "lean") {
			t.Errorf("%s has the URLs %v and %v", name, s.FunctionURL(), s.SQSFunctionURL())
		}
		if extend != nil {
			extend(app, stack, s)
		}
		for _, m := range *app.Synth(nil).GetStackByName(stack.StackName()).Messages() {
			stacks.messages[name] = append(stacks.messages[name], fmt.Sprint(m.Level, ": ", m.Entry.Data))
		}
		return app
	}

	props := spillway.Props{
		Preset: spillway.PresetLean, SQSKeys: testKeys, CORSOrigins: []string{"https://app.example"},
		FunctionURLAdmins: []string{testAdmin}, OldestMessageAge: time.Hour, DefaultRetention: "4d", DefaultMaxBacklogBytes: "2GB",
	}
	app := deployment("lean", props, func(app awscdk.App, stack awscdk.Stack, s *spillway.Spillway) {
		awscdk.Aspects_Of(stack).Add(cdknag.NewAwsSolutionsChecks(&cdknag.NagPackProps{Reports: jsii.Bool(false)}), nil)
		worker := newRole(awscdk.NewStack(app, jsii.String("Clients"), nil), "Worker")
		s.GrantProduce(worker, "shop.*")
		s.GrantConsume(worker, "orders")
	})
	stacks.lean, stacks.clients = parse(t, app, "Queue"), parse(t, app, "Clients")

	props.Dashboard, props.AccessLog, props.FunctionURLs = new(true), new(true), new(false)
	props.Alarms, props.Metrics, props.RecoveryDays = spillway.AlarmsAll, spillway.MetricsAll, 35
	props.Produce.MemoryMiB, props.Consume.MemoryMiB, props.SQS.MemoryMiB = 512, 512, 512
	props.PollPause, props.PollPauseAfter = spillway.NoPollPause, time.Minute
	stacks.restored = parse(t, deployment("restored", props, nil), "Queue")

	app = deployment("mixed", spillway.Props{
		FunctionURLs: new(true), Dashboard: new(true), TableCapacity: &spillway.TableCapacity{Read: 20, Write: 25},
		JWT: &spillway.JWT{Issuer: "https://issuer.example", Audience: []string{"spillway"}},
	}, func(_ awscdk.App, stack awscdk.Stack, s *spillway.Spillway) {
		s.GrantProduce(newRole(stack, "Worker"), "orders")
	})
	stacks.mixed = parse(t, app, "Queue")
	return stacks
}

func TestPresets(t *testing.T) {
	stacks := synthPresets(t)
	for name, test := range map[string]func(*testing.T, *presetStacks){
		"lean":                 testLean,
		"essential alarms":     testEssentialAlarms,
		"notice":               testTradeOffNotice,
		"overrides":            testPresetOverrides,
		"switching":            testSwitchingPresets,
		"bulk metrics":         testAllAlarmsWithBulkMetrics,
		"provisioned capacity": testProvisionedCapacity,
		"poll pause":           testPollPause,
		"credentials":          testCredentialsAreRequired,
		"function URL":         testFunctionURL,
		"function URL rights":  testFunctionURLRights,
		"function URL grants":  testFunctionURLGrants,
	} {
		t.Run(name, func(t *testing.T) { test(t, stacks) })
	}
}

func testPollPause(t *testing.T, s *presetStacks) {
	for tpl, pause := range map[*template]string{s.lean: "5s", s.restored: "0s", s.mixed: "5s"} {
		want(t, function(t, tpl, spillway.Consume), map[string]any{"Environment.Variables.SPILLWAY_POLL_PAUSE": pause})
	}
	for tpl, after := range map[*template]string{s.lean: "0s", s.restored: "1m0s", s.mixed: "0s"} {
		want(t, function(t, tpl, spillway.Consume), map[string]any{"Environment.Variables.SPILLWAY_POLL_PAUSE_AFTER": after})
	}
}

func testLean(t *testing.T, s *presetStacks) {
	tpl := s.lean
	want(t, tpl.one(t, "AWS::DynamoDB::Table", ""), map[string]any{
		"PointInTimeRecoverySpecification": map[string]any{"PointInTimeRecoveryEnabled": false},
		"BillingMode":                      "PAY_PER_REQUEST", "DeletionProtectionEnabled": true,
	})
	want(t, tpl.one(t, "AWS::S3::Bucket", ""), map[string]any{
		"VersioningConfiguration.Status": "Suspended",
		// Versions from before a switch, and the markers that a suspended bucket still creates, must not be kept forever.
		"LifecycleConfiguration.Rules.1.Status":                                     "Enabled",
		"LifecycleConfiguration.Rules.1.NoncurrentVersionExpiration.NoncurrentDays": 1,
		"LifecycleConfiguration.Rules.1.ExpiredObjectDeleteMarker":                  true,
		"LifecycleConfiguration.Rules.1.ExpirationInDays":                           nil,
	})
	want(t, tpl.one(t, "AWS::ApiGatewayV2::Stage", ""), map[string]any{"AccessLogSettings": nil})
	if dashboards, logs := len(tpl.all("AWS::CloudWatch::Dashboard")), len(tpl.all("AWS::Logs::LogGroup")); dashboards != 0 || logs != 8 {
		t.Errorf("%d dashboards and %d log groups, want no dashboard, and the same log groups as with an access log", dashboards, logs)
	}
	for _, f := range spillway.Functions() {
		memory := 256
		if f == spillway.Compactor || f == spillway.Provider {
			memory = 1024
		}
		want(t, function(t, tpl, f), map[string]any{
			"MemorySize": memory, "ReservedConcurrentExecutions": nil, "Environment.Variables.SPILLWAY_METRICS": "bulk",
		})
	}
}

func testEssentialAlarms(t *testing.T, s *presetStacks) {
	tpl := s.lean
	if n := len(tpl.all("AWS::CloudWatch::Alarm")); n != 3 {
		t.Errorf("%d alarms, want 3", n)
	}
	dimension := func(name string, r *resource) []any {
		return []any{map[string]any{"Name": name, "Value": map[string]any{"Ref": r.ID}}}
	}
	for id, values := range map[string]map[string]any{
		"LeaderNotRun": {
			"Namespace": "AWS/Lambda", "MetricName": "Errors", "Dimensions": dimension("FunctionName", function(t, tpl, spillway.Leader)),
			"Threshold": 0, "Period": 60, "EvaluationPeriods": 5, "TreatMissingData": "breaching",
		},
		"Problems": {
			"Namespace": emf.Namespace, "MetricName": emf.Problems, "Dimensions": dimension(emf.Table, tpl.one(t, "AWS::DynamoDB::Table", "")),
			"Threshold": 0, "Period": 300, "EvaluationPeriods": 1, "TreatMissingData": "notBreaching",
		},
		"ApiErrors": {
			"Namespace": "AWS/Lambda", "MetricName": "Url5xxCount", "Dimensions": dimension("FunctionName", function(t, tpl, spillway.Consume)),
			"Threshold": 4, "TreatMissingData": "notBreaching",
		},
	} {
		alarm := tpl.one(t, "AWS::CloudWatch::Alarm", id)
		want(t, alarm, values)
		want(t, alarm, map[string]any{
			"Statistic": "Sum", "ComparisonOperator": "GreaterThanThreshold", "AlarmActions.0": testTopic,
		})
	}
	for _, f := range spillway.Functions() {
		want(t, function(t, tpl, f), map[string]any{"Environment.Variables.SPILLWAY_PROBLEM_METRIC": "true"})
	}
	want(t, function(t, tpl, spillway.Leader), map[string]any{"Environment.Variables.SPILLWAY_OLDEST_MESSAGE_AGE": "3600s"})
}

// testTradeOffNotice also checks that cdk-nag, which runs on the lean stack, has no findings.
func testTradeOffNotice(t *testing.T, s *presetStacks) {
	lean := s.messages["lean"]
	if len(lean) != 1 || !strings.HasPrefix(lean[0], "INFO: ") {
		t.Fatalf("the lean stack has the annotations %q, want one notice", lean)
	}
	for _, part := range []string{"Point-in-time restore", "access log", "three alarms", "Rate limits"} {
		if !strings.Contains(lean[0], part) {
			t.Errorf("the notice does not mention %q: %s", part, lean[0])
		}
	}
	if others := slices.Concat(s.messages["restored"], s.messages["mixed"]); len(others) > 0 {
		t.Errorf("stacks that keep recovery and monitoring have the annotations %q", others)
	}
}

// testPresetOverrides checks that explicit settings win over the lean preset.
func testPresetOverrides(t *testing.T, s *presetStacks) {
	tpl := s.restored
	testTable(t, tpl)
	testStage(t, tpl)
	want(t, tpl.one(t, "AWS::S3::Bucket", ""), map[string]any{
		"VersioningConfiguration.Status": "Enabled", "LifecycleConfiguration.Rules.1.NoncurrentVersionExpiration.NoncurrentDays": 35,
	})
	for typ, count := range map[string]int{"AWS::CloudWatch::Dashboard": 1, "AWS::CloudWatch::Alarm": 17, "AWS::Lambda::Url": 0} {
		if n := len(tpl.all(typ)); n != count {
			t.Errorf("%d resources of type %s, want %d", n, typ, count)
		}
	}
	consume := function(t, tpl, spillway.Consume)
	want(t, consume, map[string]any{"MemorySize": 512, "Environment.Variables.SPILLWAY_METRICS": "all"})
	for _, name := range []string{"PROBLEM_METRIC", "FUNCTION_URL", "URL_ADMINS"} {
		want(t, consume, map[string]any{"Environment.Variables.SPILLWAY_" + name: nil})
	}
}

// testSwitchingPresets checks that a switch in either direction replaces nothing, and adds or removes nothing that holds
// messages or serves API Gateway's clients.
func testSwitchingPresets(t *testing.T, s *presetStacks) {
	// CloudFormation updates these properties in place.
	updatable := map[string][]string{
		"AWS::S3::Bucket":          {"VersioningConfiguration", "LifecycleConfiguration"},
		"AWS::DynamoDB::Table":     {"PointInTimeRecoverySpecification"},
		"AWS::Lambda::Function":    {"Environment", "MemorySize"},
		"AWS::ApiGatewayV2::Stage": {"AccessLogSettings"},
		"AWS::CloudWatch::Alarm":   {"AlarmDescription", "Namespace", "MetricName", "Dimensions", "ComparisonOperator", "Threshold"},
	}
	optional := []string{"AWS::CloudWatch::Alarm", "AWS::CloudWatch::Dashboard", "AWS::Lambda::Url", "AWS::IAM::Policy"}
	for _, direction := range [][2]*template{{s.restored, s.lean}, {s.lean, s.restored}} {
		for id, before := range direction[0].Resources {
			after := direction[1].Resources[id]
			if after == nil {
				if !slices.Contains(optional, before.Type) && before.at("Principal") != "*" {
					t.Errorf("a switch deletes %s (%s)", id, before.Type)
				}
				continue
			}
			if before.DeletionPolicy != after.DeletionPolicy {
				t.Errorf("a switch changes the deletion policy of %s", id)
			}
			for name, value := range before.Properties {
				if !reflect.DeepEqual(value, after.Properties[name]) && !slices.Contains(updatable[before.Type], name) {
					t.Errorf("a switch changes %s of %s, which may replace it", name, id)
				}
			}
		}
	}
}

// testAllAlarmsWithBulkMetrics checks that an idle stack, which writes no metrics of its own, raises no alarm.
func testAllAlarmsWithBulkMetrics(t *testing.T, s *presetStacks) {
	tpl := s.mixed
	testMetrics(t, tpl)
	for _, alarm := range tpl.all("AWS::CloudWatch::Alarm") {
		if alarm.at("Namespace") == emf.Namespace {
			want(t, alarm, map[string]any{"TreatMissingData": "notBreaching", "ComparisonOperator": "GreaterThanThreshold"})
		}
	}
	for id, name := range map[string]string{
		"LeaderNotRun": "AsyncEventsReceived", "CompactorNotRun": "Invocations", "ApiErrors": "5xx",
		"SpillwayFunctionUrlErrors": "Url5xxCount", "SqsFunctionUrlErrors": "Url5xxCount",
	} {
		want(t, tpl.one(t, "AWS::CloudWatch::Alarm", id), map[string]any{"MetricName": name})
	}
	var shown []string
	for _, m := range dashboardMetrics(t, tpl) {
		shown = append(shown, m[1])
	}
	if slices.Contains(shown, emf.Runs) || !slices.Contains(shown, "UrlRequestCount") {
		t.Errorf("the dashboard shows %q, want the URLs' requests and not %s", shown, emf.Runs)
	}
}

func testProvisionedCapacity(t *testing.T, s *presetStacks) {
	want(t, s.mixed.one(t, "AWS::DynamoDB::Table", s.lean.one(t, "AWS::DynamoDB::Table", "").ID), map[string]any{
		"BillingMode": "PROVISIONED", "ProvisionedThroughput.ReadCapacityUnits": 20, "ProvisionedThroughput.WriteCapacityUnits": 25,
	})
}
