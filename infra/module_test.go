package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
)

const guide = "../docs/guides/aws.md"

// TestOtherModule: a module that only requires this one builds the functions, and synthesizes the stack of docs/guides/aws.md with the
// construct in it. It has the published price of the standard stack.
func TestOtherModule(t *testing.T) {
	root, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	sums, err := os.ReadFile("../go.sum")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	for name, text := range map[string]string{
		"guide.go": firstGoBlock(t, guide),
		"go.sum":   string(sums),
		"go.mod":   "module example.com/shop\n\ngo 1.27\n\nrequire github.com/spillway-mq/spillway v0.0.0\n\nreplace github.com/spillway-mq/spillway => " + root + "\n",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	out := filepath.Join(dir, "out")
	for _, args := range [][]string{
		append(guideBuildArgs(t), "-zip=false", "-starts", "0", "-arch", runtime.GOARCH),
		{"run", "guide.go"},
	} {
		cmd := exec.CommandContext(t.Context(), "go", args...)
		cmd.Dir = dir
		// As go get would, -mod=mod adds to go.mod what the program imports.
		cmd.Env = append(os.Environ(), "GOFLAGS="+os.Getenv("GOFLAGS")+" -mod=mod", "GOPROXY=off", "CDK_OUTDIR="+out)
		if text, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("go %s: %v\n%s", strings.Join(args, " "), err, text)
		}
	}
	want := costFactors(template(t, "Spillway", map[string]any{}))
	if got := costFactors(readTemplate(t, filepath.Join(out, "Shop.template.json"))); !maps.Equal(got, want) {
		t.Errorf("the stack has\n%v\nbut the published prices assume\n%v", got, want)
	}
}

func firstGoBlock(t *testing.T, page string) string {
	t.Helper()
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	_, code, found := strings.Cut(string(text), "```go\n")
	if !found {
		t.Fatalf("%s has no Go block", page)
	}
	code, _, _ = strings.Cut(code, "```")
	return code
}

// guideBuildArgs returns the arguments of the guide's go command that fills CodeDir.
func guideBuildArgs(t *testing.T) []string {
	t.Helper()
	text, err := os.ReadFile(guide)
	if err != nil {
		t.Fatal(err)
	}
	match := regexp.MustCompile(`(?m)^go (run \S+/tools/functions[^#\n]*)`).FindSubmatch(text)
	if match == nil {
		t.Fatal("the guide does not say how to build the functions")
	}
	return strings.Fields(string(match[1]))
}

func readTemplate(t *testing.T, path string) (tpl object) {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(data, &tpl); err != nil {
		t.Fatal(err)
	}
	return tpl
}

// costFactors counts the resources that determine a stack's price, by their type and the properties that affect it.
func costFactors(tpl object) map[string]int {
	counts := map[string]int{}
	for _, r := range section(tpl, "Resources") {
		p, _ := r.(object)["Properties"].(object)
		switch kind := r.(object)["Type"].(string); kind {
		case "AWS::CloudWatch::Dashboard", "AWS::CloudWatch::Alarm", "AWS::Lambda::Url":
			counts[kind]++
		case "AWS::DynamoDB::Table":
			counts[fmt.Sprintln(kind, p["BillingMode"], p["PointInTimeRecoverySpecification"], p["WarmThroughput"])]++
		case "AWS::S3::Bucket":
			counts[fmt.Sprintln(kind, p["LifecycleConfiguration"])]++
		case "AWS::Lambda::Function":
			if p["Handler"] == "bootstrap" && p["Environment"] != nil { // neither one of the reader's functions nor the key guard
				env := section(p, "Environment", "Variables")
				counts[fmt.Sprintln(kind, p["MemorySize"], p["Architectures"], env["SPILLWAY_METRICS"], env["SPILLWAY_POLL_PAUSE"], env["SPILLWAY_POLL_PAUSE_AFTER"])]++
			}
		}
	}
	return counts
}
