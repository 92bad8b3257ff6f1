package deployed

import (
	"fmt"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/aws/preset"
)

// Initial returns the cheaper settings that a deployment records if it creates a standard stack, or switches a lean one to
// the standard preset. Neither has a restore window that they could shorten. It leaves out the settings that are given,
// even as empty, or that the stack already has. For any other update it returns nil.
func (s *Stack) Initial(given map[string]string) map[string]string {
	if s.nextValue(given, "preset") == preset.Lean || s.Table != "" && s.Settings["preset"] != preset.Lean {
		return nil
	}
	initial := preset.NewStackValues()
	maps.DeleteFunc(initial, func(key, _ string) bool {
		_, isGiven := given[key]
		return isGiven || s.Settings[key] != ""
	})
	if table := s.nextValue(given, "table"); table != "" && (table != s.Table || s.Settings["table"] != "") {
		delete(initial, "recoveryDays") // an adopted table and bucket keep their own restore window
	}
	return initial
}

func (s *Stack) switchesToLean(given map[string]string) bool {
	return given["preset"] == preset.Lean && s.Settings["preset"] != preset.Lean
}

// nextValue returns the value of a setting after the given ones are applied.
func (s *Stack) nextValue(given map[string]string, key string) string {
	if value, ok := given[key]; ok {
		return value
	}
	return s.Settings[key]
}

// InitialNotice describes the result of Initial in lines of text. It returns nil if there are no such settings.
func InitialNotice(initial map[string]string) []string {
	if len(initial) == 0 {
		return nil
	}
	defaults := preset.Defaults(preset.Standard).Values()
	effects := map[string]string{
		"recoveryDays":   "lost data can be restored for " + initial["recoveryDays"] + " days",
		"dashboard":      "there is no CloudWatch dashboard",
		"metrics":        "successful requests are summed, and have no metrics line of their own",
		"pollPause":      "an idle worker takes up to " + initial["pollPause"] + " to notice a message",
		"pollPauseAfter": "a worker counts as idle a few seconds after its last message; a trigger has no such delay",
	}
	lines := []string{"To lower its cost, the stack records these settings, which updates keep. The setting in parentheses undoes each."}
	for _, key := range slices.Sorted(maps.Keys(initial)) {
		lines = append(lines, fmt.Sprintf("  - %s=%s: %s (%s=%s)", key, initial[key], effects[key], key, defaults[key]))
	}
	return lines
}
