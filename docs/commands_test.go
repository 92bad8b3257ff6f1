package docs_test

import (
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/process"
)

// TestCommands runs the examples that need only Go and the program, and compares their output with the pages.
func TestCommands(t *testing.T) {
	program := process.Build(t)
	for page, text := range pages(t) {
		if !slices.ContainsFunc(parseBlocks(text), func(b block) bool { return b.has("run") && b.needs() == "" }) {
			continue
		}
		t.Run(filepath.Base(page), func(t *testing.T) {
			t.Parallel()
			newTerminal(t, program).runPage(page, "")
		})
	}
}

// TestEveryBlockIsCovered requires a marker or an entry in elsewhere for each shell block, so that no test runs a block by accident.
func TestEveryBlockIsCovered(t *testing.T) {
	program, seen := process.Build(t), make(map[string]bool)
	for page, text := range pages(t) {
		for _, b := range parseBlocks(text) {
			if len(b.marker) > 0 || b.language != "" && b.language != "sh" {
				continue
			}
			listed := false
			for begin := range elsewhere {
				if strings.HasPrefix(filepath.Base(page)+": "+b.code, begin) {
					seen[begin], listed = true, true
				}
			}
			if b.language == "" || !listed {
				t.Errorf("%s: this block has no language, or has neither a marker nor an entry in elsewhere:\n%s", page, b.code)
				continue
			}
			// --help validates the command and its flags without running it.
			for _, line := range regexp.MustCompile(`(?m)^spillway ([^|&;#>\n\\]+)`).FindAllStringSubmatch(b.code, -1) {
				cmd := exec.CommandContext(t.Context(), "sh", "-c", `"$0" `+strings.TrimSpace(line[1])+" --help", program)
				cmd.Dir = t.TempDir()
				cmd.Env = append(cmd.Environ(), withoutAWS...)
				if out, err := cmd.CombinedOutput(); err != nil {
					t.Errorf("%s: %s: %v\n%s", page, line[0], err, out)
				}
			}
		}
	}
	for begin := range elsewhere {
		if !seen[begin] {
			t.Errorf("no page has the listed block %q", begin)
		}
	}
}

// TestGuidesShowOutput requires an example with checked output in each guide, and no assertion in the text that readers see.
func TestGuidesShowOutput(t *testing.T) {
	// The examples in the first two need a browser, those in kubernetes.md a cluster, and those in the others an AWS account.
	notInATerminal := map[string]bool{
		"console.md": true, "browser-uploads.md": true, "kubernetes.md": true, "lean.md": true, "aws-recovery.md": true, "aws-servers.md": true,
	}
	assertion := regexp.MustCompile(`\| *grep -[qwx]|wc -l *\| *grep`)
	for page, text := range pages(t) {
		if filepath.Base(filepath.Dir(page)) != "guides" {
			continue
		}
		blocks := parseBlocks(text)
		if !notInATerminal[filepath.Base(page)] && !slices.ContainsFunc(blocks, func(b block) bool { return b.output != "" }) {
			t.Errorf("%s has no command whose output is checked", page)
		}
		for _, b := range blocks {
			if !b.has("hidden") && assertion.MatchString(b.code) {
				t.Errorf("%s: show the output instead of asserting it:\n%s", page, b.code)
			}
		}
	}
}
