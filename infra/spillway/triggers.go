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
	// Concurrency is the maximum number of concurrent invocations.
	Concurrency int
	// Timeout bounds one invocation, to at most 14 minutes. The default is derived from the function's timeout. If that
	// is unknown, as for an imported function, the default is the longest that Consume.Timeout allows.
	Timeout time.Duration
	// MaxHops is the maximum length of a chain of triggers that starts from one message.
	MaxHops int
	// Ordered keeps the messages of each key in order. An existing subscription must have been created with ordering.
	Ordered bool
}

const (
	// coldStart is how long Lambda lets a function start before its timeout begins.
	coldStart = 10 * time.Second
	// dispatcherReserve is the time that a dispatcher needs in addition to the target's timeout.
	dispatcherReserve = maxTimeout - trigger.MaxTimeout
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
func (d *Deployment) AllowSubscriber(fn awslambda.IFunction) { d.allowTarget(d.homeOf(fn), fn) }

// stackState is what a Deployment has added to one stack.
type stackState struct {
	declarations []*Declarations
	// triggers holds those of OnMessages and Forward.
	triggers *Declarations
	// permissions has what lets the deployment invoke a function, by the function's ARN.
	permissions map[string]constructs.IConstruct
}

func (d *Deployment) stateOf(stack awscdk.Stack) *stackState {
	addr := *stack.Node().Addr()
	if d.stacks[addr] == nil {
		d.stacks[addr] = &stackState{permissions: make(map[string]constructs.IConstruct)}
	}
	return d.stacks[addr]
}

// triggersOf returns a stack's resource for OnMessages and Forward. It follows the stack's other declarations, so that it
// does not create their topics with default settings.
func (d *Deployment) triggersOf(stack awscdk.Stack) *Declarations {
	state := d.stateOf(stack)
	if state.triggers != nil {
		return state.triggers
	}
	state.triggers = d.newDeclarations(stack, d.uniqueID("Triggers"), &DeclarationsProps{SkipFunctionCheck: true})
	for _, other := range state.declarations {
		state.triggers.Resource.AddResourceDependency(other.Resource, nil)
	}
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
	Function    string        `key:"function"`
	Forward     string        `key:"forward"`
	BatchSize   int           `key:"batch"`
	BatchWindow time.Duration `key:"window"`
	Concurrency int           `key:"concurrency"`
	Timeout     time.Duration `key:"call-timeout"`
	MaxHops     int           `key:"max-hops"`
	Ordered     bool
}

func settingsOf(props *TriggerProps) triggerSettings {
	p := cmp.Or(props, new(TriggerProps))
	return triggerSettings{
		BatchSize: p.BatchSize, BatchWindow: p.BatchWindow, Concurrency: p.Concurrency, Timeout: p.Timeout, MaxHops: p.MaxHops, Ordered: p.Ordered,
	}
}

func (d *Deployment) functionTrigger(fn awslambda.IFunction, props *TriggerProps) triggerSettings {
	t := settingsOf(props)
	t.Function, t.Timeout = *fn.FunctionArn(), cmp.Or(t.Timeout, d.defaultTimeout(fn))
	return t
}

func forwardTrigger(destination string, props *TriggerProps) triggerSettings {
	t := settingsOf(props)
	t.Forward, t.Ordered = destination, true
	return t
}

// setTrigger declares the subscription's trigger. If it is invalid, setTrigger fails the synthesis and returns false.
func (s *Subscription) setTrigger(t triggerSettings) bool {
	d, topic, name := s.in.deployment, s.path[1], s.path[3]
	if err := d.validateTrigger(topic, name, t); err != nil {
		awscdk.Annotations_Of(d.scope).AddError(jsii.Sprintf("trigger of %s/%s: %v", topic, name, err))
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
	config, err := trigger.Normalize(trigger.Config{
		Function: t.Function, Topic: t.Forward,
		BatchSize: t.BatchSize, BatchWindow: t.BatchWindow, Concurrency: t.Concurrency, Timeout: t.Timeout, MaxHops: t.MaxHops,
	})
	if err := cmp.Or(validateName(queue.ValidateTopicName, "topic", topic), validateName(queue.ValidateSubscriptionName, "subscription", subscription), err); err != nil {
		return err
	}
	switch need := config.Timeout + dispatcherReserve; {
	case d.dispatcherTimeout() < need:
		return fmt.Errorf("its calls need a Consume.Timeout of at least %v", need)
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

// dispatcherTimeout assumes the default for an imported deployment.
func (d *Deployment) dispatcherTimeout() time.Duration {
	if d.own == nil {
		return Consume.defaults().Timeout
	}
	return d.own.props.function(Consume).Timeout
}

// defaultTimeout returns a trigger timeout that is long enough for fn. Lambda does not stop a function when its caller
// times out, so a shorter timeout would redeliver messages that were handled successfully. 0 selects the trigger
// default.
func (d *Deployment) defaultTimeout(fn awslambda.IFunction) time.Duration {
	if own, ok := fn.(awslambda.Function); ok {
		timeout := own.Timeout()
		if timeout == nil {
			return 0 // Lambda's default is three seconds
		}
		if !*timeout.IsUnresolved() {
			return min(time.Duration(*timeout.ToSeconds(nil))*time.Second+coldStart, trigger.MaxTimeout)
		}
	}
	return max(d.dispatcherTimeout()-dispatcherReserve, 0)
}
