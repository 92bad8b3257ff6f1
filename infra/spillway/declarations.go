package spillway

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awslambda"
	"github.com/aws/constructs-go/constructs/v10"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// Declarations is a CloudFormation resource that creates topics, queues and their parts during the deployment. An invalid
// declaration fails the synthesis, or else the deployment, with its reason.
//
// When a declaration or the whole resource is removed, its triggers and schedules go, and so do the links and SNS
// subscriptions that it has created. What can hold messages stays, unless DeclarationsProps.DeleteData is set.
type Declarations struct {
	// Resource has the type Custom::SpillwayDeclarations. If the app defines a function that one of the stack's triggers or SNS
	// subscriptions invokes, the entries for functions are in a second resource, which follows this one and the functions.
	Resource awscdk.CfnResource

	deployment *Deployment
	scope      constructs.Construct
	props      DeclarationsProps
	// implicit is set for the declarations of OnMessages and Forward.
	implicit bool
	// document has the form of a server's configuration file.
	document section
	// functions are the ARNs in the document.
	functions []string
	// targetPaths lead to the entries of the document that have a function, and permissions let the deployment use those functions.
	targetPaths [][]string
	permissions []constructs.IDependable
	// topics is the resource that creates the topics and subscriptions. It is final once completed is set.
	topics    awscdk.CfnResource
	completed bool
	// rendered has the text of each resource, by construct path.
	rendered map[string]string
}

// DeclarationsProps are the settings of a Declarations.
type DeclarationsProps struct {
	// DeleteData lets a removal or rollback delete the topics, queues, job queues and subscriptions that this resource has created,
	// with their messages. A topic stays if anything else still uses it.
	DeleteData bool
	// SkipFunctionCheck accepts triggers whose function does not exist yet, or cannot be invoked.
	SkipFunctionCheck bool
}

// Declare adds a resource for declarations to the stack of scope. props may be nil. Whoever deploys that stack needs
// lambda:InvokeFunction on the deployment's function Provider, and is an administrator of the deployment with it.
func (d *Deployment) Declare(scope constructs.Construct, id string, props *DeclarationsProps) *Declarations {
	declarations := d.newDeclarations(scope, id, props)
	stack := d.stateOf(awscdk.Stack_Of(scope))
	stack.declarations = append(stack.declarations, declarations)
	return declarations
}

func (d *Deployment) newDeclarations(scope constructs.Construct, id string, props *DeclarationsProps) *Declarations {
	declarations := &Declarations{
		deployment: d, scope: scope, props: *cmp.Or(props, new(DeclarationsProps)), document: section{}, rendered: make(map[string]string),
	}
	resource := declarations.newResource(scope, id)
	declarations.Resource, declarations.topics = resource, resource
	resource.Node().AddValidation(&validation{declarations})
	// It adds a resource, which the aspects with later priorities must see.
	awscdk.Aspects_Of(resource).Add(&completion{declarations}, &awscdk.AspectOptions{Priority: awscdk.AspectPriority_MUTATING()})
	p := prerequisitesOf(scope)
	p.declarations = append(p.declarations, declarations)
	return declarations
}

func (d *Declarations) newResource(scope constructs.Construct, id string) awscdk.CfnResource {
	properties := map[string]any{"ServiceToken": d.deployment.providerARN, "Declarations": "{}", "ServiceTimeout": providerTimeout()}
	if d.props.DeleteData {
		properties["DeleteData"] = true
	}
	if d.props.SkipFunctionCheck {
		properties["SkipFunctionCheck"] = true
	}
	s := d.deployment.ownIn(scope)
	if s != nil {
		properties["Revision"] = s.Table.TableName() // another table needs the declarations too
	}
	resource := awscdk.NewCfnResource(scope, &id, &awscdk.CfnResourceProps{Type: jsii.String("Custom::SpillwayDeclarations"), Properties: &properties})
	if s != nil {
		resource.Node().AddDependency(s.Construct.Node().FindChild(jsii.String(Provider.id() + "Dispatch")))
	}
	return resource
}

// providerTimeout is the ServiceTimeout of the provider's resources. If it cannot be started, CloudFormation would otherwise wait for an hour.
func providerTimeout() string { return fmt.Sprint((maxTimeout + time.Minute).Seconds()) }

// Topic declares a topic. props may be nil.
func (d *Declarations) Topic(name string, props *TopicProps) *Topic {
	return &Topic{d, d.set(props, "topics", name)}
}

// ExistingTopic refers to a topic or link that another stack or a person has created, in order to add subscriptions or
// schedules. The deployment fails if it does not exist.
func (d *Declarations) ExistingTopic(name string) *Topic {
	return &Topic{d, d.set(&existing{true}, "topics", name)}
}

// Queue declares an SQS queue. A name that ends in .fifo makes it a FIFO queue. props may be nil. The result is the
// subscription from which SQS clients receive.
func (d *Declarations) Queue(name string, props *QueueProps) *Subscription {
	d.set(props, "queues", name)
	return &Subscription{d, []string{"topics", name, "subscriptions", "sqs"}}
}

// SNSTopic declares a topic of the SNS API. props may be nil.
func (d *Declarations) SNSTopic(name string, props *SNSTopicProps) *SNSTopic {
	return &SNSTopic{d, d.set(props, "sns-topics", name)}
}

// ExistingSNSTopic is like ExistingTopic, for a topic of the SNS API.
func (d *Declarations) ExistingSNSTopic(name string) *SNSTopic {
	return &SNSTopic{d, d.set(&existing{true}, "sns-topics", name)}
}

// Link declares another name for a topic.
func (d *Declarations) Link(name, target string) { d.set(&link{target}, "links", name) }

// Topic is a topic in a Declarations.
type Topic struct {
	in   *Declarations
	path []string
}

// Subscription declares a subscription of the topic. props may be nil.
func (t *Topic) Subscription(name string, props *SubscriptionProps) *Subscription {
	return &Subscription{t.in, t.in.set(props, below(t.path, "subscriptions", name)...)}
}

// Schedule declares a message that is sent to the topic repeatedly.
func (t *Topic) Schedule(name string, props *ScheduleProps) {
	t.in.set(props, below(t.path, "schedules", name)...)
}

// Subscription is a subscription in a Declarations.
type Subscription struct {
	in *Declarations
	// path is topics, TOPIC, subscriptions, NAME, or that of a job queue.
	path []string
}

func (s *Subscription) ofJobQueue() bool { return s.path[0] == jobQueuesSection }

func (s *Subscription) names() (topic, subscription string) {
	if s.ofJobQueue() {
		return s.path[1], wire.JobQueueSubscription
	}
	return s.path[1], s.path[3]
}

// Trigger invokes fn with the subscription's messages, in the SQS event format, and lets the deployment do so. props may be nil.
func (s *Subscription) Trigger(fn awslambda.IFunction, props *TriggerProps) {
	s.setFunctionTrigger(fn, props)
}

// Forward appends each message to the destination topic exactly once, in order for its key. The destination must be declared
// or exist. props may be nil, and its field Ordered is implied.
func (s *Subscription) Forward(destination string, props *TriggerProps) {
	s.setTrigger(forwardTrigger(destination, props))
}

// SNSTopic is an SNS topic in a Declarations.
type SNSTopic struct {
	in   *Declarations
	path []string
}

// Subscribe delivers the topic's messages to a queue of the deployment, given by name, or to an http or https URL. props may be nil.
func (t *SNSTopic) Subscribe(endpoint string, props *SNSSubscriptionProps) {
	t.in.set(props, below(t.path, "subscriptions", endpoint)...)
}

// SubscribeFunction invokes fn with the topic's messages, in the SNS event format, and lets the deployment do so. props may be nil.
func (t *SNSTopic) SubscribeFunction(fn awslambda.IFunction, props *SNSSubscriptionProps) {
	t.Subscribe(*fn.FunctionArn(), props)
	t.in.addTarget(below(t.path, "subscriptions", *fn.FunctionArn()), fn, invokeOnly)
}

// set adds the settings of props to the entry at path, and returns the path.
func (d *Declarations) set(props any, path ...string) []string {
	d.document.at(path).add(props)
	d.render(d.Resource, d.document)
	return path
}

// addTarget notes that the entry at path invokes fn, and lets the deployment do so.
func (d *Declarations) addTarget(path []string, fn awslambda.IFunction, access targetRights) {
	d.functions = append(d.functions, *fn.FunctionArn())
	d.targetPaths = append(d.targetPaths, path)
	for _, permission := range d.deployment.allowTarget(awscdk.Stack_Of(d.Resource), fn, access) {
		d.permissions = append(d.permissions, permission)
	}
}

// validation implements constructs.IValidation.
type validation struct{ *Declarations }

// Validate applies the declarations to an empty deployment in memory, with the provider's code.
func (v *validation) Validate() *[]*string {
	text := mustEncodeJSON(v.document)
	for i, arn := range v.functions {
		text = strings.ReplaceAll(text, `"`+arn+`"`, fmt.Sprintf(`"arn:aws:lambda:us-east-1:000000000000:function:f%d"`, i))
	}
	if *awscdk.Token_IsUnresolved(text) {
		return &[]*string{} // only the deployment can tell
	}
	declared, err := reconcile.ReadInline("Declarations", text, reconcile.Account{NoGuards: true}, nil)
	if err == nil {
		_, err = declared.ValidateWithoutData(context.Background(), reconcile.Options{}, slog.New(slog.DiscardHandler))
	}
	if err != nil {
		return jsii.Strings(exit.Line(err, ""))
	}
	return &[]*string{}
}
