package spillway

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsiam"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/internal/aws/grant"
	"github.com/spillway-mq/spillway/pkg/httpapi"
)

// Grant gives grantee a right on these topics and links. A name may end in * to stand for a prefix, as in "shop.*".
//
// IAM sees only the method and the path of a request, so the grant leaves out the routes on which it would allow more
// than a token with the right can do. docs/reference/aws.md lists them. Routes that list or can name other topics need
// the name "*".
//
// Grants that exceed the grantee's inline policy go into managed policies. The synthesis fails if IAM could not attach
// them all. With Props.FunctionURLs, every grant also applies at the native API's URL, if the grantee is a role or user
// of a stack in this region. With Props.JWT, grants apply only there.
func (d *Deployment) Grant(grantee awsiam.IGrantable, right httpapi.Right, names ...string) {
	g, err := grant.ForRight(right)
	if len(names) == 0 {
		err = errors.Join(err, errors.New(`no name is given; "*" stands for all topics`))
	}
	for _, name := range names {
		if !*awscdk.Token_IsUnresolved(name) {
			err = errors.Join(err, grant.ValidateName(name))
		}
	}
	if err == nil && d.granteeOf(grantee).plan.Principal == "" && g.NeedsRecord(names...) {
		err = fmt.Errorf("the right %s on %s needs a role or user of a stack in this region, because IAM alone would allow more",
			right, strings.Join(names, ", "))
	}
	if err != nil {
		d.grantError("Grant: " + err.Error())
		return
	}
	d.allow(grantee, names, func(p *grant.Plan) { p.Add(g, names...) })
}

// GrantProduce lets grantee send messages to these topics, also by reference or with a delay. Replacing, editing and
// canceling named and delayed messages needs Grant with httpapi.RightProduce.
//
// In this and the following grants, a name may contain the wildcards * and ? anywhere. The functions reject any other
// route that the wildcards match in IAM.
func (d *Deployment) GrantProduce(grantee awsiam.IGrantable, topics ...string) {
	d.grant(grantee, grant.Produce(), topics)
}

// GrantConsume lets grantee consume from all subscriptions of these topics, but neither create, change nor seek them.
func (d *Deployment) GrantConsume(grantee awsiam.IGrantable, topics ...string) {
	d.grant(grantee, grant.Consume(), topics)
}

// GrantRead lets grantee read these topics as logs, alone or in any reader group, which it may create but not delete.
func (d *Deployment) GrantRead(grantee awsiam.IGrantable, topics ...string) {
	d.grant(grantee, grant.Read(), topics)
}

// GrantReadOnly lets grantee make the requests that change nothing for these topics and links, as a token with the right
// read can. It leaves out the routes of triggers, which show a webhook's whole URL. The name "*" also allows the
// overview, and the lists of topics, events, dependents and dead-letter sources, which IAM cannot limit to some topics.
func (d *Deployment) GrantReadOnly(grantee awsiam.IGrantable, topics ...string) {
	d.grant(grantee, grant.ReadOnly(), topics)
}

// GrantMonitor lets grantee read the counts and settings of these topics and links, but no content of messages. The name
// "*" also allows the overview, which has the counts and problems of all subscriptions, and the lists of topics,
// events, dependents and dead-letter sources.
//
// It allows less than a token with the right monitor. IAM allows or denies a whole route, so the grant leaves out
// subscriptions, pending messages, triggers, schedules and redrives, whose responses can contain keys or failure reasons.
//
// In IAM alone, a name with a wildcard would also allow reading messages. Such a name is therefore an error unless the
// functions can check the grantee's requests, which requires a role or user of a stack in this region.
func (d *Deployment) GrantMonitor(grantee awsiam.IGrantable, topics ...string) {
	if d.granteeOf(grantee).plan.Principal == "" && slices.ContainsFunc(topics, grant.HasWildcard) {
		d.grantError("GrantMonitor with a wildcard needs a role or user of a stack in this region; any other grantee could also read messages")
		return
	}
	d.grant(grantee, grant.Monitor(), topics)
}

// GrantPause lets grantee pause and resume these topics and their subscriptions.
func (d *Deployment) GrantPause(grantee awsiam.IGrantable, topics ...string) {
	d.grant(grantee, grant.Pause(), topics)
}

// GrantPurge lets grantee purge these topics and their subscriptions, and count the messages first with a dry run.
func (d *Deployment) GrantPurge(grantee awsiam.IGrantable, topics ...string) {
	d.grant(grantee, grant.Purge(), topics)
}

// GrantFence lets grantee become the exclusive writer of these topics, and clear their fencing tokens.
func (d *Deployment) GrantFence(grantee awsiam.IGrantable, topics ...string) {
	d.grant(grantee, grant.Fence(), topics)
}

// GrantLink lets grantee read and delete these links, and point them to any topic. Permissions apply to the name in a
// request, so anyone with permissions on a link has them on its target.
func (d *Deployment) GrantLink(grantee awsiam.IGrantable, links ...string) {
	d.grant(grantee, grant.Link(), links)
}

// GrantRoutes lets grantee call routes that no other grant covers, such as "GET /v1/topics/shop.*/triggers" or "* /v1/topics/shop.*".
// Here a wildcard also matches slashes, as in any IAM policy.
func (d *Deployment) GrantRoutes(grantee awsiam.IGrantable, routes ...string) {
	for _, route := range routes {
		if method, path, _ := strings.Cut(route, " "); method == "" || !strings.HasPrefix(path, "/") {
			d.grantError(fmt.Sprintf("route %q must be a method and a path, as in \"GET /v1/topics\"", route))
			return
		}
	}
	d.allow(grantee, namesInRoutes(routes), func(p *grant.Plan) { p.AddWide(routes...) })
}

func (d *Deployment) grant(grantee awsiam.IGrantable, g grant.Grant, names []string) {
	if d.granteeOf(grantee).plan.Principal == "" && (slices.ContainsFunc(names, grant.HasWildcard) || g.NeedsRecord(names...)) {
		awscdk.Annotations_Of(d.scope).AddWarningV2(jsii.String("spillway:wideGrant"), jsii.String(
			"a grant's wildcards also allow the routes below what they name, because the grantee is not a role or user "+
				"of a stack in this region. Grant to the role or user itself"), nil)
	}
	d.allow(grantee, names, func(p *grant.Plan) { p.Add(g, names...) })
}

// allow extends the plan of a grantee, and updates its policies and records. names are those that the grant is about.
func (d *Deployment) allow(grantable awsiam.IGrantable, names []string, extend func(*grant.Plan)) {
	tokens, functionURLs := d.own != nil && d.own.props.JWT != nil, d.own != nil && *d.own.props.FunctionURLs
	if tokens && !functionURLs {
		d.grantError("no rights can be granted in IAM: callers are authorized by tokens (Props.JWT)")
		return
	}
	g := d.granteeOf(grantable)
	if functionURLs {
		d.own.allowFunctionURL(g)
	}
	g.extendPlan(extend)
	d.updateRecords(g)
	if !tokens {
		d.updatePolicies(g)
	}
	g.nameImportedPolicy()
	d.awaitPrerequisites(grantable, g, names)
}

func (d *Deployment) grantError(message string) { awscdk.Annotations_Of(d.scope).AddError(&message) }
