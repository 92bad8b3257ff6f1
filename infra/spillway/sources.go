package spillway

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awscloudwatch"
	"github.com/aws/aws-cdk-go/awscdk/v2/awslambda"
	"github.com/aws/aws-cdk-go/awscdk/v2/awssqs"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// sourceTimeout is below SQS's default visibility timeout of 30 seconds. Lambda rejects an event source mapping whose
	// function can run for longer than the queue hides a message.
	sourceTimeout = 25 * time.Second
	// Lambda's bounds for the maximum concurrency of an event source mapping.
	minSourceConcurrency, maxSourceConcurrency = 2, 1000
)

// AddSQSSource moves the messages of an SQS queue into a topic, keeping their attributes and the order of each group. A
// message leaves the queue only after it is stored, and its SQS message ID is its dedup ID. The topic is not created:
// until it exists, messages fail and raise an alarm. Its default delay does not apply; set a delay on the queue instead.
//
// The queue must be in the stack's region and have a visibility timeout of at least 25 seconds. Import a queue that
// has a customer managed key together with the key's ARN. Props.Produce sets the memory of the function that stores the
// messages, and limits its concurrency for each queue. Invalid arguments fail the synthesis.
func (s *Spillway) AddSQSSource(topic string, source awssqs.IQueue) {
	if err := s.validateSource(topic, source); err != nil {
		awscdk.Annotations_Of(s.Construct).AddError(jsii.Sprintf("SQS source of %s: %v", topic, err))
		return
	}
	s.sourceARNs = append(s.sourceARNs, *source.QueueArn())
	fn := s.sourceFunction(topic)
	fn.AddToRolePolicy(allow([]string{"sqs:ReceiveMessage", "sqs:DeleteMessage", "sqs:GetQueueAttributes"}, source.QueueArn()))
	if key := source.EncryptionMasterKey(); key != nil {
		key.GrantDecrypt(fn)
	}
	mapping := &awslambda.EventSourceMappingOptions{EventSourceArn: source.QueueArn(), ReportBatchItemFailures: jsii.Bool(true)}
	if limit := s.props.Produce.Concurrency; limit > 0 {
		// Reserved concurrency would throttle invocations instead, which uses up the messages' receive counts.
		mapping.MaxConcurrency = jsii.Number(min(max(limit, minSourceConcurrency), maxSourceConcurrency))
	}
	fn.AddEventSourceMapping(source.Node().Addr(), mapping)
	s.monitorSource(topic, source)
}

// monitorSource adds a queue's alarm and its row on the dashboard. The alarm watches the queue itself, because a function
// that is not invoked reports nothing. `spillway doctor` finds the mappings and alarms of sources by their IDs.
func (s *Spillway) monitorSource(topic string, source awssqs.IQueue) {
	prefix := "Source-" + topic + "-"
	stalled := prefix + *source.Node().Addr() + "-Stalled"
	age := metric("AWS/SQS", "ApproximateAgeOfOldestMessage", "Maximum", time.Minute, map[string]*string{"QueueName": source.QueueName()})
	s.addAlarm(&alarm{
		id: stalled, metric: age, threshold: s.props.OldestMessageAge.Seconds(), periods: 5,
		description: "A message has waited too long in an SQS source of " + topic +
			": the event source mapping is disabled or cannot read the queue, or its function is throttled or failing.",
	})
	if s.Dashboard == nil {
		return
	}
	var calls []awscloudwatch.IMetric
	for _, name := range []string{"Invocations", "Errors", "Throttles"} {
		calls = append(calls, metric("AWS/Lambda", name, "Sum", time.Minute, map[string]*string{"FunctionName": s.sourceFunctions[topic].FunctionName()}))
	}
	title := "SQS source of " + topic
	s.Dashboard.AddWidgets(
		s.alarmStatus(title, 8, 6, stalled, prefix+"Crashes", "SourceFailures"),
		graph(title+": oldest message (s)", age), graph(title+": function calls", calls...),
	)
}

func (s *Spillway) validateSource(topic string, source awssqs.IQueue) error {
	if slices.Contains(s.sourceARNs, *source.QueueArn()) {
		return errors.New("the queue is already a source, and each topic would get only some of its messages; use a forward to copy them")
	}
	// The settings of an imported queue are unknown here. Lambda validates them during the deployment.
	if resource, ok := source.Node().DefaultChild().(awssqs.CfnQueue); ok {
		seconds := resource.VisibilityTimeout()
		if seconds != nil && !*awscdk.Token_IsUnresolved(seconds) && *seconds < sourceTimeout.Seconds() {
			return fmt.Errorf("the queue's visibility timeout must be at least %v, not %vs", sourceTimeout, *seconds)
		}
	}
	return queue.ValidateTopicName("topic", topic)
}

// sourceFunction returns the function that stores SQS events in a topic, and creates it on first use. Each topic has
// its own, so that the permission to invoke one gives no access to other topics.
func (s *Spillway) sourceFunction(topic string) awslambda.Function {
	if fn, ok := s.sourceFunctions[topic]; ok {
		return fn
	}
	id, name := "Source-"+topic+"-", "for the SQS sources of "+topic
	env := s.environment(Produce)
	(*env)["SPILLWAY_SOURCE_TOPIC"] = &topic
	// Lambda does not count a partial batch response as an error, so the function reports failures itself.
	(*env)["SPILLWAY_PROBLEM_METRIC"] = jsii.String("true")
	fn := s.newFunction(Produce, functionSpec{
		id: id + "Function", name: name, description: "Spillway: stores messages from SQS queues in one topic",
		settings:    FunctionProps{MemoryMiB: s.props.function(Produce).MemoryMiB, Timeout: sourceTimeout},
		rights:      sourceRights(),
		environment: env,
	})
	fn.AddToRolePolicy(allow([]string{"lambda:InvokeFunction"}, s.Functions[Consume].FunctionArn()))
	s.sourceFunctions[topic] = fn

	s.addAlarm(&alarm{
		id: id + "Crashes", threshold: 1, periods: 1,
		metric:      metric("AWS/Lambda", "Errors", "Sum", 5*time.Minute, map[string]*string{"FunctionName": fn.FunctionName()}),
		description: "The function " + name + " crashed or timed out more than once. See its log.",
	})
	// The essential alarms already watch the metric Problems. With all alarms, only the source functions write it.
	if s.props.Alarms == AlarmsAll && len(s.sourceFunctions) == 1 {
		s.addAlarm(&alarm{
			id: "SourceFailures", metric: s.problemsMetric(), threshold: 0, periods: 1,
			description: "Messages from an SQS source could not be stored and stay in their queue. See the source functions' logs.",
		})
	}
	return fn
}
