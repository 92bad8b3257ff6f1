package spillway

import (
	"regexp"
	"slices"
	"strings"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsiam"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/internal/aws/grant"
	"github.com/spillway-mq/spillway/pkg/httpapi"
)

// Grant lets grantee use a right for these topics.
func (d *Deployment) Grant(grantee awsiam.IGrantable, right httpapi.Right, names ...string) {
	var operations []string
	for _, r := range httpapi.Routes() {
		if r.Function != "" && strings.Contains(r.Pattern, "{topic}") && (right == httpapi.RightAdmin || slices.Contains(r.Rights, right)) {
			operations = append(operations, r.Operation)
		}
	}
	d.grantOperations(grantee, names, operations)
}

// GrantProduce lets grantee produce to these topics, also by reference. In this and the following grants, a name may
// contain the wildcards * and ?, as in "shop.*". The functions reject any other route that the wildcards match in IAM.
//
// With Props.FunctionURLs, every grant also applies at the native API's URL, if the grantee is a role or user of a stack
// in this region. With Props.JWT, grants apply only there.
func (d *Deployment) GrantProduce(grantee awsiam.IGrantable, topics ...string) {
	d.grant(grantee, topics, "GET ", "POST /messages", "POST /raw", "POST /uploads", "POST /references")
}

// GrantConsume lets grantee consume from all subscriptions of these topics, but neither create, change nor seek them.
func (d *Deployment) GrantConsume(grantee awsiam.IGrantable, topics ...string) {
	d.grant(grantee, topics, "GET ", "GET /subscriptions/*",
		"POST /subscriptions/*/claims", "POST /subscriptions/*/ack", "POST /subscriptions/*/release", "POST /subscriptions/*/extend")
}

// GrantRead lets grantee read these topics as logs, alone or in any reader group, which it may create but not delete.
func (d *Deployment) GrantRead(grantee awsiam.IGrantable, topics ...string) {
	d.grant(grantee, topics, "GET ", "GET /segments/*/records", "POST /follow", "POST /poll", "GET /readers/*",
		"POST /readers/*/join", "POST /readers/*/heartbeat", "POST /readers/*/checkpoint", "POST /readers/*/leave")
}

// GrantReadOnly lets grantee make the requests that change nothing for these topics and links, as a token with the right
// read can. It leaves out the routes of triggers, which show a webhook's whole URL. The name "*" also allows the
// overview, and the lists of topics, events, dependents and dead-letter sources, which IAM cannot limit to some topics.
//
// Each name takes about 2.8 KB of a policy, more than the inline policies of an IAM user can hold. Grant to a role.
func (d *Deployment) GrantReadOnly(grantee awsiam.IGrantable, topics ...string) {
	d.grantOperations(grantee, topics, slices.Concat(monitorOperations(), []string{
		"listSubscriptions", "getSubscription", "listPending", "getMessageStatus", "listSchedules", "getSchedule", "listRedrives", "getRedrive",
		"peek", "getMessage", "readRecords", "follow", "pollSegments", "listDelayed", "getDelayed", "getNamed",
		"listDeadLetters", "listDeadLetterReasons", "dryRunSubscription", "dryRunRedrive",
	}))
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
	if scope, _ := d.grantScope(grantee.GrantPrincipal()); scope == nil && strings.ContainsAny(strings.Join(topics, ""), "*?") {
		awscdk.Annotations_Of(d.scope).AddError(jsii.String(
			"GrantMonitor with a wildcard needs a role or user of a stack in this region; any other grantee could also read messages"))
		return
	}
	d.grantOperations(grantee, topics, monitorOperations())
}

// monitorOperations lists the operations whose responses never contain the content of a message, whoever calls them.
func monitorOperations() []string {
	return []string{"getTopic", "getLink", "listSegments", "listReaderGroups", "getReaderGroup", "dryRunTopic"}
}

var pathParameter = regexp.MustCompile(`\{\w+\}`)

// grantOperations allows the routes of these operations for each name. Each name gets a statement of its own, because
// the CDK splits a policy that is too large only between statements.
func (d *Deployment) grantOperations(grantee awsiam.IGrantable, names, operations []string) {
	for _, name := range names {
		var routes []string
		for _, r := range httpapi.Routes() {
			if slices.Contains(operations, r.Operation) {
				path := pathParameter.ReplaceAllStringFunc(r.Pattern, func(parameter string) string {
					if parameter == "{topic}" || parameter == "{link}" {
						return name
					}
					return "*"
				})
				routes = append(routes, r.Method+" "+path)
			}
		}
		d.allowRoutes(grantee, grant.Record{Narrow: routes})
	}
	general := []string{"GET /v1/identity"}
	if slices.Contains(names, "*") {
		general = append(general, "GET /v1/overview", "GET /v1/topics", "GET /v1/events", "GET /v1/servers",
			"GET /v1/topics/*/dead-letter-sources", "GET /v1/topics/*/dependents")
	}
	d.allowRoutes(grantee, grant.Record{Narrow: general})
}

// GrantPause lets grantee pause and resume these topics and their subscriptions.
func (d *Deployment) GrantPause(grantee awsiam.IGrantable, topics ...string) {
	d.grant(grantee, topics, "POST /pause", "POST /resume", "POST /subscriptions/*/pause", "POST /subscriptions/*/resume")
}

// GrantPurge lets grantee purge these topics and their subscriptions, and count the messages first with a dry run.
func (d *Deployment) GrantPurge(grantee awsiam.IGrantable, topics ...string) {
	d.grant(grantee, topics, "POST /purge", "POST /subscriptions/*/purge", "POST /dry-run", "POST /subscriptions/*/dry-run")
}

// GrantFence lets grantee become the exclusive writer of these topics, and clear their fencing tokens.
func (d *Deployment) GrantFence(grantee awsiam.IGrantable, topics ...string) {
	d.grant(grantee, topics, "PUT /fence")
}

// GrantLink lets grantee read and delete these links, and point them to any topic. Permissions apply to the name in a
// request, so anyone with permissions on a link has them on its target.
func (d *Deployment) GrantLink(grantee awsiam.IGrantable, links ...string) {
	d.grantBelow(grantee, "/v1/links/", links, "GET ", "PUT ", "DELETE ")
}

// GrantRoutes lets grantee call routes that no other grant covers, such as "GET /v1/topics/shop.*/triggers" or "* /v1/topics/shop.*".
// Here a wildcard also matches slashes, as in any IAM policy.
func (d *Deployment) GrantRoutes(grantee awsiam.IGrantable, routes ...string) {
	for _, route := range routes {
		if method, path, _ := strings.Cut(route, " "); method == "" || !strings.HasPrefix(path, "/") {
			awscdk.Annotations_Of(d.scope).AddError(jsii.Sprintf("route %q must be a method and a path, as in \"GET /v1/topics\"", route))
			return
		}
	}
	d.allowRoutes(grantee, grant.Record{Wide: routes})
}

// grant allows the given routes, as "METHOD PATH", under each topic.
func (d *Deployment) grant(grantee awsiam.IGrantable, topics []string, calls ...string) {
	d.grantBelow(grantee, "/v1/topics/", topics, calls...)
}

func (d *Deployment) grantBelow(grantee awsiam.IGrantable, prefix string, names []string, calls ...string) {
	var routes []string
	for _, name := range names {
		for _, call := range calls {
			method, path, _ := strings.Cut(call, " ")
			routes = append(routes, method+" "+prefix+name+path)
		}
	}
	d.allowRoutes(grantee, grant.Record{Narrow: routes})
}

func (d *Deployment) allowRoutes(grantee awsiam.IGrantable, r grant.Record) {
	tokens, functionURLs := d.own != nil && d.own.props.JWT != nil, d.own != nil && *d.own.props.FunctionURLs
	if tokens && !functionURLs {
		awscdk.Annotations_Of(d.scope).AddError(jsii.String("no rights can be granted in IAM: callers are authorized by tokens (Props.JWT)"))
		return
	}
	if !tokens {
		d.allowGatewayRoutes(grantee, r)
	}
	if functionURLs {
		d.own.allowFunctionURL(grantee)
	}
	d.recordGrant(grantee.GrantPrincipal(), r)
}

func (d *Deployment) allowGatewayRoutes(grantee awsiam.IGrantable, r grant.Record) {
	var arns []*string
	for _, route := range slices.Concat(r.Narrow, r.Wide) {
		method, path, _ := strings.Cut(route, " ")
		if strings.EqualFold(method, "ANY") {
			method = "*"
		}
		arns = append(arns, awscdk.Stack_Of(d.scope).FormatArn(&awscdk.ArnComponents{
			Service: jsii.String("execute-api"), Resource: d.apiID, ResourceName: jsii.String("$default/" + method + path),
		}))
	}
	awsiam.Grant_AddToPrincipal(&awsiam.GrantOnPrincipalOptions{
		Grantee: grantee, Actions: jsii.Strings("execute-api:Invoke"), ResourceArns: &arns,
	})
}
