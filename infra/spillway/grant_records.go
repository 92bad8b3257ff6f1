package spillway

import (
	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsssm"
	"github.com/aws/jsii-runtime-go"
)

// updateRecords stores each record of a grantee's plan in a Parameter Store parameter, for the functions' check (package
// grant). The parameters belong to the grantee's stack: if the functions' settings named a role of another stack, the
// two stacks would depend on each other.
func (d *Deployment) updateRecords(g *grantee) {
	for i, record := range g.plan.Records {
		value := jsii.String(record.JSON())
		if i < len(g.parameters) {
			g.parameters[i].SetValue(value)
			continue
		}
		id := jsii.Sprintf("SpillwayGrants%s%s%d", d.shortAddress(), (*g.scope.Node().Addr())[:18], i)
		g.parameters = append(g.parameters, awsssm.NewCfnParameter(awscdk.Stack_Of(g.scope), id, &awsssm.CfnParameterProps{
			// The ID comes from construct paths, which are the same in each stack to which one app is deployed.
			Name: jsii.String(d.api().RecordsPath() + "/" + *awscdk.Aws_STACK_NAME() + "-" + *id), Type: jsii.String("String"), Value: value,
			Description: jsii.String("Routes of Spillway that a role or user was granted"),
		}))
		if i > 0 { // an inserted grant pushes patterns to the next record
			g.parameters[i-1].Node().AddDependency(g.parameters[i])
		}
	}
	if d.own != nil && len(g.parameters) > 0 {
		d.own.allowReadingGrants()
	}
}

// shortAddress distinguishes the resources of two deployments that grant to the same principal.
func (d *Deployment) shortAddress() string { return (*d.scope.Node().Addr())[:10] }

// allowReadingGrants enables the grant check in the functions that need it. The CDK updates their policies before the
// functions.
func (s *Spillway) allowReadingGrants() {
	if s.readsGrants {
		return
	}
	s.readsGrants = true
	arn := s.stack.FormatArn(&awscdk.ArnComponents{
		Service: jsii.String("ssm"), Resource: jsii.String("parameter"), ResourceName: jsii.String(s.api().RecordsPath()[1:]),
	})
	for _, f := range []Function{Consume, Leader} {
		s.Functions[f].AddEnvironment(jsii.String("SPILLWAY_GRANTS"), jsii.String(s.api().RecordsPath()), nil)
		s.Functions[f].AddToRolePolicy(allow([]string{"ssm:GetParametersByPath"}, arn))
	}
}
