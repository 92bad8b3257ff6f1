package host

import (
	"context"

	"github.com/awslabs/aws-lambda-go-api-proxy/core"
)

// loggedCaller implements rest.Deps.Caller. It returns the ARN that IAM has authenticated, or the subject of a JWT.
func loggedCaller(ctx context.Context) string {
	request, _ := core.GetAPIGatewayV2ContextFromContext(ctx)
	switch authorizer := request.Authorizer; {
	case authorizer == nil:
	case authorizer.IAM != nil:
		return authorizer.IAM.UserARN
	case authorizer.JWT != nil:
		return authorizer.JWT.Claims["sub"]
	}
	return ""
}
