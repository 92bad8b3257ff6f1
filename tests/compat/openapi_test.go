//go:build clients

package compat

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestHTTPAPI verifies that docs/openapi.yaml breaks no client of the baseline. It needs oasdiff, which tools/install
// installs.
func TestHTTPAPI(t *testing.T) {
	const name, current = "openapi.yaml", root + "/docs/openapi.yaml"
	if *update {
		write(t, "testdata/"+name, read(t, current))
	}
	var findings []struct{ Operation, Path, Text string }
	report := oasdiff(t, "breaking", "--flatten-allof", "--format", "json", "--severity-levels", writeSeverities(t), "testdata/"+name, current)
	must(t, json.Unmarshal(report, &findings))
	var breaks []string
	// Every route shares the list of error codes, so a new code is one break.
	newCode := regexp.MustCompile("^added the new (`\\w+`) enum value to the `[^`]*error/code` response property")
	for _, f := range findings {
		if code := newCode.FindStringSubmatch(f.Text); code != nil {
			breaks = append(breaks, "added the error code "+code[1])
		} else {
			breaks = append(breaks, fmt.Sprintf("%s %s: %s", f.Operation, f.Path, f.Text))
		}
	}
	slices.Sort(breaks)
	must(t, load(t, name).Verify(slices.Compact(breaks)))
}

// writeSeverities returns a file with the rules whose severity differs from oasdiff's default.
func writeSeverities(t *testing.T) string {
	t.Helper()
	// Clients also rely on response fields that are not marked as required.
	rules := []string{"response-optional-property-removed err"}
	// The value of a limit may change, and a response may stop declaring one.
	limit := regexp.MustCompile(`-(max|min)(-[a-z]+)*-(increased|decreased)$|^response-.*-(max|min)(-[a-z]+)*-unset$`)
	for _, line := range splitLines(oasdiff(t, "checks", "changelog", "--severity", "error")) {
		if rule, _, _ := strings.Cut(line, " "); limit.MatchString(rule) {
			rules = append(rules, rule+" info")
		}
	}
	file := filepath.Join(t.TempDir(), "severities")
	write(t, file, []byte(strings.Join(rules, "\n")))
	return file
}

func oasdiff(t *testing.T, args ...string) []byte {
	t.Helper()
	command := exec.CommandContext(t.Context(), root+"/.tools/bin/oasdiff", args...) // #nosec G204 -- the test chooses the arguments
	command.Stderr = os.Stderr
	out, err := command.Output()
	must(t, err)
	return out
}
