package spillway

import (
	"slices"
	"strings"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsiam"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/internal/aws/grant"
)

// GrantProduce lets grantee produce to these topics, also by reference. In this and the following grants, a name may
// contain the wildcards * and ?, as in "shop.*". The functions reject any other route that the wildcards match in IAM.
func (s *Spillway) GrantProduce(grantee awsiam.IGrantable, topics ...string) {
	s.grant(grantee, topics, "GET ", "POST /messages", "POST /uploads", "POST /references")
}

// GrantConsume lets grantee consume from all subscriptions of these topics, but neither create, change nor seek them.
func (s *Spillway) GrantConsume(grantee awsiam.IGrantable, topics ...string) {
	s.grant(grantee, topics, "GET ", "GET /subscriptions/*",
		"POST /subscriptions/*/claims", "POST /subscriptions/*/ack", "POST /subscriptions/*/release", "POST /subscriptions/*/extend")
}

// GrantRead lets grantee read these topics as logs, alone or in any reader group, which it may create but not delete.
func (s *Spillway) GrantRead(grantee awsiam.IGrantable, topics ...string) {
	s.grant(grantee, topics, "GET ", "GET /segments/*/records", "POST /follow", "POST /poll", "GET /readers/*",
		"POST /readers/*/join", "POST /readers/*/heartbeat", "POST /readers/*/checkpoint", "POST /readers/*/leave")
}

// GrantPause lets grantee pause and resume these topics and their subscriptions.
func (s *Spillway) GrantPause(grantee awsiam.IGrantable, topics ...string) {
	s.grant(grantee, topics, "POST /pause", "POST /resume", "POST /subscriptions/*/pause", "POST /subscriptions/*/resume")
}

// GrantPurge lets grantee purge these topics and their subscriptions.
func (s *Spillway) GrantPurge(grantee awsiam.IGrantable, topics ...string) {
	s.grant(grantee, topics, "POST /purge", "POST /subscriptions/*/purge")
}

// GrantFence lets grantee become the exclusive writer of these topics, and clear their fencing tokens.
func (s *Spillway) GrantFence(grantee awsiam.IGrantable, topics ...string) {
	s.grant(grantee, topics, "PUT /fence")
}

// GrantLink lets grantee read and delete these links, and point them to any topic. Permissions apply to the name in a
// request, so anyone with permissions on a link has them on its target.
func (s *Spillway) GrantLink(grantee awsiam.IGrantable, links ...string) {
	s.grantBelow(grantee, "/v1/links/", links, "GET ", "PUT ", "DELETE ")
}

// GrantRoutes lets grantee call routes that no other grant covers, such as "GET /v1/topics/shop.*/triggers" or "* /v1/topics/shop.*".
// Here a wildcard also matches slashes, as in any IAM policy.
func (s *Spillway) GrantRoutes(grantee awsiam.IGrantable, routes ...string) {
	for _, route := range routes {
		if method, path, _ := strings.Cut(route, " "); method == "" || !strings.HasPrefix(path, "/") {
			awscdk.Annotations_Of(s.Construct).AddError(jsii.Sprintf("route %q must be a method and a path, as in \"GET /v1/topics\"", route))
			return
		}
	}
	s.allowRoutes(grantee, grant.Record{Wide: routes})
}

// grant allows the given routes, as "METHOD PATH", under each topic.
func (s *Spillway) grant(grantee awsiam.IGrantable, topics []string, calls ...string) {
	s.grantBelow(grantee, "/v1/topics/", topics, calls...)
}

func (s *Spillway) grantBelow(grantee awsiam.IGrantable, prefix string, names []string, calls ...string) {
	var routes []string
	for _, name := range names {
		for _, call := range calls {
			method, path, _ := strings.Cut(call, " ")
			routes = append(routes, method+" "+prefix+name+path)
		}
	}
	s.allowRoutes(grantee, grant.Record{Narrow: routes})
}

func (s *Spillway) allowRoutes(grantee awsiam.IGrantable, r grant.Record) {
	if s.props.JWT != nil {
		awscdk.Annotations_Of(s.Construct).AddError(jsii.String("no rights can be granted in IAM: callers are authorized by tokens (Props.JWT)"))
		return
	}
	var arns []*string
	for _, route := range slices.Concat(r.Narrow, r.Wide) {
		method, path, _ := strings.Cut(route, " ")
		if method == "*" {
			method = "ANY" // the CDK writes ANY as the wildcard
		}
		arns = append(arns, s.API.ArnForExecuteApi(&method, &path, s.Stage.StageName()))
	}
	awsiam.Grant_AddToPrincipal(&awsiam.GrantOnPrincipalOptions{
		Grantee: grantee, Actions: jsii.Strings("execute-api:Invoke"), ResourceArns: &arns,
	})
	s.recordGrant(grantee.GrantPrincipal(), r)
}
