package spillway

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awslambda"
	"github.com/aws/constructs-go/constructs/v10"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TriggerProps are the settings of a trigger. Zero fields take the defaults that "spillway help trigger add" lists.
type TriggerProps struct {
	// BatchSize is the maximum number of messages per invocation. BatchWindow is how long a partial batch waits for
	// more.
	BatchSize   int
	BatchWindow time.Duration
	// Concurrency is the maximum number of concurrent invocations, or of unsettled jobs in the mode queue.TriggerAsync.
	Concurrency int
	// Timeout bounds one invocation, to at most 14 minutes. The default is derived from the function's timeout. The
	// deployment reads that of an imported function, and if it cannot, takes the longest that Consume.Timeout allows. In the
	// mode queue.TriggerAsync, Timeout bounds only the request that hands a job over.
	Timeout time.Duration
	// Mode is queue.TriggerSync by default. queue.TriggerAsync hands each message over as a job, and needs JobTimeout: the time,
	// up to 12 hours, after which an unsettled job is retried.
	Mode       queue.TriggerMode
	JobTimeout time.Duration
	// GrantSettle gives the function Deployment.GrantSettle for its subscription, and the API's URL in SPILLWAY_ENDPOINT unless it has
	// that variable. The mode queue.TriggerAsync implies it, and so does a job queue. A synchronous handler needs it to choose a delay
	// or a dead letter.
	GrantSettle bool
	// MaxHops is the maximum length of a chain of triggers that starts from one message.
	MaxHops int
	// Ordered keeps the messages of each key in order. An existing subscription must have been created with ordering.
	Ordered bool
}

const (
	// dispatcherReserve is the time that a dispatcher needs in addition to the target's timeout.
	dispatcherReserve = maxTimeout - trigger.MaxTimeout
	// lambdaDefaultTimeout applies to a function that sets none.
	lambdaDefaultTimeout = 3 * time.Second
)

// OnMessages invokes fn with the messages of a subscription, in the SQS event format. props may be nil. The deployment
// creates the topic and subscription with default settings if they are missing; use Declare for other settings. A later
// deployment without this call removes the trigger but keeps both. Invalid arguments fail the synthesis.
//
// If fn is defined in a stack that was created after Spillway's, the trigger and its permission belong to that stack, so
// fn can also use the deployment. Otherwise they belong to Spillway's stack, and fn need not exist yet.
func (d *Deployment) OnMessages(topic, subscription string, fn awslambda.IFunction, props *TriggerProps) {
	triggers := d.triggersOf(d.homeOf(fn))
	(&Subscription{triggers, []string{"topics", topic, "subscriptions", subscription}}).Trigger(fn, props)
}

// Forward appends each message of a subscription to the destination topic exactly once, in order for its key. It is
// applied and removed like a trigger of OnMessages, and a missing destination is created too. props may be nil, and its
// field Ordered is implied.
func (d *Deployment) Forward(topic, subscription, destination string, props *TriggerProps) {
	triggers := d.triggersOf(awscdk.Stack_Of(d.scope))
	if (&Subscription{triggers, []string{"topics", topic, "subscriptions", subscription}}).setTrigger(forwardTrigger(destination, props)) {
		triggers.Topic(destination, nil)
	}
}

// AllowSubscriber lets the deployment invoke fn, so that Subscribe of the SNS API accepts it with the protocol "lambda". The
// permission belongs to the same stack as with OnMessages.
func (d *Deployment) AllowSubscriber(fn awslambda.IFunction) {
	d.allowTarget(d.homeOf(fn), fn, invokeOnly)
}

// stackState is what a Deployment has added to one stack.
type stackState struct {
	declarations []*Declarations
	// triggers holds those of OnMessages and Forward.
	triggers *Declarations
	// definesTargets is set if the app defines a function that the stack lets the deployment invoke.
	definesTargets bool
	// permissions has the resources that let the deployment use functions.
	permissions map[targetAccess]constructs.IConstruct
}

func (d *Deployment) stateOf(stack awscdk.Stack) *stackState {
	addr := *stack.Node().Addr()
	if d.stacks[addr] == nil {
		d.stacks[addr] = &stackState{permissions: make(map[targetAccess]constructs.IConstruct)}
	}
	return d.stacks[addr]
}

// triggersOf returns a stack's resource for OnMessages and Forward.
func (d *Deployment) triggersOf(stack awscdk.Stack) *Declarations {
	state := d.stateOf(stack)
	if state.triggers != nil {
		return state.triggers
	}
	state.triggers = d.newDeclarations(stack, d.uniqueID("Triggers"), &DeclarationsProps{SkipFunctionCheck: true})
	state.triggers.implicit = true
	if s := d.ownIn(stack); s != nil {
		// In an upgrade, the provider must take the triggers over before the leader's new event lets it delete the rest.
		s.tick.AddResourceDependency(state.triggers.Resource, nil)
	}
	return state.triggers
}

// homeOf returns the stack that gets the trigger and the permission for fn. A stack that was created before Spillway's may
// be one that Spillway's depends on, so it gets nothing that refers to the deployment.
func (d *Deployment) homeOf(fn awslambda.IFunction) awscdk.Stack {
	ours, theirs := awscdk.Stack_Of(d.scope), awscdk.Stack_Of(fn)
	switch {
	case *ours.Node().Addr() == *theirs.Node().Addr(), *ours.Environment() != *theirs.Environment():
		return ours
	case d.own == nil:
		return theirs
	case !*awscdk.Resource_IsOwnedResource(fn):
		return ours
	}
	for _, c := range *ours.Node().Root().Node().FindAll(constructs.ConstructOrder_PREORDER) {
		switch *c.Node().Addr() {
		case *ours.Node().Addr():
			return theirs
		case *theirs.Node().Addr():
			return ours
		}
	}
	return ours
}

// triggerSettings is the entry of a trigger in the declarations.
type triggerSettings struct {
	Function    string            `key:"function"`
	Forward     string            `key:"forward"`
	BatchSize   int               `key:"batch"`
	BatchWindow time.Duration     `key:"window"`
	Concurrency int               `key:"concurrency"`
	Timeout     time.Duration     `key:"call-timeout"`
	MaxHops     int               `key:"max-hops"`
	Mode        queue.TriggerMode `key:"mode"`
	JobTimeout  time.Duration     `key:"job-timeout"`
	Ordered     bool
}

func (t triggerSettings) normalize() (trigger.Config, error) {
	return trigger.Normalize(trigger.Config{
		Function: t.Function, Topic: t.Forward, Mode: t.Mode, JobTimeout: t.JobTimeout,
		BatchSize: t.BatchSize, BatchWindow: t.BatchWindow, Concurrency: t.Concurrency, Timeout: t.Timeout, MaxHops: t.MaxHops,
	})
}

func settingsOf(props *TriggerProps) triggerSettings {
	p := cmp.Or(props, new(TriggerProps))
	return triggerSettings{
		BatchSize: p.BatchSize, BatchWindow: p.BatchWindow, Concurrency: p.Concurrency, Timeout: p.Timeout, MaxHops: p.MaxHops, Ordered: p.Ordered,
		Mode: p.Mode, JobTimeout: p.JobTimeout,
	}
}

// setFunctionTrigger declares the trigger, and gives the deployment and the function the rights that it needs.
func (s *Subscription) setFunctionTrigger(fn awslambda.IFunction, props *TriggerProps) {
	t, timeout := settingsOf(props), timeoutOf(fn)
	t.Function = *fn.FunctionArn()
	async, access, longest := t.Mode == queue.TriggerAsync, invokeOnly, s.in.deployment.longestCall()
	switch {
	case async, t.Timeout != 0:
	case timeout == 0:
		access = invokeAndRead
	default:
		// In the declarations, the timeout makes CloudFormation apply them again when the function's changes.
		t.Timeout = min(trigger.TimeoutFor(timeout), max(longest, timeout))
	}
	if !s.setTrigger(t) {
		return
	}
	s.in.addTarget(below(s.path, "trigger"), fn, access)
	config, _ := t.normalize() // setTrigger has validated it
	if warning := trigger.TimeoutWarning(config, timeout, longest); warning != "" {
		s.warn("functionTimeout", warning)
	}
	if reserved, known := reservedConcurrencyOf(fn); known {
		if problem, fix := trigger.CompareConcurrency(config, reserved); problem != "" {
			s.warn("functionConcurrency", problem+"; "+fix)
		}
	}
	if async || props != nil && props.GrantSettle {
		if err := s.letSettle(fn); err != nil {
			s.fail(err)
		}
	} else if s.ofJobQueue() {
		if err := s.letSettle(fn); err != nil { // its jobs can still succeed and fail
			s.warn("settleByHand", "to report progress, "+err.Error())
		}
	}
}

func (s *Subscription) warn(id, warning string) {
	topic, name := s.names()
	awscdk.Annotations_Of(s.in.deployment.scope).AddWarningV2(jsii.String("spillway:"+id), jsii.Sprintf("trigger of %s/%s: %s", topic, name, warning), nil)
}

func (s *Subscription) fail(err error) {
	topic, name := s.names()
	awscdk.Annotations_Of(s.in.deployment.scope).AddError(jsii.Sprintf("trigger of %s/%s: %v", topic, name, err))
}

func forwardTrigger(destination string, props *TriggerProps) triggerSettings {
	t := settingsOf(props)
	t.Forward, t.Ordered = destination, true
	return t
}

// setTrigger declares the subscription's trigger. If it is invalid, setTrigger fails the synthesis and returns false.
func (s *Subscription) setTrigger(t triggerSettings) bool {
	d := s.in.deployment
	topic, name := s.names()
	if err := d.validateTrigger(topic, name, t); err != nil {
		s.fail(err)
		return false
	}
	d.triggered = append(d.triggered, topic+"/"+name)
	if t.Ordered {
		s.in.set(&SubscriptionProps{Ordering: "key"}, s.path...)
	}
	s.in.set(&t, below(s.path, "trigger")...)
	return true
}

func (d *Deployment) validateTrigger(topic, subscription string, t triggerSettings) error {
	config, err := t.normalize()
	if err := cmp.Or(validateNames(topic, subscription), err); err != nil {
		return err
	}
	switch {
	case config.Timeout > d.longestCall():
		return fmt.Errorf("its calls need a Consume.Timeout of at least %v", config.Timeout+dispatcherReserve)
	case slices.Contains(d.triggered, topic+"/"+subscription):
		return errors.New("a subscription has at most one trigger")
	case t.Forward == topic:
		return errors.New("a topic cannot forward to itself")
	case t.Forward != "":
		return validateName(queue.ValidateTopicName, "destination", t.Forward)
	}
	return nil
}

// validateName leaves a name that is known only during the deployment to the provider.
func validateName(validate func(field, name string) error, field, name string) error {
	if *awscdk.Token_IsUnresolved(name) {
		return nil
	}
	return validate(field, name)
}

// longestCall returns the longest timeout of a trigger. It assumes the default Consume.Timeout for an imported deployment.
func (d *Deployment) longestCall() time.Duration {
	if d.own == nil {
		return trigger.MaxTimeout
	}
	return d.own.props.longestCall()
}

func (p *Props) longestCall() time.Duration { return p.function(Consume).Timeout - dispatcherReserve }

// timeoutOf returns the timeout of fn, or 0 if only the deployment can tell.
func timeoutOf(fn awslambda.IFunction) time.Duration {
	function, defined := definitionOf(fn)
	if !defined {
		return 0
	}
	switch timeout := function.Timeout(); {
	case timeout == nil:
		return lambdaDefaultTimeout
	case *timeout.IsUnresolved():
		return 0
	default:
		return time.Duration(*timeout.ToSeconds(nil)) * time.Second
	}
}

// reservedConcurrencyOf reports false if fn has no reserved concurrency, or only the deployment can tell.
func reservedConcurrencyOf(fn awslambda.IFunction) (reserved int, known bool) {
	function, defined := definitionOf(fn)
	if !defined {
		return 0, false
	}
	resource, ok := function.Node().DefaultChild().(awslambda.CfnFunction)
	if !ok {
		return 0, false
	}
	value := resource.ReservedConcurrentExecutions()
	if value == nil || *awscdk.Token_IsUnresolved(value) {
		return 0, false
	}
	return int(*value), true
}
