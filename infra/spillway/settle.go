package spillway

import (
	"cmp"
	"errors"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsiam"
	"github.com/aws/aws-cdk-go/awscdk/v2/awslambda"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/internal/aws/grant"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// endpointVariable is where the SDKs and the command line look for the API's URL.
const endpointVariable = "SPILLWAY_ENDPOINT"

// GrantSettle lets grantee start, read, extend, acknowledge and release the messages of one subscription by their receipts, and store
// their results. It cannot claim messages. Use it for the role of a container to which a function hands its jobs. topic is the
// topic's own name, which a trigger's events have, and not that of a link.
func (d *Deployment) GrantSettle(grantee awsiam.IGrantable, topic, subscription string) {
	if err := validateNames(topic, subscription); err != nil {
		d.grantError("GrantSettle: " + err.Error())
		return
	}
	d.grant(grantee, grant.Settle(subscription), []string{topic})
	d.awaitPrerequisites(grantee, d.granteeOf(grantee), []string{topic + "/" + subscription})
}

func validateNames(topic, subscription string) error {
	return cmp.Or(validateName(queue.ValidateTopicName, "topic", topic), validateName(queue.ValidateSubscriptionName, "subscription", subscription))
}

// letSettle gives the function of the subscription's trigger GrantSettle and the API's URL. It warns if the app cannot do that.
func (s *Subscription) letSettle(fn awslambda.IFunction) error {
	d := s.in.deployment
	topic, name := s.names()
	function, defined := definitionOf(fn)
	switch {
	case !defined:
		s.warn("settleByHand", "the function is imported, so give it "+endpointVariable+" yourself, and its role GrantSettle")
		return nil
	case d.own != nil && d.own.props.JWT != nil && d.own.functionURL == nil:
		s.warn("settleByHand", "callers are authorized by tokens (Props.JWT), so give the function "+endpointVariable+" and a token yourself")
		return nil
	}
	declaring, theirs := awscdk.Stack_Of(s.in.Resource), awscdk.Stack_Of(function)
	if d.ownIn(declaring) != nil && d.ownIn(theirs) == nil || *declaring.Environment() != *theirs.Environment() {
		return errors.New("the function needs Spillway's URL and a grant, so its stack cannot be one that Spillway's depends on, or be in " +
			"another account or region. Define it in a stack that is created after Spillway's, and declare the trigger there")
	}
	d.GrantSettle(function, topic, name)
	if !hasVariable(function, endpointVariable) {
		endpoint := d.url
		if d.own != nil {
			endpoint = cmp.Or(d.own.functionURL, endpoint) // it is cheaper, and with Props.JWT grants apply only there
		}
		function.AddEnvironment(jsii.String(endpointVariable), endpoint, nil)
	}
	return nil
}

// definitionOf returns the function that fn is, or of which it is an alias or a version. It reports false if that is imported.
func definitionOf(fn awslambda.IFunction) (awslambda.Function, bool) {
	switch qualified := fn.(type) {
	case awslambda.Alias:
		fn = qualified.Lambda()
	case awslambda.Version:
		fn = qualified.Lambda()
	}
	function, ok := fn.(awslambda.Function)
	return function, ok
}

func hasVariable(fn awslambda.Function, name string) bool {
	resource, ok := fn.Node().DefaultChild().(awslambda.CfnFunction)
	if !ok {
		return false
	}
	// The result of resource.Environment does not survive the conversion to Go and back.
	resolved, _ := awscdk.Stack_Of(fn).Resolve(map[string]any{"environment": (*resource.CfnProperties())["environment"]}, nil).(map[string]any)
	environment, _ := resolved["environment"].(map[string]any)
	variables, _ := environment["variables"].(map[string]any)
	return variables[name] != nil
}
