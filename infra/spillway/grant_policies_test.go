package spillway_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsiam"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/infra/spillway"
	"github.com/spillway-mq/spillway/internal/aws/grant"
	"github.com/spillway-mq/spillway/internal/aws/policy"
	"github.com/spillway-mq/spillway/pkg/httpapi"
)

// serviceApp returns an app whose stack B imports a deployment.
func serviceApp(t *testing.T) (awscdk.App, awscdk.Stack, *spillway.Deployment) {
	t.Helper()
	app := awscdk.NewApp(&awscdk.AppProps{
		Outdir: jsii.String(t.TempDir()), BuiltinCloudFormationValidation: jsii.Bool(false),
		Context: &map[string]any{"@aws-cdk/aws-iam:minimizePolicies": true},
	})
	stack := awscdk.NewStack(app, jsii.String("B"), nil)
	return app, stack, spillway.Import(stack, "Spillway", "Queue")
}

// topicNames returns names of 24 characters.
func topicNames(n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprintf("shop.orders.returned.%03d", i))
	}
	return names
}

func longestAPI() *grant.API {
	return &grant.API{Partition: "aws-us-gov", Region: "ap-southeast-7", Account: "123456789012", ID: "abcdefghij"}
}

// resolved replaces the references in a part of a service's template with the longest real values.
func resolved(v any) any {
	switch v := v.(type) {
	case []any:
		out := make([]any, len(v))
		for i := range v {
			out[i] = resolved(v[i])
		}
		return out
	case map[string]any:
		api := longestAPI()
		switch {
		case v["Ref"] != nil:
			return map[any]string{"AWS::Partition": api.Partition, "AWS::Region": api.Region, "AWS::AccountId": api.Account}[v["Ref"]]
		case v["Fn::ImportValue"] != nil:
			return api.ID
		case v["Fn::GetAtt"] != nil:
			return "arn:aws-us-gov:iam::123456789012:role/Worker"
		case v["Fn::Join"] != nil:
			return strings.Join(texts(resolved(at(v, "Fn::Join.1"))), "")
		}
		out := make(map[string]any)
		for key := range v {
			out[key] = resolved(v[key])
		}
		return out
	}
	return v
}

// policiesOf returns the policies of a type that name a principal, whose logical ID or name starts with principal.
func policiesOf(tpl *template, kind, principal string) []*resource {
	return slices.DeleteFunc(tpl.all(kind), func(p *resource) bool {
		attached := fmt.Sprint(p.at("Roles"), p.at("Users"), p.at("Groups"))
		return !strings.Contains(attached, ":"+principal) && !strings.Contains(attached, "["+principal)
	})
}

func resourcesOf(policies ...*resource) (arns []string) {
	for _, p := range policies {
		for _, statement := range resolved(p.at("PolicyDocument.Statement")).([]any) {
			arns = append(arns, texts(at(statement, "Resource"))...)
		}
	}
	slices.Sort(arns)
	return arns
}

func dependsOn(tpl *template, id, other string) bool {
	return slices.ContainsFunc(texts(tpl.Resources[id].DependsOn), func(next string) bool { return next == other || dependsOn(tpl, next, other) })
}

func TestGrantsForFiftyTopicsFitIAMLimits(t *testing.T) {
	app, stack, d := serviceApp(t)
	topics, inlineLimits := topicNames(50), map[string]int{}
	role := func(id string) awsiam.Role {
		r := newRole(stack, id)
		r.AddManagedPolicy(awsiam.ManagedPolicy_FromAwsManagedPolicyName(jsii.String("service-role/AWSLambdaBasicExecutionRole")))
		inlineLimits[id] = 10_240
		return r
	}
	// The largest rights. Package grant checks the others.
	d.Grant(role("Consumer"), httpapi.RightConsume, topics...)
	d.Grant(role("Producer"), httpapi.RightProduce, topics...)
	both := role("Both")
	for _, topic := range topics {
		d.GrantProduce(both, topic)
		d.GrantConsume(both, topic)
	}
	d.Grant(awsiam.NewUser(stack, jsii.String("Person"), nil), httpapi.RightRead, topics...)
	d.Grant(awsiam.NewGroup(stack, jsii.String("Team"), nil), httpapi.RightSend, topics...)
	d.GrantProduce(awsiam.Role_FromRoleName(stack, jsii.String("ImportedRole"), jsii.String("Existing"), nil), topics...)
	d.GrantProduce(awsiam.User_FromUserName(stack, jsii.String("ImportedUser"), jsii.String("Jane")), topics...)
	d.GrantProduce(awsiam.Role_FromRoleName(stack, jsii.String("Immutable"), jsii.String("Frozen"), &awsiam.FromRoleNameOptions{Mutable: new(false)}), topics...)
	inlineLimits["Person"], inlineLimits["Team"], inlineLimits["Existing"], inlineLimits["Jane"] = 2048, 5120, 10_240, 2048

	tpl := parse(t, app, "B")
	noCycle(t, tpl)
	size := func(p *resource) int {
		text, _ := json.Marshal(resolved(p.at("PolicyDocument")))
		return len(text)
	}
	for principal, limit := range inlineLimits {
		inline, managed := policiesOf(tpl, "AWS::IAM::Policy", principal), policiesOf(tpl, "AWS::IAM::ManagedPolicy", principal)
		if len(inline) > 1 || len(inline) == 1 && size(inline[0]) > limit || len(managed) == 0 || len(managed) > 9 {
			t.Fatalf("%s has %d inline and %d managed policies, or too large an inline one", principal, len(inline), len(managed))
		}
		for i, p := range managed {
			if size(p) > 6144 {
				t.Errorf("%s has %d characters", p.ID, size(p))
			}
			// An update moves patterns to later policies.
			for _, earlier := range slices.Concat(inline, managed[:i]) {
				if !dependsOn(tpl, earlier.ID, p.ID) {
					t.Errorf("%s is not deployed after %s", earlier.ID, p.ID)
				}
			}
			if principal != "Team" && !slices.ContainsFunc(tpl.all("AWS::SSM::Parameter"), func(r *resource) bool { return dependsOn(tpl, p.ID, r.ID) }) {
				t.Errorf("%s is not deployed after the records", p.ID)
			}
		}
		all := strings.Join(resourcesOf(slices.Concat(inline, managed)...), " ")
		for _, topic := range topics {
			if !strings.Contains(all, "/v1/topics/"+topic) {
				t.Errorf("%s has no pattern for %s", principal, topic)
			}
		}
	}
	if attached := policiesOf(tpl, "AWS::IAM::ManagedPolicy", "Frozen"); len(attached) > 0 {
		t.Error("a policy is attached to an immutable role")
	}
}

func TestGrantsBeyondIAMLimitsFailWithAdvice(t *testing.T) {
	for name, prepare := range map[string]func(awscdk.Stack, *spillway.Deployment, awsiam.Role){
		"several grants": func(_ awscdk.Stack, d *spillway.Deployment, role awsiam.Role) {
			d.Grant(role, httpapi.RightProduce, topicNames(50)...)
		},
		"two deployments": func(stack awscdk.Stack, _ *spillway.Deployment, role awsiam.Role) {
			spillway.Import(stack, "Other", "Other").Grant(role, httpapi.RightSend, topicNames(30)...)
		},
		"other policies": func(_ awscdk.Stack, _ *spillway.Deployment, role awsiam.Role) {
			for _, name := range []string{"A", "B"} {
				role.AddManagedPolicy(awsiam.ManagedPolicy_FromAwsManagedPolicyName(&name))
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			app, stack, d := serviceApp(t)
			role := newRole(stack, "Worker")
			d.Grant(role, httpapi.RightConsume, topicNames(50)...)
			prepare(stack, d, role)
			defer func() {
				if failure := fmt.Sprint(recover()); !strings.Contains(failure, "B/Worker") || !strings.Contains(failure, `a prefix such as "shop.*"`) {
					t.Errorf("the synthesis ended with %s", failure)
				}
			}()
			app.Synth(nil)
		})
	}
}

// TestDeploymentsShareTheInlinePolicy also checks the order of the CDK's own overflow policies.
func TestDeploymentsShareTheInlinePolicy(t *testing.T) {
	app, stack, d := serviceApp(t)
	role := newRole(stack, "Worker")
	for i := range 60 {
		role.AddToPolicy(awsiam.NewPolicyStatement(&awsiam.PolicyStatementProps{
			Actions: jsii.Strings(fmt.Sprint("s3:Action", i)), Resources: jsii.Strings(fmt.Sprint("arn:aws:s3:::", strings.Repeat("b", 60), i)),
		}))
	}
	d.GrantProduce(role, topicNames(8)...)
	spillway.Import(stack, "Other", "Other").GrantConsume(role, topicNames(8)...)
	tpl := parse(t, app, "B")
	own, overflow := tpl.one(t, "AWS::IAM::ManagedPolicy", "SpillwayGrants"), tpl.one(t, "AWS::IAM::ManagedPolicy", "OverflowPolicy1")
	if !dependsOn(tpl, overflow.ID, own.ID) {
		t.Errorf("%s is not deployed after %s", overflow.ID, own.ID)
	}
}

func TestGrantRejects(t *testing.T) {
	_, stack, d := serviceApp(t)
	role, group := newRole(stack, "Worker"), awsiam.NewGroup(stack, jsii.String("Team"), nil)
	notes := stack.Node().FindChild(jsii.String("Spillway")).Node()
	for want, call := range map[string]func(){
		"cannot be granted":    func() { d.Grant(role, httpapi.RightMetrics, "*") },
		"no name":              func() { d.Grant(role, httpapi.RightSend) },
		"a prefix such as":     func() { d.Grant(role, httpapi.RightSend, "*.eu") },
		"needs a role or user": func() { d.Grant(group, httpapi.RightSend, "shop.*") },
	} {
		before := len(*notes.Metadata())
		call()
		if added := (*notes.Metadata())[before:]; len(added) != 1 || *added[0].Type != "aws:cdk:error" || !strings.Contains(fmt.Sprint(added[0].Data), want) {
			t.Errorf("%d annotations, want an error with %q", len(added), want)
		}
	}
}

func TestPolicyCommandAgreesWithGrant(t *testing.T) {
	for _, names := range [][]string{{"orders"}, {"shop.*"}, {"*"}, topicNames(12)} {
		app, stack, d := serviceApp(t)
		for _, right := range grant.Rights() {
			d.Grant(newRole(stack, "Role"+string(right)), right, names...)
		}
		tpl := parse(t, app, "B")
		for _, right := range grant.Rights() {
			text, err := policy.Request{
				Rights: []httpapi.Right{right}, Names: names, Format: policy.JSON, Role: "Worker", Stack: "Queue", API: longestAPI(),
			}.Text()
			var printed any
			if err != nil || json.Unmarshal([]byte(text), &printed) != nil {
				t.Fatal(text, err)
			}
			role := "Role" + string(right)
			same := func(what string, got, want []string) {
				t.Helper()
				slices.Sort(got)
				slices.Sort(want)
				if !slices.Equal(got, want) {
					t.Errorf("%s on %s: the command prints %s\n%q, and the construct has\n%q", right, names[0], what, got, want)
				}
			}
			same("the inline policy", texts(at(printed, "inline_policy.Statement.0.Resource")), resourcesOf(policiesOf(tpl, "AWS::IAM::Policy", role)...))
			managed := policiesOf(tpl, "AWS::IAM::ManagedPolicy", role)
			for i := range max(len(managed), len(at(printed, "managed_policies").([]any))) {
				same("a managed policy", texts(at(printed, fmt.Sprintf("managed_policies.%d.Statement.0.Resource", i))), resourcesOf(managed[i]))
			}
			var got, want []string
			for _, p := range at(printed, "parameters").([]any) {
				got = append(got, fmt.Sprint(at(p, "Value")))
			}
			for _, p := range tpl.all("AWS::SSM::Parameter") {
				if strings.Contains(fmt.Sprint(p.at("Value")), role) {
					want = append(want, fmt.Sprint(resolved(p.at("Value"))))
				}
			}
			if g, _ := grant.ForRight(right); g.NeedsRecord(names...) || len(managed) > 0 {
				same("the records", got, want)
			}
		}
	}
}
