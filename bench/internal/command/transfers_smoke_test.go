//go:build peers && postgres

package command

import (
	"regexp"
	"strings"
	"testing"
)

// TestSmokeTransfers runs both cases with the Go SDK and a small body. The command itself fails unless the body arrives whole.
func TestSmokeTransfers(t *testing.T) {
	args := []string{
		"transfers", "--source", "../../..", "--spillway", buildSpillway(t), "--servers", "../../../.tools/servers", "--out", t.TempDir(),
		"--sdks", "go", "--size", "40", "--break-interval", "2s", "--pairs", "1",
	}
	var out strings.Builder
	if err := Run(t.Context(), args, &out, t.Output()); err != nil {
		t.Fatal(err)
	}
	for what, row := range map[string]string{
		"breaks in both directions": `\| Go \| yes \| [1-9]\d*, [1-9]\d* \| \d+, \d+ \| [1-9][.\d]+, [1-9][.\d]+ \| [1-9]\d*, [1-9]\d* \| 0 \|`,
		"the speed of the SDK":      `\| Go( \| [.\d]+ \| [.\d]+ \([.\d]+–[.\d]+\)){2} \| [1-9]\d* \| 0 \|`,
		"the speed of boto3":        `\| boto3 \| [.\d]+ \| 1\.00 `,
	} {
		if !regexp.MustCompile(row).MatchString(out.String()) {
			t.Errorf("no row shows %s:\n%s", what, &out)
		}
	}
}
