package spillway

import (
	"cmp"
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
	// Lambda's bounds for batches. The default size is also the maximum for a FIFO queue, and for a mapping without a window.
	defaultSourceBatch, maxSourceBatch = 10, 10_000
	maxSourceWindow                    = 5 * time.Minute
)

// SQSSourceProps are the settings of one SQS source. Zero fields take their defaults.
type SQSSourceProps struct {
	// Concurrency is the maximum number of concurrent invocations for this queue, from 2 to 1,000. It needs no reserved
	// concurrency. The default is Props.Produce.Concurrency, or else no limit.
	Concurrency int
	// BatchSize is the maximum number of messages per invocation, by default 10. A standard queue allows up to 10,000,
	// and needs a BatchWindow for more than 10. A FIFO queue allows up to 10.
	BatchSize int
	// BatchWindow is how long a partial batch waits for more, in whole seconds up to 5 minutes. The queue's visibility
	// timeout must exceed it by at least 25 seconds. A FIFO queue allows no window.
	BatchWindow time.Duration
}

func (p SQSSourceProps) validate(fifo bool) error {
	switch {
	case p.Concurrency != 0 && (p.Concurrency < minSourceConcurrency || p.Concurrency > maxSourceConcurrency):
		return fmt.Errorf("the concurrency must be %d to %d, not %d", minSourceConcurrency, maxSourceConcurrency, p.Concurrency)
	case p.BatchSize < 0 || p.BatchSize > maxSourceBatch:
		return fmt.Errorf("the batch size must be 1 to %d, not %d", maxSourceBatch, p.BatchSize)
	case p.BatchWindow < 0 || p.BatchWindow > maxSourceWindow || p.BatchWindow%time.Second != 0:
		return fmt.Errorf("the window must be whole seconds up to %v, not %v", maxSourceWindow, p.BatchWindow)
	case fifo && (p.BatchSize > defaultSourceBatch || p.BatchWindow > 0):
		return fmt.Errorf("a FIFO queue allows a batch size of at most %d, and no window", defaultSourceBatch)
	case p.BatchSize > defaultSourceBatch && p.BatchWindow == 0:
		return fmt.Errorf("a batch size above %d needs a window of at least 1s", defaultSourceBatch)
	}
	return nil
}

// AddSQSSource moves the messages of an SQS queue into a topic, keeping their attributes and the order of each group. A
// message leaves the queue only after it is stored, and its SQS message ID is its dedup ID. The topic is not created:
// until it exists, messages fail and raise an alarm. Its default delay does not apply; set a delay on the queue instead.
//
// The queue must be in the stack's region and have a visibility timeout of at least 25 seconds. Import a queue that
// has a customer managed key together with the key's ARN. Props.Produce sets the memory of the function that stores the
// messages, and limits its concurrency for each queue. Invalid arguments fail the synthesis.
func (s *Spillway) AddSQSSource(topic string, source awssqs.IQueue) {
	s.AddSQSSourceWithProps(topic, source, nil)
}

// AddSQSSourceWithProps is AddSQSSource with the queue's own concurrency, batch size and window. props may be nil.
func (s *Spillway) AddSQSSourceWithProps(topic string, source awssqs.IQueue, props *SQSSourceProps) {
	p := *cmp.Or(props, new(SQSSourceProps))
	if err := cmp.Or(p.validate(*source.Fifo()), s.validateSource(topic, source, p.BatchWindow)); err != nil {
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
	if limit := cmp.Or(p.Concurrency, s.props.Produce.Concurrency); limit > 0 {
		// Reserved concurrency would throttle invocations instead, which uses up the messages' receive counts.
		mapping.MaxConcurrency = jsii.Number(min(max(limit, minSourceConcurrency), maxSourceConcurrency))
	}
	if p.BatchSize > 0 {
		mapping.BatchSize = jsii.Number(p.BatchSize)
	}
	if p.BatchWindow > 0 {
		mapping.MaxBatchingWindow = awscdk.Duration_Seconds(jsii.Number(p.BatchWindow.Seconds()))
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

func (s *Spillway) validateSource(topic string, source awssqs.IQueue, window time.Duration) error {
	if slices.Contains(s.sourceARNs, *source.QueueArn()) {
		return errors.New("the queue is already a source, and each topic would get only some of its messages; use a forward to copy them")
	}
	// A message is already invisible while its batch waits to fill.
	need := (sourceTimeout + window).Seconds()
	switch seconds, known := visibilityTimeoutOf(source); {
	case known && seconds < need:
		return fmt.Errorf("the queue's visibility timeout must be at least %vs, not %vs: it must cover the window, and %v for the function",
			need, seconds, sourceTimeout)
	case !known && window > 0: // Lambda validates an imported queue during the deployment, but ignores the window
		awscdk.Annotations_Of(s.Construct).AddInfo(jsii.Sprintf(
			"SQS source of %s: check that the queue's visibility timeout is at least %vs, or SQS may deliver messages twice", topic, need))
	}
	return queue.ValidateTopicName("topic", topic)
}

// visibilityTimeoutOf returns a queue's visibility timeout. It is unknown if the queue is imported or the value is a token.
func visibilityTimeoutOf(source awssqs.IQueue) (seconds float64, known bool) {
	const sqsDefault = 30
	resource, ok := source.Node().DefaultChild().(awssqs.CfnQueue)
	if !ok {
		return 0, false
	}
	value := resource.VisibilityTimeout()
	if value == nil {
		return sqsDefault, true
	}
	return *value, !*awscdk.Token_IsUnresolved(value)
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
