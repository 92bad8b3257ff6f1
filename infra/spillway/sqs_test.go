package spillway_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/infra/spillway"
)

// TestSQSRoutes: the routes without an authorizer are those of the function sqs. It may read the keys, and so may the functions
// that suspend and report SNS subscriptions.
func TestSQSRoutes(t *testing.T) {
	const keys = "arn:aws:secretsmanager:us-east-1:000000000000:secret:keys-Ab12Cd"
	tpl := synth(t, spillway.Props{SQSKeys: keys, JWT: &spillway.JWT{Issuer: "https://issuer.example", Audience: []string{"a"}, Scopes: []string{"s"}}})[0]
	sqs := function(t, tpl, spillway.SQS)
	want(t, sqs, map[string]any{"Environment.Variables.SPILLWAY_SQS_KEYS": keys, "Environment.Variables.SPILLWAY_KMS_KEY": nil})
	const account = "Environment.Variables.SPILLWAY_ACCOUNT"
	want(t, sqs, map[string]any{account: function(t, tpl, spillway.Consume).at(account)})
	stage := tpl.one(t, "AWS::ApiGatewayV2::Stage", "")
	var open []string
	for _, route := range tpl.all("AWS::ApiGatewayV2::Route") {
		integration, _ := target(t, route.at("Target"))
		if id, _ := target(t, tpl.Resources[integration].at("IntegrationUri")); id != sqs.ID {
			want(t, route, map[string]any{"AuthorizationType": "JWT"})
			continue
		}
		want(t, route, map[string]any{"AuthorizationType": "NONE", "AuthorizationScopes": nil})
		open = append(open, fmt.Sprint(route.at("RouteKey")))
		limits := fmt.Sprint("RouteSettings.", route.at("RouteKey"))
		want(t, stage, map[string]any{limits + ".ThrottlingRateLimit": 2500, limits + ".ThrottlingBurstLimit": 1250})
		if !strings.Contains(fmt.Sprint(stage.Properties), "Ref:"+route.ID) {
			t.Errorf("the stage does not wait for %s", route.ID)
		}
	}
	testRouteOrder(t, tpl)
	slices.Sort(open)
	if strings.Join(open, ", ") != "GET /, GET /queue/{region}/{account}/{queue}, GET /{account}, GET /{account}/{queue}, "+
		"POST /, POST /queue/{region}/{account}/{queue}, POST /{account}/{queue}" {
		t.Errorf("open routes: %q", open)
	}
	secrets := slices.DeleteFunc(granted(t, tpl), func(right string) bool { return !strings.Contains(right, "secretsmanager") })
	var readers []string
	for _, f := range []spillway.Function{spillway.Consume, spillway.Leader, spillway.SQS} {
		want(t, function(t, tpl, f), map[string]any{"Environment.Variables.SPILLWAY_SQS_KEYS": keys})
		readers = append(readers, line(f, keys, "secretsmanager:GetSecretValue"))
	}
	if !slices.Equal(slices.Sorted(slices.Values(secrets)), readers) {
		t.Errorf("rights on secrets: %q", secrets)
	}
}

// testRouteOrder: the routes form a few chains, so that CloudFormation does not create them all at once.
func testRouteOrder(t *testing.T, tpl *template) {
	t.Helper()
	first, followed := 0, make(map[string]bool)
	for _, route := range tpl.all("AWS::ApiGatewayV2::Route") {
		switch before := texts(route.DependsOn); {
		case len(before) == 0:
			first++
		case len(before) > 1 || followed[before[0]] || tpl.Resources[before[0]].Type != route.Type:
			t.Errorf("%s waits for %v", route.ID, before)
		default:
			followed[before[0]] = true
		}
	}
	if first > 4 {
		t.Errorf("%d routes are created at once", first)
	}
	noCycle(t, tpl)
}
