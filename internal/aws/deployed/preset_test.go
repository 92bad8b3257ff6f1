package deployed_test

import (
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/aws/deployed"
)

// parse reads settings in the format of deployed.Text.
func parse(text string) map[string]string {
	settings := map[string]string{}
	for word := range strings.FieldsSeq(text) {
		key, value, _ := strings.Cut(word, "=")
		settings[key] = value
	}
	return settings
}

func TestRestoreLoss(t *testing.T) {
	for _, tc := range []struct {
		now, next string
		ends      bool
	}{
		{"", "preset=lean", true},
		{"", "recoveryDays=0", true},
		{"", "recoveryDays=00", true},
		{"preset=lean recoveryDays=7", "preset=lean", true},
		{"recoveryDays=7", "preset=lean recoveryDays=7", false},
		{"", "recoveryDays=1", false},
		{"preset=lean", "preset=lean", false},
		{"preset=lean", "preset=standard", false},
		{"recoveryDays=0", "preset=lean", false},
		{"bucket=b table=t", "bucket=b table=t preset=lean", false},
		{"bucket=b table=t", "preset=lean", false},
		{"", "bucket=c table=u preset=lean", false},
	} {
		s := &deployed.Stack{Name: "S", Table: "t", Bucket: "b", Settings: parse(tc.now)}
		if loss := s.RestoreLoss(parse(tc.next)); (loss != "") != tc.ends {
			t.Errorf("from %q to %q: loss %q, want one: %v", tc.now, tc.next, loss, tc.ends)
		}
	}
	if loss := new(deployed.Stack).RestoreLoss(parse("preset=lean")); loss != "" {
		t.Errorf("a new stack loses %q", loss)
	}
}

func TestTradeoffs(t *testing.T) {
	for _, tc := range []struct{ settings, says, omits string }{
		{"preset=lean", "point-in-time restore", "still billed"},
		{"preset=lean recoveryDays=1", "accessLog=true", "point-in-time restore"},
		{"preset=lean accessLog=true", "three alarms", "accessLog"},
		{"preset=lean bucket=b table=t", "still billed", "point-in-time restore"},
		{"recoveryDays=0", "point-in-time restore", "lean"},
	} {
		text := strings.Join(deployed.Tradeoffs(parse(tc.settings)), "\n")
		if !strings.Contains(text, tc.says) || strings.Contains(text, tc.omits) {
			t.Errorf("%s: want %q and not %q in:\n%s", tc.settings, tc.says, tc.omits, text)
		}
	}
	if lines := deployed.Tradeoffs(parse("preset=standard dashboard=false")); lines != nil {
		t.Errorf("the standard preset gives up %q", lines)
	}
}
