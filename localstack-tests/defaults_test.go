//go:build localstack

package localstack

import (
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// defaultSettings checks what a standard stack with the default settings announces, and what it keeps.
func defaultSettings(t *testing.T, d *deployment) {
	s := newResourceEditor(t, d)
	if alarms, versioned := len(s.listAlarms(t)), s.versioned(t); alarms != 17 || !versioned {
		t.Errorf("got %d alarms and versioning %v, want 17 and versioning", alarms, versioned)
	}
	d.topic(t, "new-stack", object{}, object{})
	header := d.call(t, "POST", "/v1/topics/new-stack/subscriptions/s/claims", object{}).header
	if pause, after := header.Get(wire.HeaderPollPause), header.Get(wire.HeaderPollPauseAfter); pause != "5" || after != "" {
		t.Errorf("the stack announces a pause of %q after %q, want 5 at once", pause, after)
	}
	eventually(t, "the log records the creation of the topic", func() bool {
		return slices.ContainsFunc(d.logs(t, d.stack, "Leader"), func(line string) bool {
			return strings.Contains(line, `"operation":"createTopic"`) && strings.Contains(line, `"new-stack"`)
		})
	})
}
