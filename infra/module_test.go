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

// readmeApp surrounds the README's example, at the line EXAMPLE, with what the text says that the reader has.
const readmeApp = `package main

import (
	"log"
	"time"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awslambda"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/infra/spillway"
)

func main() {
	defer jsii.Close()
	app := awscdk.NewApp(nil)
	stack := awscdk.NewStack(app, jsii.String("Readme"), nil)
	function := func(id string) awslambda.Function {
		return awslambda.NewFunction(stack, &id, &awslambda.FunctionProps{
			Runtime: awslambda.Runtime_PYTHON_3_13(), Handler: jsii.String("index.handle"),
			Code: awslambda.Code_FromInline(jsii.String("def handle(event, context): pass")),
		})
	}
	shop, bill := function("Shop"), function("Bill")
EXAMPLE
	app.Synth(nil)
}
`

// TestOtherModule: a module that only requires this one builds the functions, and synthesizes the stacks of docs/guides/aws.md and
// the README with the construct in them.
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
		"guide.go":  firstGoBlock(t, "../docs/guides/aws.md"),
		"readme.go": strings.Replace(readmeApp, "EXAMPLE", firstGoBlock(t, "../README.md"), 1),
		"go.sum":    string(sums),
		"go.mod":    "module example.com/shop\n\ngo 1.26\n\nrequire github.com/spillway-mq/spillway v0.0.0\n\nreplace github.com/spillway-mq/spillway => " + root + "\n",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	out := filepath.Join(dir, "out")
	for _, args := range [][]string{
		{"run", "github.com/spillway-mq/spillway/tools/functions", "-zip=false", "-starts", "0", "-arch", runtime.GOARCH},
		{"run", "guide.go"},
		{"run", "readme.go"},
	} {
		cmd := exec.CommandContext(t.Context(), "go", args...)
		cmd.Dir = dir
		// As go get would, -mod=mod adds to go.mod what the program imports.
		cmd.Env = append(os.Environ(), "GOFLAGS="+os.Getenv("GOFLAGS")+" -mod=mod", "GOPROXY=off", "CDK_OUTDIR="+out)
		if text, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("go %s: %v\n%s", strings.Join(args, " "), err, text)
		}
	}
	// The README's stack also has the reader's two functions.
	for stack, want := range map[string]int{"Shop": 7, "Readme": 9} {
		if got := countFunctions(t, filepath.Join(out, stack+".template.json")); got != want {
			t.Errorf("the stack %s has %d functions, want %d", stack, got, want)
		}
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

func countFunctions(t *testing.T, template string) int {
	t.Helper()
	data, err := os.ReadFile(template)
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
	return functions
}
