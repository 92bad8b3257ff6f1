package host_test

import (
	"strings"
	"testing"

	"github.com/aws/aws-lambda-go/events"

	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestChangeIsLoggedWithItsCaller(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newURLFunction(t, "consume", nil)
		byJWT := atURL("", "PUT", "/v1/topics/b", "{}")
		byJWT.RouteKey, byJWT.PathParameters = "PUT /v1/topics/{topic}", map[string]string{"topic": "b"}
		byJWT.RequestContext.Authorizer = &events.APIGatewayV2HTTPRequestContextAuthorizerDescription{
			JWT: &events.APIGatewayV2HTTPRequestContextAuthorizerJWTDescription{Claims: map[string]string{"sub": "user-7"}},
		}
		for caller, e := range map[string]events.APIGatewayV2HTTPRequest{
			sessions + "Admin/s": atURL("Admin", "PUT", "/v1/topics/a", "{}"), "user-7": byJWT,
		} {
			f.log.Reset()
			e.RequestContext.HTTP.SourceIP = "2001:db8::7"
			call(t, f.API, e)
			for _, want := range []string{`"msg":"created"`, `"caller":"` + caller + `"`, `"address":"2001:db8::7"`} {
				if !strings.Contains(f.log.String(), want) {
					t.Errorf("the log lacks %s:\n%s", want, &f.log)
				}
			}
		}
	})
}
