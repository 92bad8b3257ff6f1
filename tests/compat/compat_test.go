// Package compat verifies that programs, scripts and stored data of earlier versions still work. README.md lists the
// promises and their baselines.
package compat

import (
	"flag"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// root is the root of the repository.
const root = "../.."

var (
	update   = flag.Bool("update", false, "rewrite the baselines from the current code")
	store    = flag.String("store", "", "write the data that the current code stores to testdata/stored/`name`")
	logLines = flag.Int("lines", 40, "number of messages in the log topic of TestStored; 300 are enough to trigger compaction")
)

// TestExceptionsAreTested verifies that each exception to the HTTP API's baseline names a test that exists.
func TestExceptionsAreTested(t *testing.T) {
	for line := range strings.Lines(string(read(t, "README.md"))) {
		if !strings.HasPrefix(line, "- ") {
			continue
		}
		name := regexp.MustCompile(`\bTest\w+`).FindString(line)
		grep := exec.CommandContext(t.Context(), "grep", "-rqE", "--include=*_test.go", "^func "+name+`\(`, root)
		if err := grep.Run(); name == "" || err != nil {
			t.Errorf("test %q does not exist, but this exception relies on it: %s", name, line)
		}
	}
}

// checkBaseline fails the test for each line of the baseline file that current lacks. Additional lines are compatible.
// With -update, it first replaces the baseline with current.
func checkBaseline(t *testing.T, file string, current []string) {
	t.Helper()
	if *update {
		write(t, file, []byte(strings.Join(slices.Compact(slices.Sorted(slices.Values(current))), "\n")+"\n"))
	}
	for _, line := range missingLines(t, file, current) {
		t.Errorf("%s promises this, but it was removed or changed: %s", file, line)
	}
}

func missingLines(t *testing.T, file string, current []string) []string {
	t.Helper()
	return slices.DeleteFunc(splitLines(read(t, file)), func(line string) bool { return slices.Contains(current, line) })
}

func splitLines(text []byte) []string { return strings.Split(strings.TrimSpace(string(text)), "\n") }

func read(t *testing.T, file string) []byte {
	t.Helper()
	data, err := os.ReadFile(file)
	must(t, err)
	return data
}

func write(t *testing.T, file string, data []byte) {
	t.Helper()
	must(t, os.WriteFile(file, data, 0o600))
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
