package spillway_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awssqs"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/infra/spillway"
)

func TestAddSQSSource(t *testing.T) {
	app := awscdk.NewApp(&awscdk.AppProps{Outdir: jsii.String(t.TempDir()), BuiltinCloudFormationValidation: jsii.Bool(false)})
	stack := awscdk.NewStack(app, jsii.String("A"), nil)
	s, err := spillway.New(stack, "Spillway", &spillway.Props{CodeDir: codeDir(t), Dashboard: new(true), Produce: spillway.FunctionProps{Concurrency: 1}})
	if err != nil {
		t.Fatal(err)
	}
	imported := func(name string) awssqs.IQueue {
		return awssqs.Queue_FromQueueArn(stack, &name, jsii.String("arn:aws:sqs:us-east-1:111122223333:"+name))
	}
	incoming := awssqs.NewQueue(stack, jsii.String("Incoming"), &awssqs.QueueProps{Encryption: awssqs.QueueEncryption_KMS})
	s.AddSQSSource("orders", incoming)
	one := imported("one")
	s.AddSQSSourceWithProps("audit", one, &spillway.SQSSourceProps{Concurrency: 7, BatchSize: 10_000, BatchWindow: 5 * time.Minute})
	s.AddSQSSource("audit", imported("two.fifo"))
	tpl := parse(t, app, "A")

	fn := tpl.one(t, "AWS::Lambda::Function", "Sourceorders")
	want(t, fn, map[string]any{
		"Code": function(t, tpl, spillway.Produce).at("Code"), "Timeout": 25, "ReservedConcurrentExecutions": nil,
		"Environment.Variables.SPILLWAY_SOURCE_TOPIC": "orders", "Environment.Variables.SPILLWAY_PROBLEM_METRIC": "true",
		"Environment.Variables.SPILLWAY_DISPATCHER.Ref": function(t, tpl, spillway.Consume).ID,
	})
	queueID := tpl.one(t, "AWS::SQS::Queue", "").ID
	want(t, tpl.one(t, "AWS::Lambda::EventSourceMapping", "SourceordersFunction"+*incoming.Node().Addr()), map[string]any{
		"FunctionName.Ref": fn.ID, "EventSourceArn.Fn::GetAtt.0": queueID,
		"FunctionResponseTypes.0": "ReportBatchItemFailures", "ScalingConfig.MaximumConcurrency": 2,
		"BatchSize": nil, "MaximumBatchingWindowInSeconds": nil,
	})
	want(t, tpl.one(t, "AWS::Lambda::EventSourceMapping", "SourceauditFunction"+*one.Node().Addr()), map[string]any{
		"ScalingConfig.MaximumConcurrency": 7, "BatchSize": 10_000, "MaximumBatchingWindowInSeconds": 300,
	})
	tpl.one(t, "AWS::Lambda::Function", "Sourceaudit")
	if n := len(tpl.all("AWS::Lambda::EventSourceMapping")); n != 3 {
		t.Errorf("got %d event source mappings, want 3", n)
	}
	alarm := func(id string) *resource { return tpl.one(t, "AWS::CloudWatch::Alarm", id) }
	failures, crashes, stalled := alarm("SourceFailures"), alarm("SourceordersCrashes"), alarm("Sourceorders"+*incoming.Node().Addr()+"Stalled")
	want(t, failures, map[string]any{"MetricName": "Problems", "Threshold": 0})
	want(t, crashes, map[string]any{"MetricName": "Errors", "Dimensions.0.Value.Ref": fn.ID})
	want(t, stalled, map[string]any{"MetricName": "ApproximateAgeOfOldestMessage", "Dimensions.0.Value.Fn::GetAtt.0": queueID})
	dashboard := fmt.Sprint(tpl.one(t, "AWS::CloudWatch::Dashboard", "").at("DashboardBody"))
	for _, id := range []string{failures.ID, crashes.ID, stalled.ID, fn.ID, queueID} {
		if !strings.Contains(dashboard, id) {
			t.Errorf("the dashboard omits %s", id)
		}
	}

	role, _ := target(t, fn.at("Role"))
	rights := map[string]string{}
	for _, statement := range statements(t, tpl, role) {
		for _, resource := range statement.resources {
			id, rest := target(t, resource)
			rights[id+rest] += strings.Join(slices.Sorted(slices.Values(statement.actions)), " ")
		}
	}
	tableID := tpl.one(t, "AWS::DynamoDB::Table", "").ID
	for resource, actions := range map[string]string{
		tableID:                               "dynamodb:BatchGetItem dynamodb:GetItem dynamodb:PutItem dynamodb:Query dynamodb:UpdateItem",
		queueID:                               "sqs:DeleteMessage sqs:GetQueueAttributes sqs:ReceiveMessage",
		tpl.one(t, "AWS::KMS::Key", "").ID:    "kms:Decrypt",
		function(t, tpl, spillway.Consume).ID: "lambda:InvokeFunction",
		tpl.one(t, "AWS::S3::Bucket", "").ID + "/uploads/*": "",
		"arn:aws:sqs:us-east-1:111122223333:one":            "",
	} {
		if rights[resource] != actions {
			t.Errorf("rights on %s: got %q, want %q", resource, rights[resource], actions)
		}
	}
	noCycle(t, tpl)

	s.AddSQSSource("other", incoming)
	s.AddSQSSource("no spaces", imported("three"))
	s.AddSQSSource("orders", awssqs.NewQueue(stack, jsii.String("Short"), &awssqs.QueueProps{
		VisibilityTimeout: awscdk.Duration_Seconds(jsii.Number(24)),
	}))
	s.AddSQSSourceWithProps("orders", awssqs.NewQueue(stack, jsii.String("Default"), nil), &spillway.SQSSourceProps{BatchWindow: 6 * time.Second})
	standard, fifo := imported("four"), imported("five.fifo")
	s.AddSQSSourceWithProps("large", fifo, &spillway.SQSSourceProps{BatchSize: 11})
	s.AddSQSSourceWithProps("waiting", fifo, &spillway.SQSSourceProps{BatchWindow: time.Second})
	texts := []string{
		"already a source", "SQS source of no spaces", "at least 25s, not 24s", "at least 31s, not 30s",
		"large: a FIFO queue", "waiting: a FIFO queue", "audit: check that the queue's visibility timeout is at least 325s",
	}
	for text, props := range map[string]spillway.SQSSourceProps{
		"2 to 1000, not 1\n":    {Concurrency: 1},
		"2 to 1000, not 1001":   {Concurrency: 1001},
		"1 to 10000, not 10001": {BatchSize: 10_001, BatchWindow: time.Second},
		"needs a window":        {BatchSize: 11},
		"5m0s, not 1.5s":        {BatchWindow: 1500 * time.Millisecond},
		"5m0s, not 5m1s":        {BatchWindow: 301 * time.Second},
	} {
		s.AddSQSSourceWithProps("orders", standard, &props)
		texts = append(texts, text)
	}
	var annotations string
	for _, entry := range *s.Construct.Node().Metadata() {
		annotations += fmt.Sprintln(entry.Data)
	}
	for _, text := range texts {
		if !strings.Contains(annotations, text) {
			t.Errorf("no error contains %q:\n%s", text, annotations)
		}
	}
}
