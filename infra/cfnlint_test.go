//go:build cfnlint

package main

import (
	"encoding/json"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/aws/regions"
)

const cfnLintDir = "../.tools/cfnlint"

func TestRegionListMatchesSchemas(t *testing.T) {
	var want []string
	for region, types := range resourceTypes(t) {
		if types[regions.FunctionURLType] == nil {
			want = append(want, region)
		}
	}
	slices.Sort(want)
	if got := regions.WithoutFunctionURLs(); !slices.Equal(got, want) {
		t.Errorf("the regions without function URLs are listed as %q, but the schemas say %q", got, want)
	}
}

func TestStandardTemplatePassesCfnLintInEveryRegion(t *testing.T) {
	const (
		redundantDependency = "W3005" // the CDK makes each function depend on its role explicitly
		emptyParameter      = "W1030" // the parameter table is empty by default, and a condition then leaves it unused
	)
	t.Run("from the CDK", func(t *testing.T) { cfnLint(t, template(t, "Spillway", object{}), redundantDependency) })
	t.Run("as uploaded", func(t *testing.T) {
		cfnLint(t, withoutFunctionURLs(t, releaseTemplate(t)), redundantDependency, emptyParameter)
	})
}

// cfnLint checks a template for all regions, and fails on any error or warning that is not ignored.
func cfnLint(t *testing.T, tpl object, ignored ...string) {
	t.Helper()
	data, err := json.MarshalIndent(tpl, "", " ")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	path := filepath.Join(dir, "template.json")
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
	all := slices.Sorted(maps.Keys(resourceTypes(t)))
	args := slices.Concat([]string{"--template", path, "--format", "parseable", "--regions"}, all, []string{"--ignore-checks"}, ignored)
	cmd := exec.CommandContext(t.Context(), cfnLintDir+"/bin/cfn-lint", args...)
	// cfn-lint would prefer the user's configuration and downloaded schemas to those of the pinned version.
	cmd.Env = append(os.Environ(), "HOME="+dir, "XDG_CACHE_HOME="+dir, "AWS_EC2_METADATA_DISABLED=true")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("cfn-lint: %v\n%s", err, out)
	}
}

// resourceTypes returns the resource types of each region, from the schemas in cfn-lint's package.
func resourceTypes(t *testing.T) map[string]object {
	t.Helper()
	paths, err := filepath.Glob(cfnLintDir + "/lib/*/site-packages/cfnlint/data/schemas/providers/*-*.json")
	if err != nil || len(paths) == 0 {
		t.Fatalf("found no schemas (error: %v): run tools/cfnlint", err)
	}
	byRegion := map[string]object{}
	for _, path := range paths {
		data, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		var types object
		if err := json.Unmarshal(data, &types); err != nil {
			t.Fatalf("%s: %v", path, err)
		}
		byRegion[strings.TrimSuffix(filepath.Base(path), ".json")] = types
	}
	return byRegion
}
