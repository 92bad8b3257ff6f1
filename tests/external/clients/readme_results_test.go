//go:build clients

package clients

import (
	"os"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/spillwaytest"
)

// TestResultExamples runs the example of each SDK's README that waits for a job's result.
func TestResultExamples(t *testing.T) {
	t.Parallel()
	t.Run("python", func(t *testing.T) {
		t.Parallel()
		python := pythonCommand(t, "-c", resultExample(t, "python", "python", "## Results"))
		expectValue(t, "output", run(t, ".", python.args, python.env...), "succeeded 6\n")
	})
	t.Run("typescript", func(t *testing.T) {
		t.Parallel()
		source, dir := t.TempDir()+"/example.ts", t.TempDir()
		write(t, source, resultExample(t, "typescript", "ts", "# spillway-mq"))
		must(t, checkout(t).BuildTypeScript(t.Context(), dir, source))
		expectValue(t, "output", run(t, dir, []string{"node", "example.js"}), "6\n")
	})
}

// resultExample starts a server, and returns the first example below a heading, with that server's address.
func resultExample(t *testing.T, sdk, language, heading string) string {
	t.Helper()
	readme, err := os.ReadFile("../../../sdk/" + sdk + "/README.md")
	must(t, err)
	_, section, _ := strings.Cut(string(readme), heading+"\n")
	_, code, _ := strings.Cut(section, "\n```"+language+"\n")
	code, _, _ = strings.Cut(code, "```")
	if !strings.Contains(code, documentedAddress) {
		t.Fatalf("the section %q has no example that uses %s", heading, documentedAddress)
	}
	return strings.ReplaceAll(code, documentedAddress, spillwaytest.Start(t).URL)
}
