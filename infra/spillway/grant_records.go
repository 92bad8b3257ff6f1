package spillway

import (
	"encoding/json"
	"slices"
	"strings"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsiam"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsssm"
	"github.com/aws/constructs-go/constructs/v10"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/internal/aws/grant"
)

// maxRecordBytes leaves space in a parameter's 4 KB for resolved tokens, such as the principal's ARN.
const maxRecordBytes = 3000

// grantParameter is a Parameter Store parameter that holds one record for the functions' grant check (package grant).
// It belongs to the principal's stack: if the functions' settings named a role of another stack, the two stacks would
// depend on each other.
type grantParameter struct {
	resource awsssm.CfnParameter
	record   grant.Record
}

// recordGrant adds the patterns of r to the parameters of a principal.
func (d *Deployment) recordGrant(principal awsiam.IPrincipal, r grant.Record) {
	scope, arn := d.grantScope(principal)
	if scope == nil {
		if slices.ContainsFunc(r.Narrow, func(pattern string) bool { return strings.ContainsAny(pattern, "*?") }) {
			awscdk.Annotations_Of(d.scope).AddWarningV2(jsii.String("spillway:wideGrant"), jsii.String(
				"a grant's wildcards also allow the routes below what they name, because the grantee is not a role or user "+
					"of a stack in this region. Grant to the role or user itself"), nil)
		}
		return
	}
	if d.grants == nil {
		d.grants = make(map[string][]*grantParameter)
	}
	if d.own != nil {
		d.own.allowReadingGrants()
	}
	for _, pattern := range r.Narrow {
		p := d.parameterWithCapacity(scope, arn, pattern)
		p.record.Narrow = append(p.record.Narrow, pattern)
	}
	for _, pattern := range r.Wide {
		p := d.parameterWithCapacity(scope, arn, pattern)
		p.record.Wide = append(p.record.Wide, pattern)
	}
	for _, p := range d.grants[*scope.Node().Addr()] {
		p.resource.SetValue(jsii.String(p.value()))
	}
}

// grantScope returns the construct and the ARN of a principal. It returns nil if the functions could not identify the
// principal in a request or could not read its parameters.
func (d *Deployment) grantScope(principal awsiam.IPrincipal) (scope constructs.IConstruct, arn string) {
	if _, isGroup := principal.(awsiam.IGroup); isGroup || !*constructs.Construct_IsConstruct(principal) {
		return nil, ""
	}
	jsii.UnsafeCast(principal, &scope) // imported roles have no public class
	arns := (*principal.PolicyFragment().PrincipalJson())["AWS"]
	theirs, ours := awscdk.Stack_Of(scope).Region(), awscdk.Stack_Of(d.scope).Region()
	otherRegion := *theirs != *ours && !*awscdk.Token_IsUnresolved(theirs) && !*awscdk.Token_IsUnresolved(ours)
	if arns == nil || len(*arns) != 1 || strings.Contains(*(*arns)[0], ":group/") || otherRegion {
		return nil, ""
	}
	return scope, *(*arns)[0]
}

// parameterWithCapacity returns the principal's last parameter, or a new one if the pattern does not fit.
func (d *Deployment) parameterWithCapacity(scope constructs.IConstruct, arn, pattern string) *grantParameter {
	addr := *scope.Node().Addr()
	have := d.grants[addr]
	if n := len(have); n > 0 && len(have[n-1].value())+len(pattern) < maxRecordBytes {
		return have[n-1]
	}
	stack := awscdk.Stack_Of(scope)
	id := jsii.Sprintf("SpillwayGrants%s%s%d", (*d.scope.Node().Addr())[:10], addr[:18], len(have))
	p := &grantParameter{record: grant.Record{Principal: arn}}
	p.resource = awsssm.NewCfnParameter(stack, id, &awsssm.CfnParameterProps{
		Name: jsii.String(d.grantsPath() + "/" + *id), Type: jsii.String("String"), Value: jsii.String(p.value()),
		Description: jsii.String("Routes of Spillway that a role or user was granted"),
	})
	d.grants[addr] = append(have, p)
	return p
}

func (p *grantParameter) value() string {
	text, err := json.Marshal(p.record)
	if err != nil {
		panic(err) // strings always encode
	}
	return string(text)
}

func (d *Deployment) grantsPath() string { return "/spillway/" + *d.apiID + "/grants" }

// allowReadingGrants enables the grant check in the functions that need it. The CDK updates their policies before the
// functions.
func (s *Spillway) allowReadingGrants() {
	if s.readsGrants {
		return
	}
	s.readsGrants = true
	arn := s.stack.FormatArn(&awscdk.ArnComponents{
		Service: jsii.String("ssm"), Resource: jsii.String("parameter"), ResourceName: jsii.String(s.grantsPath()[1:]),
	})
	for _, f := range []Function{Consume, Leader} {
		s.Functions[f].AddEnvironment(jsii.String("SPILLWAY_GRANTS"), jsii.String(s.grantsPath()), nil)
		s.Functions[f].AddToRolePolicy(allow([]string{"ssm:GetParametersByPath"}, arn))
	}
}
