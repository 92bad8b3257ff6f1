package spillway

import (
	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/constructs-go/constructs/v10"
	"github.com/aws/jsii-runtime-go"
)

// Deployment is what a service needs of Spillway: its URL, grants and declarations. A Spillway is a Deployment, and Import
// returns one that another app has deployed.
type Deployment struct {
	// scope receives the errors and warnings, and its stack is in the deployment's account and region.
	scope constructs.Construct
	// url and apiID identify the API at API Gateway.
	url, apiID *string
	// providerARN is the function that applies declarations, and dispatcherRoleARN the role that invokes triggered functions.
	providerARN, dispatcherRoleARN *string
	// own is nil if the deployment is imported.
	own *Spillway
	// identity is the same for all references to one deployment: the path of its construct, or the prefix of its exports.
	identity string
	// grantees is keyed by the address of the principal's construct.
	grantees map[string]*grantee
	// granted is keyed by the path of the function or principal.
	granted map[string]*granted
	// readsGrants is set once the functions of own may read the grant records.
	readsGrants bool
	// stacks is keyed by the address of the stack, and triggered lists the subscriptions with a trigger as TOPIC/SUBSCRIPTION.
	stacks    map[string]*stackState
	triggered []string
}

// URL is the URL of the API at API Gateway; it ends in a slash.
func (d *Deployment) URL() *string { return d.url }

// export is a value that stacks of other apps can import.
type export struct {
	name, description string
	value             **string
}

func (d *Deployment) exports() []export {
	return []export{
		{"ApiUrl", "The URL of the API", &d.url},
		{"ApiId", "The ID of the API, for the policies of its callers", &d.apiID},
		{"ProviderArn", "The ServiceToken of Custom::SpillwayDeclarations. Whoever may invoke it is an administrator", &d.providerARN},
		{"DispatcherRoleArn", "The role that invokes the functions of triggers", &d.dispatcherRoleARN},
	}
}

// Export lets the stacks of other apps use the deployment, in any language. It adds the CloudFormation exports
// PREFIX-ApiUrl, PREFIX-ApiId, PREFIX-ProviderArn and PREFIX-DispatcherRoleArn, and returns the outputs by these suffixes.
// CloudFormation does not delete a stack while another imports from it.
func (s *Spillway) Export(prefix string) map[string]awscdk.CfnOutput {
	// An importing stack stores grant records, but cannot change this stack. With JWT there are none, but in the release's
	// template a function cannot depend on a conditional policy.
	s.allowReadingGrants()
	outputs := make(map[string]awscdk.CfnOutput)
	for _, e := range s.exports() {
		outputs[e.name] = awscdk.NewCfnOutput(s.Construct, jsii.String(e.name), &awscdk.CfnOutputProps{
			Description: jsii.String(e.description), Value: *e.value, ExportName: jsii.String(prefix + "-" + e.name),
		})
	}
	return outputs
}

// Import refers to a deployment in the account and region of scope's stack. prefix is the argument of its Export. For a
// deployment by `spillway deploy`, `make deploy` or a release's template, that is the name of its stack.
//
// Everything that the result adds belongs to the importing app, so Spillway's stack is not deployed again. Its grants
// apply at API Gateway, and not at a function URL.
func Import(scope constructs.Construct, id, prefix string) *Deployment {
	d := &Deployment{
		scope: constructs.NewConstruct(scope, jsii.String(id)), identity: prefix,
		stacks: make(map[string]*stackState), granted: make(map[string]*granted),
	}
	for _, e := range d.exports() {
		*e.value = awscdk.Fn_ImportValue(jsii.String(prefix + "-" + e.name))
	}
	return d
}

// ownIn returns the deployment if it is created by the stack of scope, and otherwise nil.
func (d *Deployment) ownIn(scope constructs.IConstruct) *Spillway {
	if d.own == nil || *awscdk.Stack_Of(scope).Node().Addr() != *d.own.stack.Node().Addr() {
		return nil
	}
	return d.own
}

// uniqueID returns a construct ID that no other deployment uses in the same stack.
func (d *Deployment) uniqueID(name string) string {
	return "Spillway" + name + d.shortAddress()
}
