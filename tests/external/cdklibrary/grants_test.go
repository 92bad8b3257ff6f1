//go:build clients

package cdklibrary_test

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsiam"
	"github.com/aws/constructs-go/constructs/v10"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/infra/spillway"
	"github.com/spillway-mq/spillway/internal/aws/grant"
	"github.com/spillway-mq/spillway/pkg/httpapi"
)

// grantCase is a stack with one grantee. print-grants.js builds the same with the library.
type grantCase struct {
	Grantee string
	Grants  []call
}

// call gives a right on names. The pseudo-rights "settle" and "routes" take a topic and a subscription, and routes.
// "submitAndWork" takes job queues.
type call struct {
	Right string
	Names []string
}

// outcome has the resources of a stack, without their metadata, or else why the grants were refused.
type outcome struct {
	Resources map[string]struct {
		Type       string
		Properties any
		DependsOn  []string
	}
	Error string
}

func grantCases() (cases []grantCase) {
	add := func(grantee string, grants ...call) { cases = append(cases, grantCase{grantee, grants}) }
	for _, right := range grant.Rights() {
		for _, name := range []string{"orders", "shop.*", "*"} {
			for _, grantee := range []string{"role", "user", "group"} {
				add(grantee, call{string(right), []string{name}})
			}
		}
	}
	several := []call{
		{"send", []string{"orders", "shop.*"}},
		{"produce", []string{"orders"}},
		{"settle", []string{"videos", "encode"}},
		{"routes", []string{"GET /v1/topics/done/results/*", "ANY /v1/topics/a*", "GET /v1/topics/orders"}},
		{"send", []string{"orders"}},
		{"monitor", []string{"returns"}},
	}
	for _, grantee := range []string{"role", "importedRole", "immutableRole", "importedUser", "importedGroup", "roleInAnotherRegion"} {
		add(grantee, several...)
		add(grantee, call{"send", []string{"orders"}})
	}
	for _, grantee := range []string{"role", "roleInAnotherRegion"} {
		add(grantee, call{"submitAndWork", []string{"videos", "audio", "images"}})
	}
	// These sizes cross the limit of a record, and that of the inline policy, at each length of a name.
	for length := 48; length <= 100; length += 4 {
		a, b, c := strings.Repeat("a", length), strings.Repeat("b", length), strings.Repeat("c", length)
		add("role", call{"send", []string{a, b}}, call{"produce", []string{a}}, call{"send", []string{c}})
	}
	for length := 16; length <= 36; length++ {
		add("user", call{"send", []string{strings.Repeat("a", length)}})
	}
	return cases
}

func TestGrantsMatchTheGoConstruct(t *testing.T) {
	t.Parallel()
	cases := grantCases()
	var library []outcome
	runScript(t, "print-grants.js", cases, &library)

	seen := map[string]int{}
	for i, want := range synthesizeInGo(t, cases) {
		got, name := library[i], fmt.Sprint(cases[i])
		types := map[string]int{}
		for _, r := range want.Resources {
			types[r.Type]++
		}
		switch {
		case want.Error != "":
			seen["refused"]++
			if !strings.Contains(got.Error, "needs a role or user") {
				t.Errorf("%s: Go refuses it with %q, and the library with %q", name, want.Error, got.Error)
			}
		case types["AWS::IAM::ManagedPolicy"] > 0:
			seen["packed"]++
			if !strings.Contains(got.Error, "does not fit") {
				t.Errorf("%s: Go needs managed policies, and the library's error is %q", name, got.Error)
			}
		default:
			seen[fmt.Sprint(types["AWS::SSM::Parameter"], " records")]++
			if !reflect.DeepEqual(got, want) {
				t.Errorf("%s:\nthe library has %v\nand Go has      %v", name, got, want)
			}
		}
	}
	t.Log(seen)
	for _, kind := range []string{"refused", "packed", "0 records", "1 records", "2 records"} {
		if seen[kind] == 0 {
			t.Errorf("no case has the outcome %q: %v", kind, seen)
		}
	}
}

func synthesizeInGo(t *testing.T, cases []grantCase) []outcome {
	t.Helper()
	dir, outcomes := t.TempDir(), make([]outcome, len(cases))
	app := awscdk.NewApp(&awscdk.AppProps{Outdir: &dir, BuiltinCloudFormationValidation: new(false)})
	for i, c := range cases {
		stack := awscdk.NewStack(app, jsii.Sprintf("Case%d", i), &awscdk.StackProps{Env: &awscdk.Environment{Region: new("eu-west-1")}})
		home := stack
		if c.Grantee == "roleInAnotherRegion" {
			home = awscdk.NewStack(app, jsii.Sprintf("Home%d", i), &awscdk.StackProps{Env: &awscdk.Environment{Region: new("us-east-1")}})
		}
		d, grantee := spillway.Import(home, "Spillway", "Queue"), newGrantee(stack, c.Grantee)
		for _, g := range c.Grants {
			switch g.Right {
			case "settle":
				d.GrantSettle(grantee, g.Names[0], g.Names[1])
			case "submitAndWork":
				for _, name := range g.Names {
					d.GrantSubmit(grantee, name)
					d.GrantWork(grantee, name)
				}
			case "routes":
				d.GrantRoutes(grantee, g.Names...)
			default:
				d.Grant(grantee, httpapi.Right(g.Right), g.Names...)
			}
		}
		notes := *home.Node().FindChild(new("Spillway")).Node().Metadata()
		if at := slices.IndexFunc(notes, func(note *constructs.MetadataEntry) bool { return *note.Type == "aws:cdk:error" }); at >= 0 {
			outcomes[i].Error = fmt.Sprint(notes[at].Data)
		}
	}
	app.Synth(nil)
	for i := range outcomes {
		text, err := os.ReadFile(filepath.Join(dir, fmt.Sprintf("Case%d.template.json", i)))
		if err == nil {
			err = json.Unmarshal(text, &outcomes[i])
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return outcomes
}

func newGrantee(stack awscdk.Stack, kind string) awsiam.IGrantable {
	id, name := new("Grantee"), new("existing")
	switch kind {
	case "user":
		return awsiam.NewUser(stack, id, nil)
	case "group":
		return awsiam.NewGroup(stack, id, nil)
	case "importedRole", "immutableRole":
		return awsiam.Role_FromRoleName(stack, id, name, &awsiam.FromRoleNameOptions{Mutable: new(kind == "importedRole")})
	case "importedUser":
		return awsiam.User_FromUserName(stack, id, name)
	case "importedGroup":
		return awsiam.Group_FromGroupName(stack, id, name)
	}
	return awsiam.NewRole(stack, id, &awsiam.RoleProps{AssumedBy: awsiam.NewServicePrincipal(new("lambda.amazonaws.com"), nil)})
}
