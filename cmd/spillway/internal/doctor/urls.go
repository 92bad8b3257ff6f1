package doctor

import (
	"fmt"
	"strings"

	"github.com/spillway-mq/spillway/pkg/client/sigv4"
)

// atFunctionURL reports whether the API is probed through a function URL.
func (a *API) atFunctionURL() bool {
	service, _ := sigv4.ServiceOf(a.URL)
	return service == sigv4.Lambda
}

// permission names what a caller needs in order to use the API at its URL.
func (a *API) permission() string {
	if a.atFunctionURL() {
		return "lambda:InvokeFunctionUrl and lambda:InvokeFunction, and a grant for the route"
	}
	return "execute-api:Invoke"
}

func checkURLs(f *Facts) []Finding {
	if f.URLs == nil {
		return nil
	}
	out := []Finding{checkURL(f, Consume, "AWS_IAM", "requires IAM", "Lambda does not authenticate callers, so the function rejects them all")}
	if _, ok := f.URLs.AuthTypes[SQS]; ok {
		out = append(out, checkURL(f, SQS, "NONE", "the function checks signatures", "Lambda rejects the signatures of SQS clients"))
	}
	return append(out, checkURLCaller(f))
}

// checkURL checks that fn's URL has the auth type want, and that fn serves it. consequence describes any other type.
func checkURL(f *Facts, fn Function, want, ok, consequence string) Finding {
	function, auth := f.Functions[fn], f.URLs.AuthTypes[fn]
	c := check{"url." + string(fn), function.Value.Name}
	switch {
	case auth.Failure != nil:
		return c.unchecked(auth.Failure, "lambda:GetFunctionUrlConfig",
			"turn "+f.Stack.Value.Manager.Setting("functionUrls")+" off and deploy, then turn it on again")
	case auth.Value != want:
		fix := fmt.Sprintf("aws lambda update-function-url-config --function-name %s --auth-type %s", function.Value.Name, want)
		return c.bad(Fail, fix, "its URL has the auth type %s: %s", auth.Value, consequence)
	case function.Failure != nil:
		return c.bad(Unknown, "see function."+string(fn), "its URL has the auth type %s, but the function was not checked", want)
	case !function.Value.ServesURL:
		return c.bad(Fail, fixRedeploy(f), "SPILLWAY_FUNCTION_URL is not true, so the function rejects every request to its URL")
	}
	return c.ok("%s", ok)
}

// checkURLCaller only warns if the caller uses API Gateway, which needs none of these actions.
func checkURLCaller(f *Facts) Finding {
	c, refused := check{"url.caller", f.Caller.Value.ARN}, f.URLs.Refused
	status := Warn
	if f.API.atFunctionURL() {
		status = Fail
	}
	denied := c.bad(status, "allow yourself "+strings.Join(refused.Value, " and ")+" on the function "+f.Functions[Consume].Value.Name,
		"IAM does not allow you to call the function URL")
	return c.expect(refused.Failure, "iam:SimulatePrincipalPolicy", len(refused.Value) == 0, denied, "IAM allows you to call the function URL")
}
