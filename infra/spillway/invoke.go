package spillway

import (
	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsiam"
	"github.com/aws/aws-cdk-go/awscdk/v2/awslambda"
	"github.com/aws/constructs-go/constructs/v10"
	"github.com/aws/jsii-runtime-go"
)

// targetsPerPolicy is the number of ARNs per policy. At up to 240 characters each, they fit both the
// 6,144-character limit of a managed policy and the 10,240-character limit that a role's inline policies share.
const targetsPerPolicy = 25

const (
	invokeAction = "lambda:InvokeFunction"
	// readAction shows a function's timeout, but also its environment. So only a trigger that needs the timeout gets it.
	readAction = "lambda:GetFunctionConfiguration"
)

// targetRights says what the dispatcher may do with a function.
type targetRights int

const (
	invokeOnly targetRights = iota
	invokeAndRead
)

// targetAccess identifies the rights on one function.
type targetAccess struct {
	arn    string
	rights targetRights
}

// targetPolicy is a policy that lets the dispatcher use the functions of triggers.
type targetPolicy struct {
	resource interface {
		constructs.IConstruct
		AddStatements(...awsiam.PolicyStatement)
	}
	// readable is the statement of all functions with invokeAndRead, or nil. One for each would not fit.
	readable awsiam.PolicyStatement
}

func (p *targetPolicy) add(arn *string, rights targetRights) {
	switch {
	case rights == invokeOnly:
		p.resource.AddStatements(allow([]string{invokeAction}, arn))
	case p.readable == nil:
		p.readable = allow([]string{invokeAction, readAction}, arn)
		p.resource.AddStatements(p.readable)
	default:
		p.readable.AddResources(arn)
	}
}

// allowTarget gives the dispatcher rights on fn, and returns the resources of stack that do so. Spillway's own stack extends
// the dispatcher's role. Any other stack extends the function's policy instead, which changes nothing of Spillway's.
func (d *Deployment) allowTarget(stack awscdk.Stack, fn awslambda.IFunction, rights targetRights) []constructs.IConstruct {
	permissions, arn := d.stateOf(stack).permissions, fn.FunctionArn()
	if _, defined := definitionOf(fn); defined {
		d.stateOf(stack).definesTargets = true
	}
	if s := d.ownIn(stack); s != nil {
		key := targetAccess{*arn, rights}
		if permissions[key] == nil {
			policy := s.targetPolicy(len(permissions))
			policy.add(arn, rights)
			permissions[key] = policy.resource
		}
		return []constructs.IConstruct{permissions[key]}
	}
	permit := func(rights targetRights, id, action string) constructs.IConstruct { // a permission has one action
		key := targetAccess{*arn, rights}
		if permissions[key] == nil {
			permissions[key] = awslambda.NewCfnPermission(stack, jsii.String(d.uniqueID(id)+(*fn.Node().Addr())[:18]), &awslambda.CfnPermissionProps{
				Action: &action, FunctionName: arn, Principal: d.dispatcherRoleARN,
			})
		}
		return permissions[key]
	}
	resources := []constructs.IConstruct{permit(invokeOnly, "Invoke", invokeAction)}
	if rights == invokeAndRead {
		resources = append(resources, permit(invokeAndRead, "Read", readAction))
	}
	return resources
}

// targetPolicy returns the policy for the target that follows n others. The first targets are in an inline policy, the
// others in managed ones.
func (s *Spillway) targetPolicy(n int) *targetPolicy {
	role := s.Functions[Consume].Role()
	if n == 0 {
		s.targets = &targetPolicy{resource: s.independentPolicy("Targets", role)}
	} else if n%targetsPerPolicy == 0 {
		s.targets = &targetPolicy{resource: awsiam.NewManagedPolicy(s.Construct, jsii.Sprintf("Targets%d", n/targetsPerPolicy), &awsiam.ManagedPolicyProps{
			Roles: &[]awsiam.IRole{role},
		})}
	}
	return s.targets
}

// allowDispatch grants the rights to invoke the consume function, which does not exist yet when the roles are created.
func (s *Spillway) allowDispatch() {
	for _, f := range Functions() {
		for _, r := range rightsOf(f) {
			if r.On == string(Consume) {
				s.independentPolicy(f.id()+"Dispatch", s.Functions[f].Role()).AddStatements(allow(r.Actions, s.Functions[Consume].FunctionArn()))
			}
		}
	}
}

// independentPolicy returns a policy that the role's function does not depend on, unlike the default policy that CDK
// grants extend.
func (s *Spillway) independentPolicy(id string, role awsiam.IRole) awsiam.Policy {
	p := awsiam.NewPolicy(s.Construct, &id, nil)
	p.AttachToRole(role)
	return p
}
