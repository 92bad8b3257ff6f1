package spillway_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsiam"
	"github.com/aws/aws-cdk-go/awscdk/v2/awssns"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/infra/spillway"
	"github.com/spillway-mq/spillway/internal/aws/emf"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func function(t *testing.T, tpl *template, f spillway.Function) *resource {
	t.Helper()
	name := string(f)
	return tpl.one(t, "AWS::Lambda::Function", strings.ToUpper(name[:1])+name[1:])
}

// TestTemplate checks the template for the default settings. An app that sets nothing gets them with its next update, so no
// restore window or retention in them may become shorter.
func TestTemplate(t *testing.T) {
	tpl := synth(t, spillway.Props{})[0]
	for name, test := range map[string]func(*testing.T, *template){
		"rights":    testRights,
		"wildcards": testWildcards,
		"bucket":    testBucket,
		"table":     testTable,
		"functions": testFunctions,
		"routes":    testRoutes,
		"stage":     testStage,
		"schedules": testSchedules,
		"cost":      testCheapDefaults,
	} {
		t.Run(name, func(t *testing.T) { test(t, tpl) })
	}
}

func testCheapDefaults(t *testing.T, tpl *template) {
	want(t, function(t, tpl, spillway.Consume), map[string]any{
		"Environment.Variables.SPILLWAY_METRICS":          "bulk",
		"Environment.Variables.SPILLWAY_POLL_PAUSE":       "5s",
		"Environment.Variables.SPILLWAY_POLL_PAUSE_AFTER": "0s",
	})
	if dashboards, alarms := len(tpl.all("AWS::CloudWatch::Dashboard")), len(tpl.all("AWS::CloudWatch::Alarm")); dashboards != 0 || alarms != 17 {
		t.Errorf("%d dashboards and %d alarms, want none and 17", dashboards, alarms)
	}
}

func TestAllMonitoring(t *testing.T) {
	tpl := synth(t, spillway.Props{Metrics: spillway.MetricsAll, Dashboard: new(true)})[0]
	testAlarms(t, tpl)
	testMetrics(t, tpl)
}

func testBucket(t *testing.T, tpl *template) {
	b := tpl.one(t, "AWS::S3::Bucket", "")
	deny := tpl.one(t, "AWS::S3::BucketPolicy", "")
	for _, r := range []*resource{b, deny} {
		if r.DeletionPolicy != "RetainExceptOnCreate" {
			t.Errorf("the deletion policy of %s is %q: it must outlive the stack, unless that could not be created", r.ID, r.DeletionPolicy)
		}
	}
	want(t, b, map[string]any{
		"PublicAccessBlockConfiguration.BlockPublicAcls":                                                  true,
		"PublicAccessBlockConfiguration.BlockPublicPolicy":                                                true,
		"PublicAccessBlockConfiguration.IgnorePublicAcls":                                                 true,
		"PublicAccessBlockConfiguration.RestrictPublicBuckets":                                            true,
		"OwnershipControls.Rules.0.ObjectOwnership":                                                       "BucketOwnerEnforced",
		"BucketEncryption.ServerSideEncryptionConfiguration.0.ServerSideEncryptionByDefault.SSEAlgorithm": "AES256",
		"LifecycleConfiguration.Rules.0.AbortIncompleteMultipartUpload.DaysAfterInitiation":               1,
		// The table can be restored for as long.
		"VersioningConfiguration.Status":                                            "Enabled",
		"LifecycleConfiguration.Rules.1.NoncurrentVersionExpiration.NoncurrentDays": 35,
		// No rule deletes by age: a message may be older than any number of days.
		"LifecycleConfiguration.Rules.2":                  nil,
		"LifecycleConfiguration.Rules.0.ExpirationInDays": nil,
		"LifecycleConfiguration.Rules.1.ExpirationInDays": nil,
		"CorsConfiguration":                               nil,
	})
	for i, condition := range []string{"Condition.Bool.aws:SecureTransport", "Condition.NumericLessThan.s3:TlsVersion"} {
		st := at(deny.Properties, fmt.Sprintf("PolicyDocument.Statement.%d", i))
		if at(st, "Effect") != "Deny" || at(st, "Action") != "s3:*" || at(st, condition) == nil {
			t.Errorf("statement %d of the bucket's policy is %v, want it to deny %s", i, st, condition)
		}
	}
}

func testTable(t *testing.T, tpl *template) {
	table := tpl.one(t, "AWS::DynamoDB::Table", "")
	if table.DeletionPolicy != "Retain" {
		t.Errorf("the table's deletion policy is %q: it must outlive the stack", table.DeletionPolicy)
	}
	want(t, table, map[string]any{
		"DeletionProtectionEnabled":                                   true,
		"TimeToLiveSpecification.AttributeName":                       dynamometa.TTLAttribute,
		"TimeToLiveSpecification.Enabled":                             true,
		"PointInTimeRecoverySpecification.PointInTimeRecoveryEnabled": true,
		"PointInTimeRecoverySpecification.RecoveryPeriodInDays":       35,
		"WarmThroughput": nil,
	})
	// The DynamoDB driver requires this schema.
	in := dynamometa.TableInput("any")
	want(t, table, map[string]any{"BillingMode": string(in.BillingMode), "KeySchema.2": nil, "AttributeDefinitions.2": nil})
	for i, key := range in.KeySchema {
		want(t, table, map[string]any{
			fmt.Sprintf("KeySchema.%d.AttributeName", i): *key.AttributeName, fmt.Sprintf("KeySchema.%d.KeyType", i): string(key.KeyType),
		})
	}
	for i, attr := range in.AttributeDefinitions {
		want(t, table, map[string]any{
			fmt.Sprintf("AttributeDefinitions.%d.AttributeName", i): *attr.AttributeName, fmt.Sprintf("AttributeDefinitions.%d.AttributeType", i): string(attr.AttributeType),
		})
	}
}

func testFunctions(t *testing.T, tpl *template) {
	timeouts := map[spillway.Function]int{
		spillway.Produce: 29, spillway.SQS: 29, spillway.Consume: 900, spillway.Leader: 55, spillway.Compactor: 270, spillway.Provider: 900,
	}
	for _, f := range spillway.Functions() {
		fn := function(t, tpl, f)
		values := map[string]any{
			"Runtime": "provided.al2023", "Handler": "bootstrap", "Architectures": []any{"arm64"}, "Timeout": timeouts[f],
			"LoggingConfig.LogFormat": "JSON", "TracingConfig": nil, "VpcConfig": nil,
			"ReservedConcurrentExecutions":             nil,
			"Environment.Variables.SPILLWAY_LOG_LEVEL": "info",
			"Environment.Variables.SPILLWAY_TABLE.Ref": tpl.one(t, "AWS::DynamoDB::Table", "").ID, "Environment.Variables.SPILLWAY_BUCKET.Ref": tpl.one(t, "AWS::S3::Bucket", "").ID,
		}
		if f == spillway.Produce {
			values["Environment.Variables.SPILLWAY_PRODUCER_LINGER"] = "5ms"
		}
		want(t, fn, values)
		logID, _ := target(t, fn.at("LoggingConfig.LogGroup"))
		want(t, tpl.Resources[logID], map[string]any{"RetentionInDays": 30, "LogGroupName": nil}) // a fixed name would block the next stack
	}
	wantLogDeletionPolicy(t, tpl, "RetainExceptOnCreate")
	consume, fanOut := function(t, tpl, spillway.Consume), tpl.one(t, "AWS::Lambda::Function", "FanOut")
	want(t, consume, map[string]any{"MemorySize": 512, "Environment.Variables.SPILLWAY_FAN_OUT.Ref": fanOut.ID})
	want(t, fanOut, map[string]any{"MemorySize": 3008, "Environment.Variables.SPILLWAY_FAN_OUT": nil})
	for _, shared := range []string{"Role", "Code", "LoggingConfig", "Timeout", "RecursiveLoop"} {
		want(t, fanOut, map[string]any{shared: consume.at(shared)})
	}
	hashes := make(map[string]bool)
	for _, fn := range tpl.all("AWS::Lambda::Function") {
		hashes[fmt.Sprint(fn.at("Code.S3Key"))] = true
	}
	if len(hashes) != 6 {
		t.Errorf("%d different archives of code, want 6", len(hashes))
	}
}

func wantLogDeletionPolicy(t *testing.T, tpl *template, policy string) {
	t.Helper()
	for _, logs := range tpl.all("AWS::Logs::LogGroup") {
		if logs.DeletionPolicy != policy {
			t.Errorf("the deletion policy of %s is %q, want %q", logs.ID, logs.DeletionPolicy, policy)
		}
	}
}

func testRoutes(t *testing.T, tpl *template) {
	owners := make(map[string]spillway.Function)
	for _, r := range httpapi.Routes() {
		f := spillway.Function(r.Function)
		if (r.Pattern == "/metrics" || r.Pattern == "/fsck" || r.Pattern == "/backup" || r.Operation == "endPoll") && f == "" {
			continue // only the local server has this route
		}
		if !slices.Contains(spillway.Functions(), f) {
			t.Errorf("%s %s: there is no function %q", r.Method, r.Pattern, f)
		}
		owners[r.Method+" "+r.Pattern] = f
	}
	// What writes a body needs the right to put an object, which consume must not have.
	if f := owners["PATCH /v1/topics/{topic}/delayed/{id}"]; f != spillway.Produce {
		t.Errorf("an edit of a delayed message leads to %s", f)
	}
	// Replacing a named message deletes records, which produce may not.
	if f := owners["PUT /v1/topics/{topic}/named"]; f != spillway.Consume {
		t.Errorf("replacing a named message leads to %s", f)
	}
	routes := tpl.all("AWS::ApiGatewayV2::Route")
	if len(routes) != len(owners) {
		t.Errorf("%d routes, want %d", len(routes), len(owners))
	}
	for _, route := range routes {
		key := fmt.Sprint(route.at("RouteKey"))
		if route.at("AuthorizationType") != "AWS_IAM" {
			t.Errorf("%s: authorization %v", key, route.at("AuthorizationType"))
		}
		integrationID, _ := target(t, route.at("Target"))
		integration := tpl.Resources[integrationID]
		want(t, integration, map[string]any{"PayloadFormatVersion": "2.0", "IntegrationType": "AWS_PROXY"})
		if id, _ := target(t, integration.at("IntegrationUri")); id != function(t, tpl, owners[key]).ID {
			t.Errorf("%s goes to %s, want %s", key, id, owners[key])
		}
	}
}

func testStage(t *testing.T, tpl *template) {
	stage := tpl.one(t, "AWS::ApiGatewayV2::Stage", "")
	want(t, stage, map[string]any{
		"StageName": "$default", "AutoDeploy": true,
		"DefaultRouteSettings.ThrottlingRateLimit": 2000, "DefaultRouteSettings.ThrottlingBurstLimit": 1250,
	})
	logs, rest := target(t, stage.at("AccessLogSettings.DestinationArn"))
	if tpl.Resources[logs].Type != "AWS::Logs::LogGroup" || strings.HasSuffix(rest, "*") {
		t.Errorf("access logs go to %v", stage.at("AccessLogSettings.DestinationArn"))
	}
	if id, rest := target(t, tpl.Resources[logs].at("LogGroupName")); id != tpl.one(t, "AWS::ApiGatewayV2::Api", "").ID || !strings.HasPrefix(rest, "/aws/vendedlogs/") {
		t.Errorf("the access log is named %v", tpl.Resources[logs].at("LogGroupName"))
	}
	format, _ := stage.at("AccessLogSettings.Format").(string)
	var fields map[string]string
	if err := json.Unmarshal([]byte(format), &fields); err != nil || fields["request_id"] != "$context.requestId" {
		t.Errorf("the access log's format is %s: %v", format, err)
	}
}

func testSchedules(t *testing.T, tpl *template) {
	rates := map[spillway.Function]string{spillway.Leader: "rate(1 minute)", spillway.Compactor: "rate(5 minutes)"}
	if n := len(tpl.all("AWS::Scheduler::Schedule")); n != len(rates) {
		t.Errorf("%d schedules, want %d", n, len(rates))
	}
	for f, rate := range rates {
		fn := function(t, tpl, f)
		name := string(f)
		schedule := tpl.one(t, "AWS::Scheduler::Schedule", strings.ToUpper(name[:1])+name[1:])
		want(t, schedule, map[string]any{
			"ScheduleExpression": rate, "FlexibleTimeWindow.Mode": "OFF", "State": nil,
			"Target.RetryPolicy.MaximumRetryAttempts": 0,
		})
		// Without an empty list the last trigger would never be removed.
		if e := input(t, schedule); e.Source != "aws.scheduler" || f == spillway.Leader && (e.Triggers == nil || e.Dispatcher != function(t, tpl, spillway.Consume).ID) {
			t.Errorf("the schedule of %s sends %+v", f, e)
		}
		if id, _ := target(t, schedule.at("Target.Arn")); id != fn.ID {
			t.Errorf("the schedule of %s calls %s", f, id)
		}
		role, _ := target(t, schedule.at("Target.RoleArn"))
		if !slices.ContainsFunc(statements(t, tpl, role), func(st policyStatement) bool {
			return slices.Contains(st.actions, "lambda:InvokeFunction") && slices.ContainsFunc(st.resources, func(on any) bool {
				id, rest := target(t, on)
				return id == fn.ID && rest == ""
			})
		}) {
			t.Errorf("the schedule of %s has a role that may not invoke it", f)
		}
		want(t, tpl.one(t, "AWS::Lambda::EventInvokeConfig", strings.ToUpper(name[:1])+name[1:]), map[string]any{"MaximumRetryAttempts": 0})
	}
}

func testAlarms(t *testing.T, tpl *template) {
	alarms := tpl.all("AWS::CloudWatch::Alarm")
	if len(alarms) != 17 {
		t.Errorf("%d alarms, want 17", len(alarms))
	}
	table := tpl.one(t, "AWS::DynamoDB::Table", "").ID
	own := []any{
		map[string]any{"Name": "Function", "Value": "leader"}, map[string]any{"Name": "Table", "Value": map[string]any{"Ref": table}},
	}
	want(t, tpl.one(t, "AWS::CloudWatch::Alarm", "OldestMessageTooOld"), map[string]any{
		"Namespace": emf.Namespace, "MetricName": emf.SubscriptionErrors, "Statistic": "Maximum", "Dimensions": own,
		"Threshold": 0, "EvaluationPeriods": 5, "Period": 60, "TreatMissingData": "notBreaching",
	})
	want(t, tpl.one(t, "AWS::CloudWatch::Alarm", "LeaderNotRun"), map[string]any{
		"Namespace": emf.Namespace, "MetricName": emf.Runs, "Dimensions": own, "ComparisonOperator": "LessThanThreshold",
		"Threshold": 1, "EvaluationPeriods": 5, "Period": 60, "TreatMissingData": "breaching",
	})
	want(t, tpl.one(t, "AWS::CloudWatch::Alarm", "CompactorNotRun"), map[string]any{
		"MetricName": emf.Runs, "ComparisonOperator": "LessThanThreshold", "Threshold": 1, "EvaluationPeriods": 2, "Period": 900, "TreatMissingData": "breaching",
	})
	want(t, tpl.one(t, "AWS::CloudWatch::Alarm", "DeadLetters"), map[string]any{
		"MetricName": emf.DeadLetters, "ComparisonOperator": "GreaterThanThreshold", "Threshold": 0, "EvaluationPeriods": 1, "TreatMissingData": "notBreaching",
	})
	for id, name := range map[string]string{"TableReadsThrottled": "ReadThrottleEvents", "TableWritesThrottled": "WriteThrottleEvents"} {
		want(t, tpl.one(t, "AWS::CloudWatch::Alarm", id), map[string]any{
			"Namespace": "AWS/DynamoDB", "MetricName": name, "Threshold": 0,
			"Dimensions": []any{map[string]any{"Name": "TableName", "Value": map[string]any{"Ref": table}}},
		})
	}
	want(t, tpl.one(t, "AWS::CloudWatch::Alarm", "ApiErrors"), map[string]any{"MetricName": "5xx"})
	for _, f := range spillway.Functions() {
		if f == spillway.Provider { // its failures fail a deployment
			continue
		}
		name := string(f)
		for suffix, metric := range map[string]string{"Errors": "Errors", "Throttled": "Throttles"} {
			alarm := tpl.one(t, "AWS::CloudWatch::Alarm", strings.ToUpper(name[:1])+name[1:]+suffix)
			want(t, alarm, map[string]any{
				"Namespace": "AWS/Lambda", "MetricName": metric,
				"Dimensions": []any{map[string]any{"Name": "FunctionName", "Value": map[string]any{"Ref": function(t, tpl, f).ID}}},
			})
		}
	}
	if n := len(tpl.all("AWS::CloudWatch::Dashboard")); n != 1 {
		t.Errorf("%d dashboards, want one", n)
	}
}

// TestTwoStacks puts two deployments into one app: nothing of one may have a name that the other has.
func TestTwoStacks(t *testing.T) {
	both := synth(t, spillway.Props{}, spillway.Props{})
	for _, tpl := range both {
		for id, r := range tpl.Resources {
			for key, value := range r.Properties {
				named := key == "Name" || strings.HasSuffix(key, "Name") && key != "StageName" && key != "FunctionName"
				// The API's name is a label; several may have the same. That of an inline policy counts within its role.
				shared := r.Type == "AWS::IAM::Policy" || r.Type == "AWS::ApiGatewayV2::Api" || r.Type == "AWS::CloudWatch::Alarm" && key == "MetricName"
				if _, literal := value.(string); named && literal && !shared {
					t.Errorf("%s (%s) has the name %s=%v: a second deployment in the account would collide", id, r.Type, key, value)
				}
			}
		}
	}
	if a, b := len(both[0].Resources), len(both[1].Resources); a != b {
		t.Errorf("%d and %d resources, want the same", a, b)
	}
}

// TestOptions sets every option to a non-default value.
func TestOptions(t *testing.T) {
	tpl := synth(t, spillway.Props{
		Architecture: spillway.AMD64, DestroyData: true, UploadExpiry: 400 * 24 * time.Hour, RecoveryDays: 7, WarmWriteUnits: 12000,
		JWT:         &spillway.JWT{Issuer: "https://issuer.example", Audience: []string{"spillway"}, Scopes: []string{"queue"}},
		CORSOrigins: []string{"https://app.example"}, RateLimit: 10, BurstLimit: 20,
		Leader:    spillway.FunctionProps{MemoryMiB: 300, Timeout: 50 * time.Second, Concurrency: 1},
		Compactor: spillway.FunctionProps{Concurrency: 2},
		LogLevel:  "debug", Tracing: true, OldestMessageAge: time.Hour,
		SubscriptionAges: map[string]time.Duration{"orders/billing": 5 * time.Minute, "orders/audit": time.Hour},
	})[0]
	bucket, table := tpl.one(t, "AWS::S3::Bucket", ""), tpl.one(t, "AWS::DynamoDB::Table", "")
	if bucket.DeletionPolicy != "Delete" || table.DeletionPolicy != "Delete" {
		t.Errorf("deletion policies %s and %s, want both to go", bucket.DeletionPolicy, table.DeletionPolicy)
	}
	want(t, table, map[string]any{"DeletionProtectionEnabled": false, "PointInTimeRecoverySpecification.RecoveryPeriodInDays": 7})
	want(t, table, map[string]any{"WarmThroughput.WriteUnitsPerSecond": 12000, "WarmThroughput.ReadUnitsPerSecond": nil})
	want(t, bucket, map[string]any{
		"LifecycleConfiguration.Rules.1.NoncurrentVersionExpiration.NoncurrentDays": 7,
		"LifecycleConfiguration.Rules.2.Prefix":                                     "uploads/", "LifecycleConfiguration.Rules.2.ExpirationInDays": 400,
		"CorsConfiguration.CorsRules.0.AllowedOrigins.0": "https://app.example",
	})
	tpl.one(t, "Custom::S3AutoDeleteObjects", "")
	wantLogDeletionPolicy(t, tpl, "Delete")
	want(t, function(t, tpl, spillway.Leader), map[string]any{
		"MemorySize": 300, "Timeout": 50, "ReservedConcurrentExecutions": 1, "Architectures": []any{"x86_64"}, "TracingConfig.Mode": "Active",
		"Environment.Variables.SPILLWAY_LOG_LEVEL": "debug",
	})
	want(t, function(t, tpl, spillway.Compactor), map[string]any{"ReservedConcurrentExecutions": 2, "Environment.Variables.SPILLWAY_CREATED_STORES": "true"})
	authorizer := tpl.one(t, "AWS::ApiGatewayV2::Authorizer", "")
	want(t, authorizer, map[string]any{
		"AuthorizerType": "JWT", "JwtConfiguration.Issuer": "https://issuer.example", "JwtConfiguration.Audience": []any{"spillway"},
		"IdentitySource": []any{"$request.header.Authorization"},
	})
	for _, route := range tpl.all("AWS::ApiGatewayV2::Route") {
		want(t, route, map[string]any{"AuthorizationType": "JWT", "AuthorizerId.Ref": authorizer.ID, "AuthorizationScopes": []any{"queue"}})
	}
	want(t, tpl.one(t, "AWS::ApiGatewayV2::Api", ""), map[string]any{"CorsConfiguration.AllowOrigins": []any{"https://app.example"}})
	testCORSHeaders(t, tpl.one(t, "AWS::ApiGatewayV2::Api", ""), "CorsConfiguration")
	want(t, function(t, tpl, spillway.Leader), map[string]any{"Environment.Variables.SPILLWAY_OLDEST_MESSAGE_AGE": "3600s"})
	want(t, function(t, tpl, spillway.Leader), map[string]any{"Environment.Variables.SPILLWAY_AGES": "orders/audit,orders/billing"})
	want(t, tpl.one(t, "AWS::CloudWatch::Alarm", "TooOldordersbilling"), map[string]any{
		"Threshold": 300, "MetricName": emf.OldestMessageAge, "Dimensions.0.Name": emf.Subscription, "Dimensions.0.Value": "orders/billing",
	})
}

// TestGrants: a role may make the calls that producers, or consumers, of its topics make, and no others.
func TestGrants(t *testing.T) {
	app := awscdk.NewApp(&awscdk.AppProps{Outdir: jsii.String(t.TempDir()), BuiltinCloudFormationValidation: jsii.Bool(false)})
	stack := awscdk.NewStack(app, jsii.String("A"), nil)
	s, err := spillway.New(stack, "Spillway", &spillway.Props{CodeDir: codeDir(t)})
	if err != nil {
		t.Fatal(err)
	}
	role := func(id string) awsiam.Role {
		return awsiam.NewRole(stack, jsii.String(id), &awsiam.RoleProps{AssumedBy: awsiam.NewServicePrincipal(jsii.String("ecs-tasks.amazonaws.com"), nil)})
	}
	s.GrantProduce(role("Shop"), "orders", "returns")
	s.GrantConsume(role("Billing"), "orders")
	s.GrantRead(role("Search"), "orders")
	s.GrantFence(role("Writer"), "orders")
	s.GrantPause(role("Brake"), "orders")
	s.GrantPurge(role("Broom"), "orders")
	s.GrantLink(role("Switch"), "orders")
	tpl := parse(t, app, "A")
	routes := make(map[string]bool)
	for _, r := range httpapi.Routes() {
		path := strings.NewReplacer("{topic}", "orders", "{subscription}", "*", "{group}", "*", "{schedule}", "*", "{link}", "orders", "{segment}", "*").Replace(r.Pattern)
		routes["/$default/"+r.Method+path] = true
	}
	const topic = "/v1/topics/orders"
	produce, consume := []string{"GET" + topic, "POST" + topic + "/messages", "POST" + topic + "/raw", "POST" + topic + "/references", "POST" + topic + "/uploads"}, []string{
		"GET" + topic, "GET" + topic + "/subscriptions/*", "POST" + topic + "/subscriptions/*/ack", "POST" + topic + "/subscriptions/*/claims",
		"POST" + topic + "/subscriptions/*/extend", "POST" + topic + "/subscriptions/*/release",
	}
	api := tpl.one(t, "AWS::ApiGatewayV2::Api", "").ID
	read := []string{
		"GET" + topic, "GET" + topic + "/readers/*", "GET" + topic + "/segments/*/records", "POST" + topic + "/follow", "POST" + topic + "/poll",
		"POST" + topic + "/readers/*/checkpoint", "POST" + topic + "/readers/*/heartbeat", "POST" + topic + "/readers/*/join", "POST" + topic + "/readers/*/leave",
	}
	link := []string{"DELETE/v1/links/orders", "GET/v1/links/orders", "PUT/v1/links/orders"}
	for id, want := range map[string][]string{
		"Shop": produce, "Billing": consume, "Search": read, "Writer": {"PUT" + topic + "/fence"}, "Switch": link,
		"Brake": {"POST" + topic + "/pause", "POST" + topic + "/resume", "POST" + topic + "/subscriptions/*/pause", "POST" + topic + "/subscriptions/*/resume"},
		"Broom": {"POST" + topic + "/dry-run", "POST" + topic + "/purge", "POST" + topic + "/subscriptions/*/dry-run", "POST" + topic + "/subscriptions/*/purge"},
	} {
		var got []string
		for _, st := range statements(t, tpl, tpl.one(t, "AWS::IAM::Role", id).ID) {
			if !slices.Equal(st.actions, []string{"execute-api:Invoke"}) {
				t.Errorf("%s may %v", id, st.actions)
			}
			for _, res := range st.resources {
				on, arn := target(t, res)
				_, route, _ := strings.Cut(arn, "/$default/")
				if strings.Contains(route, "/returns") {
					continue
				}
				if on != api || !routes["/$default/"+route] {
					t.Errorf("%s may call %v, which is no route", id, res)
				}
				got = append(got, route)
			}
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			t.Errorf("%s may call\n%q, want\n%q", id, got, want)
		}
	}
}

// testCORSHeaders: a browser sends and shows only those headers that are listed, and API Gateway lets no function list them.
func testCORSHeaders(t *testing.T, api *resource, property string) {
	for list, names := range map[string][]string{
		"AllowHeaders":  append(wire.RequestHeaders(), wire.HeaderIfMatch, "X-Amz-Date", "X-Amz-Security-Token"),
		"ExposeHeaders": append(wire.ResponseHeaders(), wire.HeaderETag),
	} {
		for _, name := range names {
			if got := texts(api.at(property + "." + list)); !slices.Contains(got, strings.ToLower(name)) {
				t.Errorf("%s is %v, without %s", list, got, name)
			}
		}
	}
}

// TestExistingDataAndAlarmTopic adopts a bucket and table of an earlier deployment.
func TestExistingDataAndAlarmTopic(t *testing.T) {
	app := awscdk.NewApp(&awscdk.AppProps{Outdir: jsii.String(t.TempDir()), BuiltinCloudFormationValidation: jsii.Bool(false)})
	stack := awscdk.NewStack(app, jsii.String("A"), nil)
	s, err := spillway.New(stack, "Spillway", &spillway.Props{
		CodeDir: codeDir(t), Existing: &spillway.Existing{BucketName: "old-bucket", TableName: "old-table"},
		AlarmTopic: awssns.Topic_FromTopicArn(stack, jsii.String("Topic"), jsii.String("arn:aws:sns:us-east-1:000000000000:ops")),
	})
	if err != nil {
		t.Fatal(err)
	}
	if *s.Table.TableName() != "old-table" || *s.Bucket.BucketName() != "old-bucket" || len(s.Functions) != 6 {
		t.Errorf("table %s, bucket %s, %d functions", *s.Table.TableName(), *s.Bucket.BucketName(), len(s.Functions))
	}
	tpl := parse(t, app, "A")
	for _, typ := range []string{"AWS::S3::Bucket", "AWS::DynamoDB::Table"} {
		if n := len(tpl.all(typ)); n != 0 {
			t.Errorf("%d of type %s, want none", n, typ)
		}
	}
	want(t, function(t, tpl, spillway.Compactor), map[string]any{"Environment.Variables.SPILLWAY_CREATED_STORES": nil})
	for _, alarm := range tpl.all("AWS::CloudWatch::Alarm") {
		topic := []any{"arn:aws:sns:us-east-1:000000000000:ops"}
		want(t, alarm, map[string]any{"AlarmActions": topic, "OKActions": topic})
	}
}

// New must reject invalid props before it adds any construct.
func TestNewRejectsInvalidProps(t *testing.T) {
	dir := codeDir(t)
	app := awscdk.NewApp(&awscdk.AppProps{Outdir: jsii.String(t.TempDir())})
	for name, tc := range map[string]struct {
		props *spillway.Props
		want  []string
	}{
		"none":         {nil, []string{"props are missing"}},
		"no code":      {&spillway.Props{}, []string{"CodeDir is missing"}},
		"not built":    {&spillway.Props{CodeDir: t.TempDir()}, []string{"leader is not built"}},
		"architecture": {&spillway.Props{CodeDir: dir, Architecture: "mips"}, []string{"Architecture", "mips"}},
		"half a day":   {&spillway.Props{CodeDir: dir, UploadExpiry: 12 * time.Hour}, []string{"whole days"}},
		"recovery":     {&spillway.Props{CodeDir: dir, RecoveryDays: 36}, []string{"RecoveryDays must be 1 to 35"}},
		"cost settings": {
			&spillway.Props{
				CodeDir: dir, Preset: "cheap", Alarms: "some", Metrics: "none", RecoveryDays: -2,
				TableCapacity: &spillway.TableCapacity{Read: 5}, FunctionURLAdmins: []string{"arn:aws:iam::123456789012:group/Ops"},
			},
			[]string{"Preset", "Alarms", "Metrics", "RecoveryDays", "TableCapacity", "FunctionURLAdmins"},
		},
		"warming": {
			&spillway.Props{CodeDir: dir, WarmWriteUnits: 3999, TableCapacity: &spillway.TableCapacity{Read: 5, Write: 5}},
			[]string{"WarmWriteUnits must be 4000 to", "WarmWriteUnits with TableCapacity"},
		},
		"half existing": {&spillway.Props{CodeDir: dir, Existing: &spillway.Existing{TableName: "t"}}, []string{"a bucket and a table"}},
		"a directory bucket": {
			&spillway.Props{CodeDir: dir, Existing: &spillway.Existing{TableName: "t", BucketName: "b--use1-az4--x-s3"}}, []string{"S3 Express One Zone"},
		},
		"destroy what is not ours": {
			&spillway.Props{CodeDir: dir, DestroyData: true, Existing: &spillway.Existing{TableName: "t", BucketName: "b"}},
			[]string{"DestroyData"},
		},
		"several": {
			&spillway.Props{
				CodeDir: dir, LogLevel: "loud", JWT: &spillway.JWT{}, RateLimit: -1, OldestMessageAge: time.Second,
				Leader:           spillway.FunctionProps{MemoryMiB: 1, Timeout: time.Hour, Concurrency: -2},
				SubscriptionAges: map[string]time.Duration{"orders": time.Hour},
			},
			[]string{"LogLevel", "JWT.Issuer", "JWT.Audience", "RateLimit", "OldestMessageAge", "SubscriptionAges", "leader: MemoryMiB", "leader: Timeout", "leader: Concurrency"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			stack := awscdk.NewStack(app, jsii.String(strings.ReplaceAll(name, " ", "-")), nil)
			_, err := spillway.New(stack, "Spillway", tc.props)
			if err == nil {
				t.Fatal("no error")
			}
			for _, part := range tc.want {
				if !strings.Contains(err.Error(), part) {
					t.Errorf("%q does not contain %q", err, part)
				}
			}
			if children := *stack.Node().Children(); len(children) > 0 {
				t.Errorf("%d constructs were added", len(children))
			}
		})
	}
}
