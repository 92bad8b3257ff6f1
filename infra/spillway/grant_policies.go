package spillway

import (
	"math"
	"slices"
	"strings"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsiam"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsssm"
	"github.com/aws/constructs-go/constructs/v10"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/internal/aws/grant"
)

// inlineSizeKey is the type of the metadata in which a principal's construct counts the characters that grants take of its
// inline policy. It is kept there because several deployments may grant to the same principal.
const inlineSizeKey = "spillway:inlinePolicySize"

// principalKind is the kind of an IAM identity, as it appears in its ARN.
type principalKind string

const (
	kindRole  principalKind = "role"
	kindUser  principalKind = "user"
	kindGroup principalKind = "group"
)

// grantee holds the plan of one principal, and the resources that implement it so far.
type grantee struct {
	principal awsiam.IPrincipal
	// scope is nil if the principal is not a role, user or group, so that no managed policy can be attached to it.
	scope constructs.Construct
	kind  principalKind
	plan  grant.Plan

	// inline is the number of the plan's inline patterns that the principal's policy has.
	inline     int
	managed    []*managedPolicy
	parameters []awsssm.CfnParameter
}

// managedPolicy has one statement, with the first patterns of one of the plan's managed policies.
type managedPolicy struct {
	resource  awsiam.ManagedPolicy
	statement awsiam.PolicyStatement
	patterns  int
}

func (d *Deployment) api() grant.API {
	stack := awscdk.Stack_Of(d.scope)
	return grant.API{Partition: *stack.Partition(), Region: *stack.Region(), Account: *stack.Account(), ID: *d.apiID}
}

// granteeOf returns the state of a principal. Its plan has no ARN if the functions could not identify the principal in a
// request or could not read its records.
func (d *Deployment) granteeOf(grantable awsiam.IGrantable) *grantee {
	g := &grantee{principal: grantable.GrantPrincipal()}
	if !*constructs.Construct_IsConstruct(g.principal) {
		return g
	}
	jsii.UnsafeCast(g.principal, &g.scope) // imported roles have no public class
	address := *g.scope.Node().Addr()
	if known := d.grantees[address]; known != nil {
		return known
	}
	arns := (*g.principal.PolicyFragment().PrincipalJson())["AWS"]
	if arns == nil || len(*arns) != 1 {
		return &grantee{principal: g.principal}
	}
	arn := *(*arns)[0]
	g.kind = kindOf(g.principal, arn)
	theirs, ours := awscdk.Stack_Of(g.scope).Region(), awscdk.Stack_Of(d.scope).Region()
	otherRegion := *theirs != *ours && !*awscdk.Token_IsUnresolved(theirs) && !*awscdk.Token_IsUnresolved(ours)
	if g.kind != kindGroup && !otherRegion {
		g.plan.Principal = arn
	}
	if d.grantees == nil {
		d.grantees = make(map[string]*grantee)
	}
	d.grantees[address] = g
	return g
}

func kindOf(principal awsiam.IPrincipal, arn string) principalKind {
	if _, ok := principal.(awsiam.IGroup); ok || strings.Contains(arn, ":group/") {
		return kindGroup
	}
	if _, ok := principal.(awsiam.IUser); ok || strings.Contains(arn, ":user/") {
		return kindUser
	}
	return kindRole
}

// extendPlan applies extend with the space that all deployments have left in the inline policy.
func (g *grantee) extendPlan(extend func(*grant.Plan)) {
	if g.scope == nil {
		g.plan.InlineSize = math.MaxInt
		extend(&g.plan)
		return
	}
	free := map[principalKind]int{kindRole: grant.RoleInlineSize, kindUser: grant.UserInlineSize, kindGroup: grant.GroupInlineSize}[g.kind]
	for _, entry := range *g.scope.Node().Metadata() {
		if size, ok := entry.Data.(float64); ok && *entry.Type == inlineSizeKey {
			free -= int(size)
		}
	}
	g.plan.InlineSize = free
	extend(&g.plan)
	if taken := free - g.plan.InlineSize; taken > 0 {
		g.scope.Node().AddMetadata(jsii.String(inlineSizeKey), taken, nil)
	}
}

// updatePolicies adds the patterns of the plan that the grantee's policies do not have yet.
func (d *Deployment) updatePolicies(g *grantee) {
	api := d.api()
	// The CDK splits a policy that is too large only between statements.
	const patternsPerStatement = 20
	for patterns := range slices.Chunk(g.plan.Inline[g.inline:], patternsPerStatement) {
		awsiam.Grant_AddToPrincipal(&awsiam.GrantOnPrincipalOptions{
			Grantee: g.principal, Actions: jsii.Strings(grant.Action), ResourceArns: new(resources(patterns, api.InlineARN)),
		})
	}
	g.inline = len(g.plan.Inline)
	for i, patterns := range g.plan.Managed {
		if i == len(g.managed) {
			d.addManagedPolicy(g)
		}
		m := g.managed[i]
		m.statement.AddResources(resources(patterns[m.patterns:], api.ManagedARN)...)
		m.patterns = len(patterns)
		for _, parameter := range g.parameters {
			m.resource.Node().AddDependency(parameter)
		}
	}
}

// nameImportedPolicy makes the inline policy of an imported principal unique to the stack. The CDK names it after construct paths, so the
// stacks of one app would overwrite and delete each other's. A name that the app has chosen with DefaultPolicyName stays.
func (g *grantee) nameImportedPolicy() {
	if g.scope == nil || *awscdk.Resource_IsOwnedResource(g.scope) {
		return
	}
	for _, child := range *g.scope.Node().Children() {
		policy, ok := child.Node().DefaultChild().(awsiam.CfnPolicy)
		if ok && strings.HasPrefix(strings.TrimPrefix(*child.Node().Id(), "Default"), "Policy") {
			// The stack's name could be too long, so this is the last part of its ID.
			stackID := awscdk.Fn_Select(jsii.Number(2), awscdk.Fn_Split(jsii.String("/"), awscdk.Aws_STACK_ID(), nil))
			policy.SetPolicyName(jsii.Sprintf("Policy%s-%s", (*child.Node().Addr())[:18], *stackID))
		}
	}
}

func resources(patterns []string, arn func(string) string) []*string {
	arns := make([]*string, len(patterns))
	for i, pattern := range patterns {
		arns[i] = jsii.String(arn(pattern))
	}
	return arns
}

// addManagedPolicy attaches another policy, which is deployed before the previous one (see grant.Plan).
func (d *Deployment) addManagedPolicy(g *grantee) {
	m := &managedPolicy{statement: awsiam.NewPolicyStatement(&awsiam.PolicyStatementProps{Actions: jsii.Strings(grant.Action)})}
	n := len(g.managed)
	m.resource = awsiam.NewManagedPolicy(g.scope, jsii.Sprintf("SpillwayGrants%s%d", d.shortAddress(), n), &awsiam.ManagedPolicyProps{
		Description: jsii.String("Routes of Spillway"), Statements: &[]awsiam.PolicyStatement{m.statement},
	})
	g.attach(m.resource)
	if n > 0 {
		g.managed[n-1].resource.Node().AddDependency(m.resource)
	} else {
		awscdk.Aspects_Of(g.scope).Add(&deployAfter{first: m.resource}, &awscdk.AspectOptions{Priority: awscdk.AspectPriority_DEFAULT()})
		g.scope.Node().AddValidation(&policyLimit{g})
	}
	g.managed = append(g.managed, m)
}

// attach makes the policy name the principal. If a role named the policy, it would depend on its own records.
func (g *grantee) attach(policy awsiam.ManagedPolicy) {
	switch g.kind {
	case kindUser:
		var user awsiam.IUser
		jsii.UnsafeCast(g.principal, &user)
		policy.AttachToUser(user)
	case kindGroup:
		var group awsiam.IGroup
		jsii.UnsafeCast(g.principal, &group)
		policy.AttachToGroup(group)
	case kindRole:
		var role awsiam.IRole
		jsii.UnsafeCast(g.principal, &role)
		if *awsiam.Role_IsRole(role) {
			policy.AttachToRole(role)
		} else {
			role.AddManagedPolicy(policy) // an imported role does the same, unless it is immutable
		}
	}
}

// deployAfter is an aspect that makes the CDK's policies of a principal wait for the first managed policy, which may take
// over patterns from them. The CDK creates some of them only during the synthesis.
type deployAfter struct{ first awsiam.ManagedPolicy }

// Visit implements awscdk.IAspect.
func (a *deployAfter) Visit(node constructs.IConstruct) {
	_, inline := node.(awsiam.Policy)
	if inline || strings.HasPrefix(*node.Node().Id(), "OverflowPolicy") {
		node.Node().AddDependency(a.first)
	}
}

// policyLimit is a validation that counts the managed policies of a grantee when the app is complete.
type policyLimit struct{ grantee *grantee }

// Validate implements constructs.IValidation.
func (l *policyLimit) Validate() *[]*string {
	scope, attached := l.grantee.scope, 0
	for _, child := range *scope.Node().Children() {
		if _, ok := child.(awsiam.ManagedPolicy); ok {
			attached++
		}
	}
	if own, ok := scope.Node().DefaultChild().(interface{ ManagedPolicyArns() *[]*string }); ok && own.ManagedPolicyArns() != nil {
		arns, _ := awscdk.Stack_Of(scope).Resolve(own.ManagedPolicyArns(), nil).([]any)
		attached += len(arns)
	}
	if err := l.grantee.plan.CheckLimits(attached - len(l.grantee.managed)); err != nil {
		return jsii.Strings("spillway: " + err.Error())
	}
	return &[]*string{}
}
