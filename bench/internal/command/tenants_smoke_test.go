//go:build peers && postgres

package command

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestSmokeTenants runs each system and each mode briefly. The commands fail if a job is lost, or if a tenant breaks its limit or order.
func TestSmokeTenants(t *testing.T) {
	program := buildSpillway(t)
	common := []string{
		"--source", "../../..", "--spillway", program, "--tools", "../../../.tools/peers", "--servers", "../../../.tools/servers", "--pairs", "1",
	}
	const figures = ` \| [1-9][,\d]* \| [\d.]+ m?s \| [\d.]+ m?s \|`
	for name, c := range map[string]struct {
		args string
		want []string
	}{
		"rivals": {
			"tenants --peers spillway-typescript,pg-boss,spillway-python,dbos --workloads drain,flood --scale 0.05 --tenants 20",
			[]string{`\| Spillway, TypeScript` + figures, `\| pg-boss` + figures, `\| Spillway, Python` + figures, `\| DBOS` + figures},
		},
		"two builds": {
			"tenants --peers spillway-python --workloads busy --store folder --ordered --workers 2 --work 5ms --jobs 200 --against " + program,
			[]string{`spillway-python .* 200 started, 0 twice, 0 left`, `\| Spillway, Python, on a data folder, the other build \| \d\.\d\d \|`},
		},
		"grid": {
			"tenants-grid --peers spillway-python --workloads backlog --tenants 5 --spread zipf --work 1m --workers 1 --handlers 20 --seconds 1",
			[]string{`\| 1 × 20 \| 1m0s \| zipf \| 5 \| [\d.]+ \| [\d.]+ \| [\d.]+ \| \d\.\d\d \|`, `Cells below 0.6: \d of 1\.`},
		},
	} {
		t.Run(name, func(t *testing.T) {
			var out strings.Builder
			if err := Run(t.Context(), slices.Concat(strings.Fields(c.args), common, []string{"--out", t.TempDir()}), &out, t.Output()); err != nil {
				t.Fatal(err)
			}
			for _, pattern := range c.want {
				if !regexp.MustCompile(pattern).MatchString(out.String()) {
					t.Errorf("nothing matches %s in:\n%s", pattern, &out)
				}
			}
		})
	}
}
