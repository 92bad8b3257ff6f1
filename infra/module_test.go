package main

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

// TestOtherModule: a module that only requires this one builds the functions, and synthesizes the stack of docs/guides/aws.md with the
// construct in it.
func TestOtherModule(t *testing.T) {
	root, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	doc, err := os.ReadFile("../docs/guides/aws.md")
	if err != nil {
		t.Fatal(err)
	}
	_, program, _ := strings.Cut(string(doc), "```go\n")
	program, _, _ = strings.Cut(program, "```")
	sums, err := os.ReadFile("../go.sum")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	for name, text := range map[string]string{
		"main.go": program, "go.sum": string(sums),
		"go.mod": "module example.com/shop\n\ngo 1.26\n\nrequire github.com/spillway-mq/spillway v0.0.0\n\nreplace github.com/spillway-mq/spillway => " + root + "\n",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	out := filepath.Join(dir, "out")
	for _, args := range [][]string{
		{"run", "github.com/spillway-mq/spillway/tools/functions", "-zip=false", "-starts", "0", "-arch", runtime.GOARCH},
		{"run", "."},
	} {
		cmd := exec.CommandContext(t.Context(), "go", args...)
		cmd.Dir = dir
		// As go get would, -mod=mod adds to go.mod what the program imports.
		cmd.Env = append(os.Environ(), "GOFLAGS="+os.Getenv("GOFLAGS")+" -mod=mod", "GOPROXY=off", "CDK_OUTDIR="+out)
		if text, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("go %s: %v\n%s", strings.Join(args, " "), err, text)
		}
	}
	data, err := os.ReadFile(filepath.Join(out, "Shop.template.json"))
	if err != nil {
		t.Fatal(err)
	}
	var tpl struct {
		Resources map[string]struct{ Type string }
	}
	if err := json.Unmarshal(data, &tpl); err != nil {
		t.Fatal(err)
	}
	functions := 0
	for _, r := range tpl.Resources {
		if r.Type == "AWS::Lambda::Function" {
			functions++
		}
	}
	if functions != 7 {
		t.Errorf("%d functions, want 7", functions)
	}
}
