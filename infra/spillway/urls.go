package spillway

import (
	"fmt"
	"os"
	"slices"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsiam"
	"github.com/aws/aws-cdk-go/awscdk/v2/awslambda"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/internal/aws/grant"
	"github.com/spillway-mq/spillway/internal/aws/regions"
	"github.com/spillway-mq/spillway/pkg/httpapi"
)

// FunctionURL is the function URL of the native API; it ends in a slash. It is nil without Props.FunctionURLs.
func (s *Spillway) FunctionURL() *string { return s.functionURL }

// SQSFunctionURL is the function URL of the SQS API; it ends in a slash. It is nil unless both Props.FunctionURLs and
// Props.SQSKeys are set.
func (s *Spillway) SQSFunctionURL() *string { return s.sqsFunctionURL }

// checkFunctionURLRegion returns an error if the stack would be deployed to a region without function URLs.
func checkFunctionURLRegion(stack awscdk.Stack) error {
	region := *stack.Region()
	if *awscdk.Token_IsUnresolved(&region) {
		region = os.Getenv("CDK_DEFAULT_REGION") // where the CDK's command line deploys a stack that names no region
	}
	if err := regions.CheckFunctionURLs(region, "Props.FunctionURLs set to false (in Spillway's CDK app: -c functionUrls=false)"); err != nil {
		return fmt.Errorf("spillway: %w", err)
	}
	return nil
}

// addFunctionURL serves the native API at a URL of the consume function. A URL belongs to one function, so consume also
// handles the routes of produce and the leader there. Its rights include theirs.
func (s *Spillway) addFunctionURL() {
	url := s.Functions[Consume].AddFunctionUrl(&awslambda.FunctionUrlOptions{
		AuthType: awslambda.FunctionUrlAuthType_AWS_IAM, Cors: s.functionURLCORS(),
	})
	s.functionURL = url.Url()
}

// addSQSFunctionURL serves the SQS API at a URL of the sqs function. Lambda cannot authenticate the callers, who sign
// for the service sqs, so the function does. The CDK limits the public permissions to requests through the URL.
func (s *Spillway) addSQSFunctionURL() {
	s.sqsFunctionURL = s.Functions[SQS].AddFunctionUrl(&awslambda.FunctionUrlOptions{AuthType: awslambda.FunctionUrlAuthType_NONE}).Url()
}

func (s *Spillway) functionURLCORS() *awslambda.FunctionUrlCorsOptions {
	if len(s.props.CORSOrigins) == 0 {
		return nil
	}
	var methods []awslambda.HttpMethod
	for _, method := range httpapi.Methods() {
		methods = append(methods, awslambda.HttpMethod(method))
	}
	allowed, exposed := corsHeaders()
	return &awslambda.FunctionUrlCorsOptions{
		AllowedOrigins: jsii.Strings(s.props.CORSOrigins...),
		AllowedMethods: &methods,
		AllowedHeaders: allowed,
		ExposedHeaders: exposed,
		MaxAge:         awscdk.Duration_Hours(jsii.Number(1)),
	}
}

// allowFunctionURL lets a grantee call the native API's URL, where the function limits it to its grant records.
func (s *Spillway) allowFunctionURL(g *grantee) {
	annotations := awscdk.Annotations_Of(s.Construct)
	if slices.Contains(s.props.FunctionURLAdmins, grant.Everyone) {
		annotations.AddError(jsii.String(
			`with FunctionURLAdmins "*", a grantee could call every route at the function URL; list the admins' ARNs instead`))
		return
	}
	if g.plan.Principal == "" {
		const reason = "the function URL accepts only grantees that are a role or user of a stack in this region"
		if s.props.JWT != nil {
			annotations.AddError(jsii.String("a grant would have no effect: API Gateway requires tokens (Props.JWT), and " + reason))
		} else {
			annotations.AddWarningV2(jsii.String("spillway:gatewayOnlyGrant"), jsii.String("a grant applies only to API Gateway: "+reason), nil)
		}
		return
	}
	if len(g.parameters) > 0 {
		return // an earlier grant has added the statements
	}
	allowIf := func(action, operator, key string, value any) {
		awsiam.Grant_AddToPrincipal(&awsiam.GrantOnPrincipalOptions{
			Grantee: g.principal, Actions: jsii.Strings(action), ResourceArns: &[]*string{s.Functions[Consume].FunctionArn()},
			Conditions: &map[string]*map[string]any{operator: {key: value}},
		})
	}
	allowIf("lambda:InvokeFunctionUrl", "StringEquals", "lambda:FunctionUrlAuthType", "AWS_IAM")
	// Lambda requires both actions. Without the condition, the grantee could invoke the function directly, with an event
	// that names another caller.
	allowIf("lambda:InvokeFunction", "Bool", "lambda:InvokedViaFunctionUrl", "true")
}
