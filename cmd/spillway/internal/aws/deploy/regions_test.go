package deploy_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/deploy"
	"github.com/spillway-mq/spillway/internal/aws/regions"
	"github.com/spillway-mq/spillway/internal/config/exit"
)

func releaseWithFunctionURL(t *testing.T) *deploy.Release {
	t.Helper()
	const template = `{
		"Parameters": {"preset": {"Default": ""}, "functionUrls": {"Default": ""}, "logLevel": {"Default": "info"}},
		"Mappings": {"Archives": {"arm64": {}}},
		"Resources": {"Url": {"Type": "AWS::Lambda::Url"}}
	}`
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "template.json"), []byte(template), 0o600); err != nil {
		t.Fatal(err)
	}
	r, err := deploy.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func TestRegionWithoutFunctionURLs(t *testing.T) {
	t.Setenv(regions.SkipVariable, "")
	w, r := newFakeAWS(), releaseWithFunctionURL(t)
	w.region = "eu-central-2"
	for _, setting := range []string{"preset=lean", "functionUrls=true"} {
		w.calls = nil
		w.mustFail(t, r, options(setting), exit.Usage, "--set functionUrls=false")
		if want := []string{"DescribeStacks", "DescribeStacks"}; !slices.Equal(w.calls, want) {
			t.Errorf("%s: calls = %v, want %v", setting, w.calls, want)
		}
	}
	w.mustDeploy(t, r, options("preset=lean", "functionUrls=false"))
	w.mustFail(t, r, options("functionUrls="), exit.Usage, regions.SkipVariable) // the stack remembers the preset

	// Once AWS has added function URLs, only the deployment that creates them needs the variable.
	t.Setenv(regions.SkipVariable, "true")
	w.mustDeploy(t, r, options("functionUrls=true"))
	w.stack.outputs["FunctionUrl"] = "https://url.example/"
	t.Setenv(regions.SkipVariable, "")
	w.mustDeploy(t, r, options("logLevel=warn"))
}

func TestTemplateHasFunctionURLsOnlyWhenTheyAreOn(t *testing.T) {
	t.Parallel()
	w, r := newFakeAWS(), releaseWithFunctionURL(t)
	for _, step := range []struct {
		setting string
		want    bool
	}{
		{"preset=lean", true},
		{"preset=standard", false},
		{"functionUrls=true", true},
		{"logLevel=warn", true},
		{"functionUrls=false", false},
	} {
		w.mustDeploy(t, r, options(step.setting))
		if got := strings.Contains(w.stack.template, regions.FunctionURLType); got != step.want {
			t.Errorf("after %s: the template has function URLs = %v, want %v", step.setting, got, step.want)
		}
	}
}
