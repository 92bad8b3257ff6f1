package spillway_test

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awslambda"
	"github.com/aws/jsii-runtime-go"
	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/infra/spillway"
	"github.com/spillway-mq/spillway/internal/config/resourceflag"
)

const declarationsType = "Custom::SpillwayDeclarations"

func wantDeclared(t *testing.T, r *resource, document string) {
	t.Helper()
	var got, wanted any
	text := joined(t, r.at("Declarations"))
	if err := json.Unmarshal([]byte(document), &wanted); err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal([]byte(text), &got); err != nil || !reflect.DeepEqual(got, wanted) {
		t.Errorf("%s declares %s\nwant %s", r.ID, text, document)
	}
}

func newHandler(stack awscdk.Stack, id string, endpoint *string) awslambda.Function {
	return awslambda.NewFunction(stack, &id, &awslambda.FunctionProps{
		Runtime: awslambda.Runtime_PYTHON_3_15(), Handler: jsii.String("index.handle"), Code: awslambda.Code_FromInline(jsii.String("handle = print")),
		Environment: &map[string]*string{"SPILLWAY_ENDPOINT": endpoint},
	})
}

func TestTypedDeclarations(t *testing.T) {
	app, stack, queue := serviceApp(t)
	fn := newHandler(stack, "Bill", queue.URL())
	d := queue.Declare(stack, "Topics", &spillway.DeclarationsProps{DeleteData: true})
	d.Topic("failed", &spillway.TopicProps{RetentionAge: spillway.Unlimited, MaxBacklogBytes: spillway.Unlimited, RetentionBytes: 5e9})
	d.ExistingTopic("orders").Subscription("billing", &spillway.SubscriptionProps{
		MaxDeliveries: 3, DeadLetterTopic: "failed", Backoff: []time.Duration{time.Second, time.Hour}, Filter: []string{"kind=new"}, BackoffJitter: 0.5,
	}).Trigger(fn, nil)
	reports := d.Topic("reports", &spillway.TopicProps{RetentionAge: 48 * time.Hour, Attributes: map[string]string{"team": "<a & b>"}})
	reports.Schedule("nightly", &spillway.ScheduleProps{Cron: "0 3 * * *", Body: `{"a": "${b}"}`})
	reports.Subscription("copy", nil).Forward("failed", nil)
	d.Link("current", "reports")
	d.Queue("dead", nil)
	d.Queue("jobs", &spillway.QueueProps{VisibilityTimeout: 2 * time.Minute, RedrivePolicy: &spillway.RedrivePolicy{Queue: "dead", MaxReceiveCount: 5}}).Trigger(fn, nil)
	events := d.SNSTopic("events", &spillway.SNSTopicProps{DisplayName: "Events"})
	events.Subscribe("jobs", &spillway.SNSSubscriptionProps{RawMessageDelivery: true, FilterPolicy: map[string]any{"size": []int{100}}})
	d.ExistingSNSTopic("news").SubscribeFunction(fn, nil)

	tpl := parse(t, app, "B")
	noCycle(t, tpl)
	r, targets := tpl.Resources["Topics"], tpl.Resources["TopicsTargets"]
	bill, permission := tpl.one(t, "AWS::Lambda::Function", "Bill").ID, tpl.one(t, "AWS::Lambda::Permission", "")
	wantDeclared(t, targets, strings.ReplaceAll(`{
		"topics": {
			"orders": {"existing": true, "subscriptions": {"billing": {"trigger": {"function": "BILL", "call-timeout": "30s"}}}},
			"jobs": {"existing": true, "subscriptions": {"sqs": {"trigger": {"function": "BILL", "call-timeout": "30s"}}}}},
		"sns-topics": {"news": {"existing": true, "subscriptions": {"BILL": {}}}}}`, "BILL", bill))
	wantDeclared(t, r, `{
		"topics": {
			"failed": {"retention-age": "0", "max-backlog-bytes": 0, "retention-bytes": 5000000000},
			"orders": {"existing": true, "subscriptions": {"billing": {"max-deliveries": 3, "dead-letter-topic": "failed", "backoff": ["1s", "1h0m0s"],
				"backoff-jitter": 0.5, "filter": ["kind=new"]}}},
			"reports": {"retention-age": "48h0m0s", "attribute": {"team": "<a & b>"},
				"schedules": {"nightly": {"cron": "0 3 * * *", "body": "{\"a\": \"${b}\"}"}},
				"subscriptions": {"copy": {"ordering": "key", "trigger": {"forward": "failed"}}}},
			"jobs": {"subscriptions": {"sqs": {}}}},
		"links": {"current": {"target": "reports"}},
		"queues": {"dead": {}, "jobs": {"VisibilityTimeout": "120", "RedrivePolicy": {"deadLetterTargetArn": "dead", "maxReceiveCount": 5}}},
		"sns-topics": {
			"events": {"DisplayName": "Events", "subscriptions": {"jobs": {"RawMessageDelivery": true, "FilterPolicy": {"size": [100]}}}},
			"news": {"existing": true, "subscriptions": {}}}}`)
	for _, each := range []*resource{r, targets} {
		want(t, each, map[string]any{"ServiceToken.Fn::ImportValue": "Queue-ProviderArn", "DeleteData": true, "SkipFunctionCheck": nil, "ServiceTimeout": "960"})
	}
	want(t, permission, map[string]any{"Principal.Fn::ImportValue": "Queue-DispatcherRoleArn", "FunctionName.Fn::GetAtt.0": bill})
	if got := texts(targets.DependsOn); !slices.Equal(got, []string{permission.ID, "Topics"}) {
		t.Errorf("the targets follow %v, not the permission and the topics", got)
	}
}

func TestInvalidDeclarationFailsTheSynthesis(t *testing.T) {
	_, stack, queue := serviceApp(t)
	fn := newHandler(stack, "Bill", queue.URL())
	for want, declare := range map[string]func(*spillway.Declarations){
		"Declarations.topics.a: retention-age": func(d *spillway.Declarations) { d.Topic("a", &spillway.TopicProps{RetentionAge: time.Second}) },
		"needs either cron or interval":        func(d *spillway.Declarations) { d.Topic("a", nil).Schedule("s", nil) },
		"VisibilityTimeout": func(d *spillway.Declarations) {
			d.Queue("q", &spillway.QueueProps{VisibilityTimeout: time.Millisecond})
		},
		"rate-limit": func(d *spillway.Declarations) {
			d.Topic("a", nil).Subscription("s", &spillway.SubscriptionProps{RateLimit: "fast"}).Trigger(fn, nil)
		},
	} {
		d := queue.Declare(stack, want, nil)
		declare(d)
		if got := *d.Resource.Node().Validate(); len(got) != 1 || !strings.Contains(*got[0], want) {
			t.Errorf("%s: got %d errors: %v", want, len(got), jsonText(got))
		}
	}
}

func jsonText(value any) string {
	text, _ := json.Marshal(value)
	return string(text)
}

func TestSchedulePropsHaveEveryFlag(t *testing.T) {
	var keys, flags []string
	for field := range reflect.TypeFor[spillway.ScheduleProps]().Fields() {
		keys = append(keys, field.Tag.Get("key"))
	}
	fs := pflag.NewFlagSet("", pflag.ContinueOnError)
	new(resourceflag.Schedule).Register(fs)
	fs.String("cron", "", "")
	fs.VisitAll(func(f *pflag.Flag) { flags = append(flags, f.Name) })
	slices.Sort(keys)
	if !slices.Equal(keys, flags) {
		t.Errorf("ScheduleProps has %v, want %v", keys, flags)
	}
}

// Spillway's stack has nothing of a service that comes after it, and a stack that comes before it refers to nothing of Spillway's.
func TestFunctionsOfOtherStacks(t *testing.T) {
	app := awscdk.NewApp(&awscdk.AppProps{Outdir: jsii.String(t.TempDir()), BuiltinCloudFormationValidation: jsii.Bool(false)})
	base := newHandler(awscdk.NewStack(app, jsii.String("Base"), nil), "Audit", jsii.String("none"))
	s, err := spillway.New(awscdk.NewStack(app, jsii.String("A"), nil), "Spillway", &spillway.Props{CodeDir: codeDir(t)})
	if err != nil {
		t.Fatal(err)
	}
	service := awscdk.NewStack(app, jsii.String("Billing"), nil)
	bill := newHandler(service, "Bill", s.URL())
	s.OnMessages("orders", "audit", base, nil)
	s.OnMessages("orders", "billing", bill, nil)
	s.AllowSubscriber(bill)
	s.GrantProduce(bill, "invoices")
	s.Declare(service, "Topics", nil).Topic("orders", &spillway.TopicProps{Delays: "allowed"})

	own, billing := parse(t, app, "A"), parse(t, app, "Billing")
	if text := jsonText(own); strings.Contains(strings.ToLower(text), "bill\"") || strings.Contains(text, "Billing:") || !strings.Contains(text, "Base:") {
		t.Error("Spillway's stack must import from Base, and not from Billing")
	}
	if text := jsonText(parse(t, app, "Base")); strings.Contains(text, "ImportValue") {
		t.Errorf("Base imports: %s", text)
	}
	triggers := billing.one(t, declarationsType, "Triggers")
	for _, first := range []string{"Topics", billing.one(t, "AWS::Lambda::Permission", "").ID} {
		if !dependsOn(billing, triggers.ID, first) {
			t.Errorf("the triggers follow %v, not %s", triggers.DependsOn, first)
		}
	}
}

func TestNobodyMayInvokeTheProvider(t *testing.T) {
	app, stack, s := grantApp(t)
	s.OnMessages("orders", "billing", newHandler(stack, "Bill", s.URL()), nil)
	tpl := parse(t, app, "A")
	provider := function(t, tpl, spillway.Provider).ID
	for id, r := range tpl.Resources {
		if strings.HasPrefix(r.Type, "Custom::Spillway") || r.Type == "AWS::Lambda::EventInvokeConfig" {
			continue
		}
		if text := jsonText(r.Properties); strings.Contains(text, fmt.Sprintf("%q", provider)) {
			t.Errorf("%s refers to the provider", id)
		}
	}
}
