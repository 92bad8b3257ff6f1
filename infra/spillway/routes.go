package spillway

import (
	"slices"
	"strings"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsapigatewayv2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsapigatewayv2authorizers"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsapigatewayv2integrations"
	"github.com/aws/aws-cdk-go/awscdk/v2/awslogs"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// routesOf returns the routes that f handles. There is no catch-all route: API Gateway rejects everything else without
// invoking a function.
func routesOf(f Function) []httpapi.Route {
	return slices.DeleteFunc(httpapi.Routes(), func(r httpapi.Route) bool { return r.Function != string(f) })
}

func (s *Spillway) addAPI() {
	props := &awsapigatewayv2.HttpApiProps{
		ApiName:            awscdk.Aws_STACK_NAME(), // need not be unique
		Description:        jsii.String("Spillway"),
		CreateDefaultStage: jsii.Bool(false),
		DefaultAuthorizer:  awsapigatewayv2authorizers.NewHttpIamAuthorizer(),
	}
	if j := s.props.JWT; j != nil {
		props.DefaultAuthorizer = awsapigatewayv2authorizers.NewHttpJwtAuthorizer(jsii.String("Tokens"), &j.Issuer,
			&awsapigatewayv2authorizers.HttpJwtAuthorizerProps{JwtAudience: jsii.Strings(j.Audience...)})
		if len(j.Scopes) > 0 {
			props.DefaultAuthorizationScopes = jsii.Strings(j.Scopes...)
		}
	}
	if len(s.props.CORSOrigins) > 0 {
		var methods []awsapigatewayv2.CorsHttpMethod
		for _, method := range httpapi.Methods() {
			methods = append(methods, awsapigatewayv2.CorsHttpMethod(method))
		}
		allowed, exposed := corsHeaders()
		props.CorsPreflight = &awsapigatewayv2.CorsPreflightOptions{
			AllowOrigins:  jsii.Strings(s.props.CORSOrigins...),
			AllowMethods:  &methods,
			AllowHeaders:  allowed,
			ExposeHeaders: exposed,
			MaxAge:        awscdk.Duration_Hours(jsii.Number(1)),
		}
	}
	s.API = awsapigatewayv2.NewHttpApi(s.Construct, jsii.String("Api"), props)
	for _, f := range Functions() {
		routes := routesOf(f)
		if len(routes) == 0 {
			continue
		}
		integration := s.integration(f)
		for _, r := range routes {
			s.addRoutes(&awsapigatewayv2.AddRoutesOptions{
				Path: jsii.String(r.Pattern), Methods: &[]awsapigatewayv2.HttpMethod{awsapigatewayv2.HttpMethod(r.Method)},
				Integration: integration,
			})
		}
	}
	s.addStage()
}

// routeLanes is the number of routes that CloudFormation creates concurrently. API Gateway's control plane accepts ten
// requests a second, so a stack that creates all routes at once fails.
const routeLanes = 4

// addRoutes adds routes, chaining their dependencies so that at most routeLanes are created at once.
func (s *Spillway) addRoutes(options *awsapigatewayv2.AddRoutesOptions) []awsapigatewayv2.HttpRoute {
	added := *s.API.AddRoutes(options)
	for _, route := range added {
		if n := len(s.routes); n >= routeLanes {
			route.Node().DefaultChild().Node().AddDependency(s.routes[n-routeLanes].Node().DefaultChild())
		}
		s.routes = append(s.routes, route)
	}
	return added
}

// corsHeaders returns the headers that a browser may send and read.
func corsHeaders() (allowed, exposed *[]*string) {
	allowed = lowerCase(append(wire.RequestHeaders(), "X-Amz-Date", "X-Amz-Security-Token", "X-Amz-Content-Sha256"))
	return allowed, lowerCase(wire.ResponseHeaders())
}

func lowerCase(names []string) *[]*string {
	for i := range names {
		names[i] = strings.ToLower(names[i])
	}
	return jsii.Strings(names...)
}

func (s *Spillway) integration(f Function) awsapigatewayv2.HttpRouteIntegration {
	return awsapigatewayv2integrations.NewHttpLambdaIntegration(jsii.String(f.id()), s.Functions[f],
		&awsapigatewayv2integrations.HttpLambdaIntegrationProps{
			PayloadFormatVersion: awsapigatewayv2.PayloadFormatVersion_VERSION_2_0(),
			// Use one permission per function. One per route would exceed the 20 KB limit of a function's policy.
			ScopePermissionToRoute: jsii.Bool(false),
		})
}

func (s *Spillway) addStage() {
	s.Stage = awsapigatewayv2.NewHttpStage(s.Construct, jsii.String("Stage"), &awsapigatewayv2.HttpStageProps{
		HttpApi:    s.API,
		StageName:  jsii.String("$default"),
		AutoDeploy: jsii.Bool(true),
		Throttle: &awsapigatewayv2.ThrottleSettings{
			RateLimit: jsii.Number(s.props.RateLimit), BurstLimit: jsii.Number(s.props.BurstLimit),
		},
	})
	// API Gateway adds log groups to a resource policy of the account, which is limited in size, unless their name has this
	// prefix. The group exists even without the access log: once retained, it would block turning the log on again.
	logs := s.newLogGroup("AccessLogs", awscdk.Fn_Join(jsii.String(""), &[]*string{jsii.String("/aws/vendedlogs/spillway/"), s.API.ApiId()}))
	if *s.props.AccessLog {
		s.addAccessLog(logs)
	} else {
		s.accept(s.Stage, finding{
			rule: "AwsSolutions-APIG1",
			why: "The access log is on unless accessLog=false or the lean preset turns it off to lower the cost. " +
				"Nothing then records the requests that API Gateway rejects.",
		})
	}
}

func (s *Spillway) addAccessLog(logs awslogs.ILogGroup) {
	// Configure the access log on the CloudFormation resource, because the stage construct requires an object with
	// callbacks and passes API Gateway an ARN that ends in :*.
	s.stageResource().SetAccessLogSettings(&awsapigatewayv2.CfnStage_AccessLogSettingsProperty{
		DestinationArn: s.stack.FormatArn(&awscdk.ArnComponents{
			Service: jsii.String("logs"), Resource: jsii.String("log-group"),
			ArnFormat: awscdk.ArnFormat_COLON_RESOURCE_NAME, ResourceName: logs.LogGroupName(),
		}),
		Format: jsii.String(accessLogFormat()),
	})
}

func (s *Spillway) stageResource() awsapigatewayv2.CfnStage {
	stage, ok := s.Stage.Node().DefaultChild().(awsapigatewayv2.CfnStage)
	if !ok {
		panic("spillway: the stage's default child is not a CfnStage")
	}
	return stage
}

// accessLogFormat is one JSON object per call, without query string and headers.
func accessLogFormat() string {
	fields := map[string]string{
		"request_id":          "$context.requestId",
		"time":                "$context.requestTime",
		"ip":                  "$context.identity.sourceIp",
		"caller":              "$context.identity.userArn",
		"subject":             "$context.authorizer.claims.sub",
		"user_agent":          "$context.identity.userAgent",
		"route":               "$context.routeKey",
		"path":                "$context.path",
		"status":              "$context.status",
		"response_bytes":      "$context.responseLength",
		"latency_ms":          "$context.responseLatency",
		"function_latency_ms": "$context.integrationLatency",
		"function_error":      "$context.integrationErrorMessage",
		"auth_error":          "$context.authorizer.error",
		"error":               "$context.error.message",
	}
	return mustEncodeJSON(fields)
}
