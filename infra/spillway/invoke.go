package spillway

import (
	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsiam"
	"github.com/aws/aws-cdk-go/awscdk/v2/awslambda"
	"github.com/aws/constructs-go/constructs/v10"
	"github.com/aws/jsii-runtime-go"
)

// targetsPerPolicy is the number of statements per policy. At up to 240 characters each, they fit both the
// 6,144-character limit of a managed policy and the 10,240-character limit that a role's inline policies share.
const targetsPerPolicy = 25

// targetPolicy is a policy that lets the dispatcher invoke the functions of triggers.
type targetPolicy interface {
	constructs.IConstruct
	AddStatements(...awsiam.PolicyStatement)
}

// allowTarget lets the dispatcher invoke fn, and returns the resource of stack that does so. Spillway's own stack extends
// the dispatcher's role. Any other stack extends the function's policy instead, which changes nothing of Spillway's.
func (d *Deployment) allowTarget(stack awscdk.Stack, fn awslambda.IFunction) constructs.IConstruct {
	permissions, arn := d.stateOf(stack).permissions, fn.FunctionArn()
	if permissions[*arn] != nil {
		return permissions[*arn]
	}
	if s := d.ownIn(stack); s != nil {
		policy := s.targetPolicy(len(permissions))
		policy.AddStatements(allow([]string{"lambda:InvokeFunction"}, arn))
		permissions[*arn] = policy
	} else {
		permissions[*arn] = awslambda.NewCfnPermission(stack, jsii.String(d.uniqueID("Invoke")+(*fn.Node().Addr())[:18]), &awslambda.CfnPermissionProps{
			Action: jsii.String("lambda:InvokeFunction"), FunctionName: arn, Principal: d.dispatcherRoleARN,
		})
	}
	return permissions[*arn]
}

// targetPolicy returns the policy for the target that follows n others. The first targets are in an inline policy, the
// others in managed ones.
func (s *Spillway) targetPolicy(n int) targetPolicy {
	role := s.Functions[Consume].Role()
	if n == 0 {
		s.targets = s.independentPolicy("Targets", role)
	} else if n%targetsPerPolicy == 0 {
		s.targets = awsiam.NewManagedPolicy(s.Construct, jsii.Sprintf("Targets%d", n/targetsPerPolicy), &awsiam.ManagedPolicyProps{
			Roles: &[]awsiam.IRole{role},
		})
	}
	return s.targets
}

// allowDispatch grants the rights to invoke the consume function, which does not exist yet when the roles are created.
func (s *Spillway) allowDispatch() {
	for _, f := range Functions() {
		for _, r := range Rights(f) {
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
