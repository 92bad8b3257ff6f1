//go:build clients

package docs_test

import (
	"path/filepath"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/process"
)

// TestClientCommands runs the examples that need OpenSSL, or the Python programs that tools/clients installs.
func TestClientCommands(t *testing.T) {
	program := process.Build(t)
	sdk, err := filepath.Abs("../sdk/python/src")
	must(t, err)
	t.Setenv("PYTHONPATH", sdk)
	for page, text := range pages(t) {
		if !slices.ContainsFunc(parseBlocks(text), func(b block) bool { return b.needs() == "clients" }) {
			continue
		}
		t.Run(filepath.Base(page), func(t *testing.T) {
			term := newTerminal(t, program)
			term.path = []string{filepath.Join(term.root, ".tools", "clients", "python", "bin")}
			term.runPage(page, "clients")
		})
	}
}
