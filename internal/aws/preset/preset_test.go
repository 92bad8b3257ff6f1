package preset_test

import (
	"fmt"
	"maps"
	"os"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/aws/preset"
)

// readPage returns a page of the manual without its code marks.
func readPage(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile("../../../docs/" + path)
	if err != nil {
		t.Fatal(err)
	}
	return strings.ReplaceAll(string(text), "`", "")
}

func TestManualListsTheDefaults(t *testing.T) {
	reference, guide := readPage(t, "reference/aws.md"), readPage(t, "guides/lean.md")
	lean := preset.Defaults(preset.Lean).Values()
	for name, standard := range preset.Defaults(preset.Standard).Values() {
		if row := fmt.Sprintf("| %s | %s |", name, standard); !strings.Contains(reference, row) {
			t.Errorf("the reference has no row that starts with %s", row)
		}
		row := fmt.Sprintf("| %s | %s | %s |", name, standard, lean[name])
		if listed, differs := strings.Contains(guide, row), standard != lean[name]; listed != differs {
			t.Errorf("the guide to the lean preset has the row %s: %t, want %t", row, listed, differs)
		}
	}
}

func TestStandardDefaults(t *testing.T) {
	want := map[string]string{
		"recoveryDays": "35", // a lower default would expire the history of existing stacks
		"dashboard":    "false", "metrics": "bulk", "pollPause": "5s", "pollPauseAfter": "0s",
		"accessLog": "true", "alarms": "all", "functionUrls": "false", "functionMemory": "512",
	}
	if got := preset.Defaults(preset.Standard).Values(); !maps.Equal(got, want) {
		t.Errorf("got the defaults %v, want %v", got, want)
	}
}
