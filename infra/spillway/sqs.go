package spillway

import (
	"strings"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsapigatewayv2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsiam"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/internal/lib/awsarn"
)

func isSecret(arn string) bool {
	return awsarn.IsSecret(arn) || *awscdk.Token_IsUnresolved(arn)
}

// addSQS adds the routes of the SQS and SNS APIs. They have no authorizer, because the IAM authorizer requires signatures for
// execute-api and their clients sign for sqs or sns. The function and its alarms exist even without the routes, because a
// resource in the release template cannot depend on two settings.
func (s *Spillway) addSQS() {
	if s.props.SQSKeys == "" {
		return
	}
	awsiam.NewPolicy(s.Construct, jsii.String("SqsKeys"), &awsiam.PolicyProps{
		Document: policy(allow([]string{"secretsmanager:GetSecretValue"}, &s.props.SQSKeys)),
		// Consume suspends the SNS subscriptions of a removed key, and the leader reports them.
		Roles: &[]awsiam.IRole{s.Functions[SQS].Role(), s.Functions[Consume].Role(), s.Functions[Leader].Role()},
	})
	if *s.props.FunctionURLs {
		s.addSQSFunctionURL()
	}
	integration := s.integration(SQS)
	limits, ids := map[string]any{}, []string{}
	for _, key := range []string{
		"POST /", "GET /",
		// Queue URLs. These also match ElasticMQ's /queue/NAME.
		"POST /{account}/{queue}", "GET /{account}/{queue}",
		// SNS's certificate. API Gateway cannot match a part of a name, so the function rejects other names.
		"GET /{account}",
		// LocalStack's queue URLs.
		"POST /queue/{region}/{account}/{queue}", "GET /queue/{region}/{account}/{queue}",
	} {
		method, path, _ := strings.Cut(key, " ")
		route := s.addRoutes(&awsapigatewayv2.AddRoutesOptions{
			Path: &path, Methods: &[]awsapigatewayv2.HttpMethod{awsapigatewayv2.HttpMethod(method)},
			Integration: integration, Authorizer: awsapigatewayv2.NewHttpNoneAuthorizer(), AuthorizationScopes: &[]*string{},
		})[0]
		s.accept(route, finding{
			rule: "AwsSolutions-APIG4",
			why: "The function serves only the SQS and SNS APIs, and checks SigV4 against the keys in a secret. " +
				"SNS's certificate is public, and a confirmation carries its own token.",
		})
		limits[key] = map[string]any{"ThrottlingRateLimit": s.props.SQSRateLimit, "ThrottlingBurstLimit": s.props.SQSBurstLimit}
		ids = append(ids, *route.RouteId())
	}
	// A route must exist before its settings, so the description refers to the routes to order their creation. Unlike
	// DependsOn, a reference can be conditional in the release template.
	s.stageResource().SetDescription(jsii.String("With limits for the SQS routes " + strings.Join(ids, " ")))
	s.stageResource().SetRouteSettings(limits)
}
