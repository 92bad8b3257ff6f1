//go:build clients

package cdklibrary_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"sync"
	"testing"

	"github.com/aws/jsii-runtime-go"
)

const workspace = "../../../sdk/cdk"

func TestMain(m *testing.M) {
	defer jsii.Close()
	m.Run()
}

// writePlaceholders gives the deployment's package its template. The package's own tests then leave that as it is.
var writePlaceholders = sync.OnceValue(func() error {
	if output, err := exec.CommandContext(context.Background(), "node", workspace+"/deployment/test/placeholders.js").CombinedOutput(); err != nil {
		return fmt.Errorf("placeholders.js: %w\n%s", err, output)
	}
	return nil
})

// TestPackages lints the packages, and runs their tests.
func TestPackages(t *testing.T) {
	t.Parallel()
	must(t, writePlaceholders())
	if output, err := exec.CommandContext(t.Context(), "../../../tools/cdklibrary", "test").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
}

// runScript passes input as JSON to a script of the library's tests, and decodes what that prints into output.
func runScript(t *testing.T, script string, input, output any) {
	t.Helper()
	text, err := json.Marshal(input)
	if err != nil {
		t.Fatal(err)
	}
	var stderr bytes.Buffer
	cmd := exec.CommandContext(t.Context(), "node", workspace+"/library/test/"+script)
	cmd.Stdin, cmd.Stderr = bytes.NewReader(text), &stderr
	if text, err = cmd.Output(); err != nil {
		t.Fatalf("%s: %v (`tools/cdklibrary build` compiles the library)\n%s", script, err, &stderr)
	}
	if err := json.Unmarshal(text, output); err != nil {
		t.Fatalf("%s: %v\n%s", script, err, text)
	}
}
