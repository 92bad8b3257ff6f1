//go:build clients

package cdklibrary_test

import (
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awssqs"
	"github.com/aws/constructs-go/constructs/v10"

	"github.com/spillway-mq/spillway/infra/spillway"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// emptyFunctions returns a folder with a placeholder for each function.
func emptyFunctions(t *testing.T) string {
	dir := t.TempDir()
	for _, f := range spillway.Functions() {
		must(t, errors.Join(os.Mkdir(filepath.Join(dir, string(f)), 0o700), os.WriteFile(filepath.Join(dir, string(f), "bootstrap"), nil, 0o600)))
	}
	return dir
}

func readShop(t *testing.T, dir string) []*template {
	text, err := os.ReadFile(filepath.Join(dir, "Shop.template.json"))
	must(t, err)
	shop := &template{Name: "Shop"}
	must(t, json.Unmarshal(text, shop))
	return []*template{shop}
}

// synthesizeGoApps returns the shapes that the Go construct makes. Nothing else may use jsii meanwhile.
func synthesizeGoApps(t *testing.T) map[string][]*template {
	code, shapes := emptyFunctions(t), map[string][]*template{}
	add := func(scope constructs.Construct, id string, props spillway.Props) *spillway.Spillway {
		props.CodeDir = code
		s, err := spillway.New(scope, id, &props)
		must(t, err)
		return s
	}
	for name, build := range map[string]func(awscdk.Stack){
		"the manual's Go app": func(stack awscdk.Stack) {
			add(stack, "Queue", spillway.Props{}).AddSQSSource("orders", awssqs.NewQueue(stack, new("Source"), nil))
		},
		// The CDK leaves out a child's ID with which its scope's ends.
		"awkward IDs in Go": func(stack awscdk.Stack) {
			add(constructs.NewConstruct(stack, new("Team")), "OrdersApi", spillway.Props{Preset: spillway.PresetLean}).Export("Orders")
			add(stack, "LogCompactor", spillway.Props{DestroyData: true}).Export("Logs")
		},
	} {
		dir := t.TempDir()
		app := awscdk.NewApp(&awscdk.AppProps{
			Outdir: &dir, BuiltinCloudFormationValidation: new(false), Context: &object{"aws:cdk:enable-path-metadata": true},
		})
		build(awscdk.NewStack(app, new("Shop"), nil))
		app.Synth(nil)
		shapes[name] = readShop(t, dir)
	}
	return shapes
}

// synthesizeOwnApp returns the stack of `make deploy`.
func synthesizeOwnApp(t *testing.T) []*template {
	dir := t.TempDir()
	cmd := exec.CommandContext(t.Context(), "go", "run", "../../../infra", "-c", "stack=Shop", "-c", "code="+emptyFunctions(t))
	cmd.Env = append(os.Environ(), "CDK_OUTDIR="+dir, "CDK_VALIDATION=false")
	if output, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	return readShop(t, dir)
}
