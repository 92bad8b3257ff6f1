package doctorcmd

import (
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
)

// TestDiagnosisText verifies that a shared fix is printed once, and that control characters are filtered.
func TestDiagnosisText(t *testing.T) {
	out := (&diagnosis{OK: 1, Warn: 1, Fail: 1, Unknown: 2, Findings: []doctor.Finding{
		{Check: "caller", Status: doctor.OK, Subject: "s", Message: "you"},
		{Check: "table", Status: doctor.Unknown, Message: "not looked at", Fix: "name it"},
		{Check: "bucket", Status: doctor.Unknown, Message: "not looked at", Fix: "name it"},
		{Check: "api", Status: doctor.Fail, Subject: "url", Message: "says \x1b[1m", Fix: "look"},
	}}).text()
	want := []string{"ok caller you", "unknown table not looked at", "unknown bucket not looked at", "fix: name it", "fail api url: says ·[1m", "fix: look", "1 ok, 1 warning, 1 failed, 2 unknown"}
	var got []string
	for line := range strings.Lines(out) {
		got = append(got, strings.Join(strings.Fields(line), " "))
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %s\nwant %q", out, want)
	}
}
