package spillway_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awslambda"
	"github.com/aws/constructs-go/constructs/v10"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/infra/spillway"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const endpointPath = "Environment.Variables.SPILLWAY_ENDPOINT"

func asyncProps() *spillway.TriggerProps {
	return &spillway.TriggerProps{Mode: queue.TriggerAsync, JobTimeout: time.Hour, Concurrency: 5000}
}

func newSlowHandler(stack awscdk.Stack, id string) awslambda.Function {
	return awslambda.NewFunction(stack, &id, &awslambda.FunctionProps{
		Runtime: awslambda.Runtime_PYTHON_3_15(), Handler: jsii.String("index.handle"), Code: awslambda.Code_FromInline(jsii.String("handle = print")),
		Timeout: awscdk.Duration_Minutes(jsii.Number(15)),
	})
}

// wantRoutes compares the routes in the policies whose IDs start with prefix with those that settle on a subscription, or with none for "".
func wantRoutes(t *testing.T, tpl *template, prefix, subscription string) {
	t.Helper()
	var got, wanted []string
	for _, policy := range tpl.all("AWS::IAM::Policy") {
		if strings.HasPrefix(policy.ID, prefix) {
			got = append(got, regexp.MustCompile(`[A-Z*]+/v1/[^"]*`).FindAllString(jsonText(policy.Properties), -1)...)
		}
	}
	if subscription != "" {
		for _, route := range []string{"ack", "extend", "release"} {
			wanted = append(wanted, "POST/v1/topics/videos/subscriptions/"+subscription+"/"+route)
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, wanted) {
		t.Errorf("%s may call %v, want %v", prefix, got, wanted)
	}
}

func wantNote(t *testing.T, scope constructs.Construct, kind, text string) {
	t.Helper()
	if !slices.ContainsFunc(*scope.Node().Metadata(), func(note *constructs.MetadataEntry) bool {
		return *note.Type == "aws:cdk:"+kind && strings.Contains(fmt.Sprint(note.Data), text)
	}) {
		t.Errorf("no %s contains %q", kind, text)
	}
}

func TestAsyncFunctionMaySettle(t *testing.T) {
	for name, functionURLs := range map[string]bool{"at the gateway": false, "at the function URL": true} {
		t.Run(name, func(t *testing.T) {
			app := awscdk.NewApp(&awscdk.AppProps{Outdir: jsii.String(t.TempDir()), BuiltinCloudFormationValidation: jsii.Bool(false)})
			stack := awscdk.NewStack(app, jsii.String("A"), nil)
			s, err := spillway.New(stack, "Spillway", &spillway.Props{CodeDir: codeDir(t), FunctionURLs: &functionURLs})
			if err != nil {
				t.Fatal(err)
			}
			encode := newSlowHandler(stack, "Encode")
			s.OnMessages("videos", "encode", encode.AddAlias(jsii.String("live"), nil), asyncProps())
			s.OnMessages("videos", "index", newHandler(stack, "Index", jsii.String("https://own.example")), &spillway.TriggerProps{GrantSettle: true})
			s.OnMessages("videos", "plain", newSlowHandler(stack, "Plain"), nil)
			s.GrantSettle(newRole(stack, "Task"), "videos", "encode")
			tpl := parse(t, app, "A")
			noCycle(t, tpl)

			for prefix, subscription := range map[string]string{"Encode": "encode", "Task": "encode", "Index": "index", "Plain": ""} {
				wantRoutes(t, tpl, prefix, subscription)
			}
			endpoint := jsonText(tpl.one(t, "AWS::Lambda::Function", "Encode").at(endpointPath))
			if want := map[bool]string{false: ".execute-api.", true: "FunctionUrl"}[functionURLs]; !strings.Contains(endpoint, want) {
				t.Errorf("the endpoint is %s, want one with %s", endpoint, want)
			}
			want(t, tpl.one(t, "AWS::Lambda::Function", "Index"), map[string]any{endpointPath: "https://own.example"})
			want(t, tpl.one(t, "AWS::Lambda::Function", "Plain"), map[string]any{"Environment": nil})
			declared := joined(t, tpl.one(t, declarationsType, "Triggers").at("Declarations"))
			if !regexp.MustCompile(`"encode":{"trigger":{"concurrency":5000,"function":"\w+","job-timeout":"1h0m0s","mode":"async"}}`).MatchString(declared) {
				t.Errorf("the declarations are %s", declared)
			}
			wantNote(t, s.Construct, "warning", "videos/plain: the function may run for 15m0s")
		})
	}
}

func TestAsyncFunctionsOfOtherStacks(t *testing.T) {
	app := awscdk.NewApp(&awscdk.AppProps{Outdir: jsii.String(t.TempDir()), BuiltinCloudFormationValidation: jsii.Bool(false)})
	early := newSlowHandler(awscdk.NewStack(app, jsii.String("Base"), nil), "Early")
	stack := awscdk.NewStack(app, jsii.String("A"), nil)
	s, err := spillway.New(stack, "Spillway", &spillway.Props{CodeDir: codeDir(t)})
	if err != nil {
		t.Fatal(err)
	}
	s.OnMessages("videos", "encode", newSlowHandler(awscdk.NewStack(app, jsii.String("Later"), nil), "Encode"), asyncProps())
	later := parse(t, app, "Later")
	noCycle(t, later)
	wantRoutes(t, later, "Encode", "encode")
	if endpoint := jsonText(later.one(t, "AWS::Lambda::Function", "Encode").at(endpointPath)); !strings.Contains(endpoint, "ImportValue") {
		t.Errorf("the endpoint is %s", endpoint)
	}

	s.OnMessages("videos", "early", early, asyncProps())
	wantNote(t, s.Construct, "error", "videos/early: the function needs Spillway's URL")
	s.OnMessages("videos", "imported", awslambda.Function_FromFunctionName(stack, jsii.String("Imported"), jsii.String("f")), asyncProps())
	wantNote(t, s.Construct, "warning", "videos/imported: the function is imported")
	s.OnMessages("videos", "hasty", newSlowHandler(stack, "Hasty"), &spillway.TriggerProps{Mode: queue.TriggerAsync, JobTimeout: time.Minute})
	wantNote(t, s.Construct, "warning", "raise the job timeout")
	s.GrantSettle(newRole(stack, "Task"), "videos", "*")
	wantNote(t, s.Construct, "error", "GrantSettle: ")
}

func TestTriggerIsComparedWithTheReservedConcurrency(t *testing.T) {
	app := awscdk.NewApp(&awscdk.AppProps{Outdir: jsii.String(t.TempDir()), BuiltinCloudFormationValidation: jsii.Bool(false)})
	stack := awscdk.NewStack(app, jsii.String("A"), nil)
	s, err := spillway.New(stack, "Spillway", &spillway.Props{CodeDir: codeDir(t)})
	if err != nil {
		t.Fatal(err)
	}
	parameter := awscdk.NewCfnParameter(stack, jsii.String("Reserved"), &awscdk.CfnParameterProps{Type: jsii.String("Number")})
	for name, reserved := range map[string]*float64{"none": nil, "enough": jsii.Number(10), "unknown": parameter.ValueAsNumber(), "low": jsii.Number(2)} {
		fn := newSlowHandler(stack, name)
		if resource, ok := fn.Node().DefaultChild().(awslambda.CfnFunction); ok && reserved != nil {
			resource.SetReservedConcurrentExecutions(reserved)
		}
		s.OnMessages("videos", name, fn.AddAlias(jsii.String("live"), nil), &spillway.TriggerProps{Mode: queue.TriggerAsync, JobTimeout: time.Hour})
	}
	var warnings []string
	for _, note := range *s.Construct.Node().Metadata() {
		if text := fmt.Sprint(note.Data); strings.Contains(text, "reserved concurrency") {
			warnings = append(warnings, text)
		}
	}
	if len(warnings) != 1 || !strings.Contains(warnings[0], "videos/low: the trigger's concurrency is 10, but the function's reserved concurrency is only 2") {
		t.Errorf("got the warnings %q", warnings)
	}
}

func TestTriggersOfAnImportedDeployment(t *testing.T) {
	app, stack, deployment := serviceApp(t)
	videos := deployment.Declare(stack, "Topics", nil).Topic("videos", nil)
	videos.Subscription("encode", nil).Trigger(newSlowHandler(stack, "Encode"), asyncProps())
	videos.Subscription("audit", nil).Trigger(awslambda.Function_FromFunctionName(stack, jsii.String("Audit"), jsii.String("audit")), nil)
	tpl := parse(t, app, "B")
	noCycle(t, tpl)
	wantRoutes(t, tpl, "Encode", "encode")
	want(t, tpl.one(t, "AWS::Lambda::Function", "Encode"), map[string]any{endpointPath + ".Fn::ImportValue": "Queue-ApiUrl"})
	read := tpl.one(t, "AWS::Lambda::Permission", "SpillwayRead")
	if !strings.Contains(jsonText(read.at("FunctionName")), ":function:audit") || read.at("Action") != "lambda:GetFunctionConfiguration" {
		t.Errorf("the permission is %v", read.Properties)
	}
	if dependencies := texts(tpl.one(t, declarationsType, "TopicsTargets").DependsOn); !slices.Contains(dependencies, read.ID) {
		t.Errorf("the declarations follow %v, not %s", dependencies, read.ID)
	}
}
