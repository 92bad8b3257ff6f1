package spillway_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awslambda"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/infra/spillway"
	"github.com/spillway-mq/spillway/internal/aws/event"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// input is the event of a schedule, with the ids of resources for the references to them.
func input(t *testing.T, schedule *resource) (e event.Leader) {
	t.Helper()
	text := joined(t, schedule.at("Target.Input"))
	if err := json.Unmarshal([]byte(text), &e); err != nil {
		t.Fatalf("%s: %v", text, err)
	}
	return e
}

// joined returns a string, or the parts of an Fn::Join with the ids of resources for the references to them.
func joined(t *testing.T, value any) string {
	t.Helper()
	text, _ := value.(string)
	parts, _ := at(value, "Fn::Join.1").([]any)
	for _, part := range parts {
		id, rest := target(t, part)
		text += id + rest
	}
	return text
}

// noCycle fails if resources depend on each other, which CloudFormation would reject.
func noCycle(t *testing.T, tpl *template) {
	t.Helper()
	left := make(map[string]string)
	for id, r := range tpl.Resources {
		delete(r.Properties, "PolicyName") // which is the id
		text, err := json.Marshal([]any{r.Properties, r.DependsOn})
		left[id] = string(text)
		if err != nil {
			t.Fatal(err)
		}
	}
	for before := 0; len(left) != before; {
		before = len(left)
		for id, text := range left {
			if !slices.ContainsFunc(strings.Split(text, `"`), func(word string) bool { return left[word] != "" }) {
				delete(left, id)
			}
		}
	}
	for id := range left {
		t.Errorf("%s is in or behind a cycle", id)
	}
}

func TestOnMessages(t *testing.T) {
	app := awscdk.NewApp(&awscdk.AppProps{Outdir: jsii.String(t.TempDir()), BuiltinCloudFormationValidation: jsii.Bool(false)})
	stack := awscdk.NewStack(app, jsii.String("A"), nil)
	s, err := spillway.New(stack, "Spillway", &spillway.Props{
		CodeDir: codeDir(t), WebhookAllow: []string{"10.0.0.0/8", "localhost"}, Consume: spillway.FunctionProps{Timeout: 10 * time.Minute},
	})
	if err != nil {
		t.Fatal(err)
	}
	fn := awslambda.NewFunction(stack, jsii.String("Billing"), &awslambda.FunctionProps{
		Runtime: awslambda.Runtime_PYTHON_3_15(), Handler: jsii.String("index.handle"), Code: awslambda.Code_FromInline(jsii.String("handle = print")),
		Timeout: awscdk.Duration_Minutes(jsii.Number(2)), Environment: &map[string]*string{"SPILLWAY_ENDPOINT": s.URL()},
	})
	s.GrantProduce(fn, "invoices")
	const other = "arn:aws:lambda:eu-west-1:123456789012:function:audit:live"
	s.OnMessages("orders", "billing", fn, &spillway.TriggerProps{BatchSize: 100, BatchWindow: time.Second, Concurrency: 3, MaxHops: 4, Ordered: true})
	s.OnMessages("orders", "audit", awslambda.Function_FromFunctionArn(stack, jsii.String("Audit"), jsii.String(other)), nil)
	tpl := parse(t, app, "A")
	noCycle(t, tpl)

	handler, consume := tpl.one(t, "AWS::Lambda::Function", "Billing").ID, function(t, tpl, spillway.Consume)
	want(t, consume, map[string]any{"RecursiveLoop": "Allow", "Environment.Variables.SPILLWAY_WEBHOOK_ALLOW": "10.0.0.0/8,localhost"})
	want(t, function(t, tpl, spillway.Produce), map[string]any{"Environment.Variables.SPILLWAY_DISPATCHER.Ref": consume.ID})
	want(t, function(t, tpl, spillway.SQS), map[string]any{"Environment.Variables.SPILLWAY_WEBHOOK_ALLOW": "10.0.0.0/8,localhost"})
	role, _ := target(t, consume.at("Role"))
	want(t, tpl.one(t, "AWS::IAM::Policy", "Targets"), map[string]any{
		"Roles.0.Ref": role, "PolicyDocument.Statement.0.Resource.Fn::GetAtt.0": handler, "PolicyDocument.Statement.1.Resource": other,
	})
	// The deployment may read only the function whose timeout the app does not know, and takes no more of it than a dispatcher has.
	for i, actions := range [][]string{{"lambda:InvokeFunction"}, {"lambda:GetFunctionConfiguration", "lambda:InvokeFunction"}} {
		got := texts(tpl.one(t, "AWS::IAM::Policy", "Targets").at(fmt.Sprintf("PolicyDocument.Statement.%d.Action", i)))
		if !slices.Equal(slices.Sorted(slices.Values(got)), actions) {
			t.Errorf("statement %d allows %v, want %v", i, got, actions)
		}
	}
	for _, f := range []spillway.Function{spillway.Consume, spillway.Provider} {
		want(t, function(t, tpl, f), map[string]any{"Environment.Variables.SPILLWAY_LONGEST_CALL": "9m0s"})
	}
	triggers := tpl.one(t, declarationsType, "Triggers")
	wantDeclared(t, triggers, `{"topics":{"orders":{"subscriptions":{
		"audit":{"trigger":{"function":"`+other+`"}},
		"billing":{"ordering":"key","trigger":{"batch":100,"call-timeout":"2m10s","concurrency":3,"function":"`+handler+`","max-hops":4,"window":"1s"}}}}}}`)
	want(t, triggers, map[string]any{
		"ServiceToken.Fn::GetAtt.0": function(t, tpl, spillway.Provider).ID, "SkipFunctionCheck": true, "DeleteData": nil,
		"Revision.Ref": tpl.one(t, "AWS::DynamoDB::Table", "Table").ID,
	})
	// The leader's event allows it to delete the triggers of an earlier version, so it must change after they are taken over.
	tick := tpl.one(t, "AWS::Scheduler::Schedule", "Leader")
	if e := input(t, tick); e.Triggers == nil || len(e.Triggers) > 0 || !slices.Contains(texts(tick.DependsOn), triggers.ID) {
		t.Errorf("the leader's event is %+v, and it follows %v", e, tick.DependsOn)
	}

	for subscription, c := range map[string]struct {
		props spillway.TriggerProps
		want  string
	}{
		"billing": {want: "at most one trigger"}, "a b": {want: "subscription"},
		"large": {spillway.TriggerProps{BatchSize: 1e6}, "batch_size"}, "slow": {spillway.TriggerProps{Timeout: 10 * time.Minute}, "Consume.Timeout"},
		"endless": {spillway.TriggerProps{Mode: queue.TriggerAsync}, "job_timeout"},
		"waiting": {spillway.TriggerProps{JobTimeout: time.Hour}, "only for the mode async"},
		"batched": {spillway.TriggerProps{Mode: queue.TriggerAsync, JobTimeout: time.Hour, BatchSize: 2}, "batch_size"},
	} {
		s.OnMessages("orders", subscription, fn, &c.props)
		notes := *s.Construct.Node().Metadata()
		if last := notes[len(notes)-1]; *last.Type != "aws:cdk:error" || !strings.Contains(fmt.Sprint(last.Data), c.want) {
			t.Errorf("%s: %v", subscription, last.Data)
		}
	}
}

func TestForward(t *testing.T) {
	app, _, s := grantApp(t)
	s.Forward("orders", "copy", "audit", &spillway.TriggerProps{MaxHops: 2})
	wantDeclared(t, parse(t, app, "A").one(t, declarationsType, "Triggers"),
		`{"topics":{"audit":{},"orders":{"subscriptions":{"copy":{"ordering":"key","trigger":{"forward":"audit","max-hops":2}}}}}}`)
	for destination, want := range map[string]string{"orders": "to itself", "a b": "destination", "": "target"} {
		s.Forward("orders", "other", destination, nil)
		notes := *s.Construct.Node().Metadata()
		if last := notes[len(notes)-1]; *last.Type != "aws:cdk:error" || !strings.Contains(fmt.Sprint(last.Data), want) {
			t.Errorf("%q: %v", destination, last.Data)
		}
	}
}

func TestAllowSubscriber(t *testing.T) {
	app, stack, s := grantApp(t)
	const arn = "arn:aws:lambda:eu-west-1:123456789012:function:audit"
	s.AllowSubscriber(awslambda.Function_FromFunctionArn(stack, jsii.String("Audit"), jsii.String(arn)))
	tpl := parse(t, app, "A")
	role, _ := target(t, function(t, tpl, spillway.Consume).at("Role"))
	want(t, tpl.one(t, "AWS::IAM::Policy", "Targets"), map[string]any{"Roles.0.Ref": role, "PolicyDocument.Statement.0.Resource": arn})
}

// TestManyTargets: the rights on a hundred functions with the longest names stay within IAM's sizes.
func TestManyTargets(t *testing.T) {
	app, stack, s := grantApp(t)
	const targets = 100
	for i := range targets {
		arn := fmt.Sprintf("arn:aws-us-gov:lambda:us-gov-west-1:123456789012:function:%064d:production", i)
		props := &spillway.TriggerProps{}
		if i%25 != 0 && i < 75 { // the policies are largest if one of their functions is also read
			props.Timeout = time.Minute
		}
		s.OnMessages("orders", fmt.Sprint("s", i), awslambda.Function_FromFunctionArn(stack, jsii.Sprintf("F%d", i), &arn), props)
	}
	tpl := parse(t, app, "A")
	role, _ := target(t, function(t, tpl, spillway.Consume).at("Role"))
	inline, allowed := 0, 0
	size := func(document any) int {
		text, err := json.Marshal(document)
		if err != nil {
			t.Fatal(err)
		}
		allowed += strings.Count(string(text), ":production")
		return len(text)
	}
	inline += size(tpl.Resources[role].at("Policies"))
	for _, p := range slices.Concat(tpl.all("AWS::IAM::Policy"), tpl.all("AWS::IAM::ManagedPolicy")) {
		if p.at("Roles.0.Ref") != role {
			continue
		}
		if n := size(p.at("PolicyDocument")); p.Type == "AWS::IAM::Policy" {
			inline += n
		} else if n > 6144 {
			t.Errorf("%s has %d characters", p.ID, n)
		}
	}
	if inline > 10240 || allowed != targets {
		t.Errorf("the inline policies have %d characters, and %d of %d functions may be invoked", inline, allowed, targets)
	}
	noCycle(t, tpl)
}
