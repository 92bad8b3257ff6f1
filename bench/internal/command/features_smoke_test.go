//go:build peers && postgres

package command

import (
	"regexp"
	"strings"
	"testing"
)

// TestSmokeFeatures makes a few calls of each kind. The command itself type-checks the TypeScript caller, and fails if an outcome is wrong.
func TestSmokeFeatures(t *testing.T) {
	args := []string{
		"features", "--source", "../../..", "--spillway", buildSpillway(t), "--servers", "../../../.tools/servers",
		"--out", t.TempDir(), "--pairs", "1", "--scale", "0.01",
	}
	var out strings.Builder
	if err := Run(t.Context(), args, &out, t.Output()); err != nil {
		t.Fatal(err)
	}
	const number, times = ` \| [.\d]+`, ` \| [.\d]+ \([.\d]+ \+ [.\d]+\)`
	for _, row := range []string{
		`Submit 300 B(` + times + `){5}`, `Save a result of 200 MiB(` + times + `){5}`,
		`30 jobs of 5 MB(` + times + `){2}` + number + `(` + times + `){2}`, `Python(` + number + `){4}`,
	} {
		if !regexp.MustCompile(`\| ` + row + ` \|\n`).MatchString(out.String()) {
			t.Errorf("no row matches %s:\n%s", row, &out)
		}
	}
}
