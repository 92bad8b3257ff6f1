package main

import (
	"encoding/json"
	"io"
	"strings"
	"testing"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/infra/spillway"
	"github.com/spillway-mq/spillway/internal/aws/regions"
)

func TestAppChecksTheRegion(t *testing.T) {
	t.Setenv("CDK_DEFAULT_REGION", "eu-central-2")
	t.Setenv(regions.SkipVariable, "")
	err := synth(object{"preset": "lean", "code": codeDir(t)}, appOptions{Outdir: t.TempDir()}, io.Discard)
	if err == nil || !strings.Contains(err.Error(), "-c functionUrls=false") {
		t.Errorf("error %v, want one that names the setting", err)
	}
	template(t, "Spillway", object{"preset": "lean", "functionUrls": "false"})
	t.Setenv(regions.SkipVariable, "true")
	template(t, "Spillway", object{"preset": "lean"})
}

func TestConstructChecksTheRegionOfItsStack(t *testing.T) {
	t.Setenv("CDK_DEFAULT_REGION", "eu-central-2")
	t.Setenv(regions.SkipVariable, "")
	app := awscdk.NewApp(&awscdk.AppProps{Outdir: jsii.String(t.TempDir())})
	add := func(region string) (children int, err error) {
		stack := awscdk.NewStack(app, &region, &awscdk.StackProps{Env: &awscdk.Environment{Region: &region}})
		_, err = spillway.New(stack, "Queue", &spillway.Props{CodeDir: codeDir(t), Preset: spillway.PresetLean})
		return len(*stack.Node().Children()), err
	}
	if _, err := add("eu-west-1"); err != nil {
		t.Error(err)
	}
	if children, err := add("us-gov-west-1"); children != 0 || err == nil || !strings.Contains(err.Error(), "us-gov-west-1") {
		t.Errorf("%d constructs and error %v, want none and an error that names the region", children, err)
	}
}

// withoutFunctionURLs returns a release's template as `spillway deploy` uploads it when function URLs are off.
func withoutFunctionURLs(t *testing.T, release object) (uploaded object) {
	t.Helper()
	data, err := json.Marshal(release)
	if err != nil {
		t.Fatal(err)
	}
	if data, err = regions.RemoveFunctionURLs(data); err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(data, &uploaded); err != nil {
		t.Fatal(err)
	}
	return uploaded
}

// checkWithoutFunctionURLs checks that the uploaded template deploys the same as the release's if function URLs are off,
// and that its rule rejects the parameters otherwise.
func checkWithoutFunctionURLs(t *testing.T, release, values object) {
	t.Helper()
	full, uploaded := evaluation{release, values}, evaluation{withoutFunctionURLs(t, release), values}
	off := !full.holds(holds("FunctionUrls"))
	rules := section(uploaded.tpl, "Rules")
	assertion := section(rules, "FunctionUrlsOff")["Assertions"].([]any)[0].(object)
	if accepted := uploaded.holds(section(assertion, "Assert")); accepted != off {
		t.Errorf("the template without function URLs accepts the parameters = %v, want %v", accepted, off)
	}
	delete(rules, "FunctionUrlsOff")
	compare(t, "other rules", rules, release["Rules"])
	if off {
		compare(t, "without function URLs", uploaded.all(), full.all())
	}
}
