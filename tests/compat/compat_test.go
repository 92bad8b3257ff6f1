// Package compat verifies that programs, scripts and stored data of earlier versions still work. README.md lists the
// promises and their baselines.
package compat

import (
	"flag"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/baseline"
)

// root is the root of the repository.
const root = "../.."

var (
	update   = flag.Bool("update", false, "rewrite the baselines from the current code")
	store    = flag.String("store", "", "write the data that the current code stores to testdata/stored/`name`")
	logLines = flag.Int("lines", 40, "number of messages in the log topic of TestStored; 300 are enough to trigger compaction")
)

// checkBaseline compares current with a baseline that has one promise on each line. Additional lines are compatible.
// With -update, it first replaces the baseline with current.
func checkBaseline(t *testing.T, name string, current []string) {
	t.Helper()
	if *update {
		write(t, "testdata/"+name, []byte(strings.Join(slices.Compact(slices.Sorted(slices.Values(current))), "\n")+"\n"))
	}
	b := load(t, name)
	must(t, b.Verify(b.Missing(current)))
}

func load(t *testing.T, name string) baseline.Baseline {
	t.Helper()
	b, err := baseline.Load(os.DirFS(root), name)
	must(t, err)
	return b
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
