package spillway_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsiam"
	"github.com/aws/aws-cdk-go/awscdk/v2/awslambda"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/infra/spillway"
	"github.com/spillway-mq/spillway/internal/config/stacks"
)

// earlierThan returns the resources that CloudFormation finishes before it starts on one.
func earlierThan(tpl *template, id string) []string {
	found := []string{id}
	for i := 0; i < len(found); i++ {
		r := tpl.Resources[found[i]]
		for word := range strings.SplitSeq(jsonText([]any{r.Properties, r.DependsOn}), `"`) {
			if tpl.Resources[word] != nil && !slices.Contains(found, word) {
				found = append(found, word)
			}
		}
	}
	return found[1:]
}

func wantEarlier(t *testing.T, tpl *template, later *resource, earlier ...*resource) {
	t.Helper()
	found := earlierThan(tpl, later.ID)
	for _, r := range earlier {
		if !slices.Contains(found, r.ID) {
			t.Errorf("%s does not wait for %s", later.ID, r.ID)
		}
	}
}

func warningOf(fn awslambda.Function) (text string) {
	for _, note := range *fn.Node().DefaultChild().Node().Metadata() {
		if *note.Type == "aws:cdk:warning" {
			text += fmt.Sprint(note.Data)
		}
	}
	return text
}

func TestGranteesWaitForWhatTheyAreGranted(t *testing.T) {
	app, stack, s := grantApp(t)
	bill, encode, checkout := newSlowHandler(stack, "Bill"), newSlowHandler(stack, "Encode"), newSlowHandler(stack, "Checkout")
	s.GrantProduce(checkout.Role(), "orders")
	s.GrantRoutes(newRole(stack, "Task"), "POST /v1/topics/videos.results/messages")
	s.Declare(stack, "Queues", nil).JobQueue("videos", nil).Trigger(encode, asyncProps())
	s.Declare(stack, "Audit", nil).Topic("audit", nil).Subscription("s", nil).Trigger(awslambda.Function_FromFunctionName(stack, new("F"), new("f")), nil)
	s.OnMessages("orders", "billing", bill, &spillway.TriggerProps{Ordered: true})
	s.GrantSubmit(bill, "videos")
	s.GrantProduce(bill, "orders", "audit")
	s.GrantProduce(encode, "orders")

	tpl := parse(t, app, "A")
	noCycle(t, tpl)
	api := slices.Concat(tpl.all("AWS::ApiGatewayV2::Route"), tpl.all("AWS::ApiGatewayV2::Stage"), tpl.all("AWS::Lambda::Permission"))
	orders, videos := tpl.one(t, declarationsType, "SpillwayTopics"), tpl.Resources["Queues"]
	wantDeclared(t, orders, `{"topics": {"orders": {"subscriptions": {"billing": {"ordering": "key"}}}}}`)
	wantEarlier(t, tpl, orders, videos)
	for _, fn := range []awslambda.Function{bill, encode, checkout} {
		r := tpl.one(t, "AWS::Lambda::Function", *fn.Node().Id())
		wantEarlier(t, tpl, r, append(api, orders)...)
		if !slices.ContainsFunc(earlierThan(tpl, r.ID), func(id string) bool { return tpl.Resources[id].Type == "AWS::SSM::Parameter" }) {
			t.Errorf("%s does not wait for its record", r.ID)
		}
		if warning := warningOf(fn); warning != "" || len(texts(r.DependsOn)) > 20 {
			t.Errorf("%s has the warning %q, and depends on %v", r.ID, warning, r.DependsOn)
		}
	}
	wantEarlier(t, tpl, tpl.one(t, "AWS::IAM::Policy", "Task"), append(api, videos)...)
}

func TestGranteesFollowOtherStacksWithoutACycle(t *testing.T) {
	app := awscdk.NewApp(&awscdk.AppProps{Outdir: jsii.String(t.TempDir()), BuiltinCloudFormationValidation: jsii.Bool(false)})
	functions := map[string]awslambda.Function{}
	for _, c := range []struct{ name, sendsTo string }{{"A", "B"}, {"B", "A"}, {"C", "*"}, {"D", "A"}} {
		stack := awscdk.NewStack(app, &c.name, nil)
		d := spillway.Import(stack, "Spillway", "Queue")
		functions[c.name] = newSlowHandler(stack, "Send")
		d.Declare(stack, "Topics", nil).Topic(c.name, nil)
		d.GrantProduce(functions[c.name], c.sendsTo)
	}
	// These declarations refer to the function through another resource.
	stack := awscdk.NewStack(app, new("E"), nil)
	d := spillway.Import(stack, "Spillway", "Other")
	functions["E"] = newSlowHandler(stack, "Send")
	url := functions["E"].AddFunctionUrl(nil).Url()
	d.Declare(stack, "Topics", nil).Topic("A", &spillway.TopicProps{Attributes: map[string]string{"url": *url}})
	d.GrantProduce(functions["E"], "A")

	app.Synth(nil)
	for name, want := range map[string]struct{ follows, warning string }{
		"A": {"B", ""}, "B": {"", "before A exists, because A/Topics"}, "C": {}, "D": {"A", ""}, "E": {"", "before A exists, because E/Topics"},
	} {
		noCycle(t, parse(t, app, name))
		follows := ""
		for _, other := range *awscdk.Stack_Of(functions[name]).Dependencies() {
			follows += *other.StackName()
		}
		if warning := warningOf(functions[name]); follows != want.follows || !strings.Contains(warning, want.warning) || want.warning == "" && warning != "" {
			t.Errorf("%s follows %q and has the warning %q, want %+v", name, follows, warning, want)
		}
	}
}

func TestGrantsBelongToTheDeployedStack(t *testing.T) {
	app, stack, d := serviceApp(t)
	d.GrantProduce(awsiam.Role_FromRoleName(stack, new("Shared"), new("shared"), nil), "orders")
	tpl := parse(t, app, "B")
	if name := jsonText(tpl.one(t, "AWS::SSM::Parameter", "").at("Name")); !strings.Contains(name, `"/grants/",{"Ref":"AWS::StackName"},"-SpillwayGrants`) {
		t.Errorf("the record is named %s", name)
	}
	if name := jsonText(tpl.one(t, "AWS::IAM::Policy", "").at("PolicyName")); !strings.Contains(name, "AWS::StackId") {
		t.Errorf("the policy of the imported role is named %s", name)
	}
}

func TestUploadOriginMayDependOnAGrantee(t *testing.T) {
	app := awscdk.NewApp(&awscdk.AppProps{Outdir: jsii.String(t.TempDir()), BuiltinCloudFormationValidation: jsii.Bool(false)})
	stack := awscdk.NewStack(app, new("A"), nil)
	backend := newSlowHandler(stack, "Backend")
	s, err := spillway.New(stack, "Spillway", &spillway.Props{
		CodeDir: codeDir(t), UploadOrigins: []string{*backend.AddFunctionUrl(nil).Url()}, DestroyData: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	s.Declare(stack, "Topics", nil).Topic("videos", nil)
	s.GrantProduce(backend, "videos")

	tpl := parse(t, app, "A")
	noCycle(t, tpl)
	wantEarlier(t, tpl, tpl.one(t, stacks.BucketCORSType, ""), tpl.one(t, "AWS::Lambda::Url", ""), tpl.one(t, declarationsType, ""))
	// CloudFormation deletes in the opposite order. The CDK library gives this resource the same ID, to be able to take the stack over.
	emptier := tpl.one(t, "Custom::S3AutoDeleteObjects", "SpillwayBucketAutoDeleteObjectsCustomResource287B2E4A")
	wantEarlier(t, tpl, function(t, tpl, spillway.Compactor), emptier)
}
