//go:build peers && postgres

package command

import (
	"regexp"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/bench/internal/jobs"
)

// TestSmokeResults runs one pair of small backlogs. The command itself fails unless each job has its result and is counted.
func TestSmokeResults(t *testing.T) {
	args := []string{
		"results", "--spillway", buildSpillway(t), "--servers", "../../../.tools/servers", "--out", t.TempDir(), "--scale", "0.01", "--pairs", "1",
	}
	var out strings.Builder
	if err := Run(t.Context(), args, &out, t.Output()); err != nil {
		t.Fatal(err)
	}
	for _, peer := range []string{"spillway", "spillway-postgres"} {
		for _, v := range jobs.Variants() {
			if !regexp.MustCompile(`\| ` + peer + ` \| ` + v.Name + `( \| [1-9]\d*){2} \| \d+\.\d\d `).MatchString(out.String()) {
				t.Errorf("no row shows %s on %s:\n%s", v.Name, peer, &out)
			}
		}
	}
}
