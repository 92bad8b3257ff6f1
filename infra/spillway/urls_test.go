package spillway_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsiam"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/infra/spillway"
	"github.com/spillway-mq/spillway/internal/aws/grant"
	"github.com/spillway-mq/spillway/pkg/httpapi"
)

// testCredentialsAreRequired checks every route, URL and permission. Only the sqs function, which checks signatures
// itself, is reachable without an authorizer, and only if it has keys.
func testCredentialsAreRequired(t *testing.T, s *presetStacks) {
	for tpl, wantOpen := range map[*template][]string{
		s.mixed: nil,
		s.lean: {
			"permission lambda:InvokeFunction auth=<nil> viaURL=true", // which does not allow a direct invocation
			"permission lambda:InvokeFunctionUrl auth=NONE viaURL=<nil>",
			"route", "route", "route", "route", "route", "route", "route", "url",
		},
	} {
		var open []string
		note := func(r *resource, fn any, what string) {
			if id, _ := target(t, fn); id != function(t, tpl, spillway.SQS).ID {
				t.Errorf("%s opens %s to callers without credentials", r.ID, id)
			}
			open = append(open, what)
		}
		for _, route := range tpl.all("AWS::ApiGatewayV2::Route") {
			if auth := route.at("AuthorizationType"); auth != "AWS_IAM" && auth != "JWT" {
				integration, _ := target(t, route.at("Target"))
				note(route, tpl.Resources[integration].at("IntegrationUri"), "route")
			}
		}
		for _, url := range tpl.all("AWS::Lambda::Url") {
			if url.at("AuthType") != "AWS_IAM" {
				note(url, url.at("TargetFunctionArn"), "url")
			}
		}
		for _, p := range tpl.all("AWS::Lambda::Permission") {
			if p.at("Principal") != "apigateway.amazonaws.com" || p.at("SourceArn") == nil {
				note(p, p.at("FunctionName"),
					fmt.Sprintf("permission %v auth=%v viaURL=%v", p.at("Action"), p.at("FunctionUrlAuthType"), p.at("InvokedViaFunctionUrl")))
			}
		}
		slices.Sort(open)
		if !slices.Equal(open, wantOpen) {
			t.Errorf("open to everyone:\n%q, want\n%q", open, wantOpen)
		}
	}
}

func testFunctionURL(t *testing.T, s *presetStacks) {
	tpl := s.lean
	consume, url := function(t, tpl, spillway.Consume), tpl.one(t, "AWS::Lambda::Url", "Consume")
	want(t, url, map[string]any{
		"AuthType": "AWS_IAM", "TargetFunctionArn.Fn::GetAtt.0": consume.ID,
		"Cors.AllowOrigins": []any{"https://app.example"}, "Cors.AllowMethods": httpapi.Methods(),
	})
	testCORSHeaders(t, url, "Cors")
	want(t, consume, map[string]any{
		"Environment.Variables.SPILLWAY_URL_ADMINS":      testAdmin,
		"Environment.Variables.SPILLWAY_PRODUCER_LINGER": "5ms", "Environment.Variables.SPILLWAY_DEFAULT_RETENTION": "4d",
	})
	for _, f := range []spillway.Function{spillway.Leader, spillway.Consume, spillway.SQS} { // these create topics
		want(t, function(t, tpl, f), map[string]any{"Environment.Variables.SPILLWAY_DEFAULT_MAX_BACKLOG_BYTES": "2GB"})
	}
	for _, f := range spillway.Functions() {
		enabled := function(t, tpl, f).at("Environment.Variables.SPILLWAY_FUNCTION_URL") == "true"
		if enabled != (f == spillway.Consume || f == spillway.SQS) {
			t.Errorf("%s accepts URL events: %t", f, enabled)
		}
	}
	// Without the setting, nobody is an admin.
	want(t, function(t, s.mixed, spillway.Consume), map[string]any{"Environment.Variables.SPILLWAY_URL_ADMINS": nil})
	want(t, s.mixed.one(t, "AWS::Lambda::Url", ""), map[string]any{"Cors": nil})
}

// testFunctionURLRights checks that consume has the rights of the functions whose routes it serves, and no others.
func testFunctionURLRights(t *testing.T, s *presetStacks) {
	with, without := granted(t, s.lean), granted(t, s.restored)
	for _, right := range without {
		f, rest, _ := strings.Cut(right, " ")
		if (f == "produce" || f == "leader") && !slices.Contains(with, "consume "+rest) {
			t.Errorf("consume lacks the right %q", right)
		}
	}
	added := slices.DeleteFunc(with, func(right string) bool {
		return slices.Contains(without, right) || strings.Contains(right, " grants ") // only the lean stack has a grantee
	})
	if len(added) > 0 {
		t.Errorf("function URLs add the rights %q, want none", added)
	}
}

func testFunctionURLGrants(t *testing.T, s *presetStacks) {
	atURL := []string{
		"lambda:InvokeFunction map[Bool:map[lambda:InvokedViaFunctionUrl:true]]",
		"lambda:InvokeFunctionUrl map[StringEquals:map[lambda:FunctionUrlAuthType:AWS_IAM]]",
	}
	for _, tc := range []struct {
		queue, grantee *template
		want           []string
	}{
		{s.lean, s.clients, append([]string{"execute-api:Invoke <nil>"}, atURL...)},
		{s.mixed, s.mixed, atURL}, // API Gateway requires tokens
	} {
		consume := function(t, tc.queue, spillway.Consume)
		var got []string
		for _, st := range tc.grantee.one(t, "AWS::IAM::Policy", "Worker").at("PolicyDocument.Statement").([]any) {
			action := fmt.Sprint(at(st, "Action"))
			got = append(got, fmt.Sprint(action, " ", at(st, "Condition")))
			if resource := fmt.Sprint(at(st, "Resource")); strings.HasPrefix(action, "lambda:") && !strings.Contains(resource, consume.ID) {
				t.Errorf("%s is allowed on %s", action, resource)
			}
		}
		slices.Sort(got)
		if !slices.Equal(slices.Compact(got), tc.want) {
			t.Errorf("the grantee's policy has\n%q, want\n%q", got, tc.want)
		}
		// At the URL, a grantee can call nothing without its record.
		if stored := records(t, tc.grantee); len(stored) != 1 || consume.at("Environment.Variables.SPILLWAY_GRANTS") == nil {
			t.Errorf("the records are %+v, and consume reads %v", stored, consume.at("Environment.Variables.SPILLWAY_GRANTS"))
		}
	}
	noCycle(t, s.mixed)
}

func TestEveryoneIsAnAdminWhereverTheListNamesIt(t *testing.T) {
	app := awscdk.NewApp(&awscdk.AppProps{Outdir: jsii.String(t.TempDir()), BuiltinCloudFormationValidation: jsii.Bool(false)})
	props := &spillway.Props{CodeDir: codeDir(t), FunctionURLs: new(true), FunctionURLAdmins: []string{testAdmin, grant.Everyone}}
	if _, err := spillway.New(awscdk.NewStack(app, jsii.String("Queue"), nil), "Spillway", props); err != nil {
		t.Fatal(err)
	}
	list := fmt.Sprint(function(t, parse(t, app, "Queue"), spillway.Consume).at("Environment.Variables.SPILLWAY_URL_ADMINS"))
	if admins, err := grant.ParseAdmins(list); err != nil || !admins.Include("arn:aws:iam::123456789012:user/anyone") {
		t.Errorf("the function reads %q as %+v, %v", list, admins, err)
	}
}

// TestGrantsThatCannotApplyAtTheFunctionURL checks that such a grant is reported, and does not allow invoking the function.
func TestGrantsThatCannotApplyAtTheFunctionURL(t *testing.T) {
	app := awscdk.NewApp(&awscdk.AppProps{Outdir: jsii.String(t.TempDir())})
	for name, tc := range map[string]struct {
		props          spillway.Props
		level, message string
	}{
		"Everyone": {spillway.Props{FunctionURLAdmins: []string{"*"}}, "aws:cdk:error", "could call every route"},
		"Gateway":  {spillway.Props{}, "aws:cdk:warning", "only to API Gateway"},
		"Tokens":   {spillway.Props{JWT: &spillway.JWT{Issuer: "https://issuer.example", Audience: []string{"a"}}}, "aws:cdk:error", "no effect"},
	} {
		stack := awscdk.NewStack(app, &name, nil)
		tc.props.CodeDir, tc.props.Preset = codeDir(t), spillway.PresetLean
		s, err := spillway.New(stack, "Spillway", &tc.props)
		if err != nil {
			t.Fatal(err)
		}
		var grantee awsiam.IIdentity = awsiam.NewGroup(stack, jsii.String("Group"), nil)
		if name == "Everyone" {
			grantee = newRole(stack, "Role")
		}
		before := len(*s.Construct.Node().Metadata())
		s.GrantProduce(grantee, "orders")
		notes := (*s.Construct.Node().Metadata())[before:]
		if len(notes) != 1 || *notes[0].Type != tc.level || !strings.Contains(fmt.Sprint(notes[0].Data), tc.message) {
			t.Errorf("%s: %d annotations, want one %s with %q", name, len(notes), tc.level, tc.message)
		}
		if policy, ok := grantee.Node().TryFindChild(jsii.String("DefaultPolicy")).(awsiam.Policy); ok {
			if text := fmt.Sprint(policy.Document().ToJSON()); strings.Contains(text, "lambda:") {
				t.Errorf("%s: the grantee's policy is %s", name, text)
			}
		} else if name != "Tokens" {
			t.Errorf("%s: the grantee has no policy for API Gateway", name)
		}
	}
}
