package spillway

import (
	"strings"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsiam"
	"github.com/aws/jsii-runtime-go"
)

// GrantProduce lets grantee produce to these topics, also by reference. A name may have wildcards of IAM: "shop.*".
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

// grant allows calls, METHOD PATH, below topics.
func (s *Spillway) grant(grantee awsiam.IGrantable, topics []string, calls ...string) {
	if s.props.JWT != nil {
		awscdk.Annotations_Of(s.Construct).AddError(jsii.String("no rights can be granted in IAM: callers are authorized by tokens (Props.JWT)"))
		return
	}
	var routes []*string
	for _, topic := range topics {
		for _, call := range calls {
			method, path, _ := strings.Cut(call, " ")
			routes = append(routes, s.API.ArnForExecuteApi(&method, jsii.String("/v1/topics/"+topic+path), s.Stage.StageName()))
		}
	}
	awsiam.Grant_AddToPrincipal(&awsiam.GrantOnPrincipalOptions{
		Grantee: grantee, Actions: jsii.Strings("execute-api:Invoke"), ResourceArns: &routes,
	})
}
