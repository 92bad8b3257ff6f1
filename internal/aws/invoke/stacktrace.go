package invoke

import (
	"encoding/json"
	"fmt"
	"strings"
)

// stackTraceOf formats the error that a Lambda runtime has reported. It returns "" for a body in another format.
func stackTraceOf(body []byte) string {
	var report struct {
		ErrorMessage string
		StackTrace   []json.RawMessage
		// Trace is what Node.js sends instead. It starts with the error's message.
		Trace []string
	}
	_ = json.Unmarshal(body, &report) // a field of an unexpected type stays empty
	if len(report.Trace) > 0 {
		return strings.Join(report.Trace, "\n")
	}
	lines := []string{report.ErrorMessage}
	for _, frame := range report.StackTrace {
		lines = append(lines, formatFrame(frame))
	}
	return strings.Trim(strings.Join(lines, "\n"), "\n")
}

// formatFrame formats one entry of a stack trace. Go's runtime sends objects, and most others send text.
func formatFrame(raw json.RawMessage) string {
	var text string
	if json.Unmarshal(raw, &text) == nil {
		return strings.TrimRight(text, "\n")
	}
	var frame struct {
		Label, Path string
		Line        int
	}
	if json.Unmarshal(raw, &frame) == nil && frame.Path != "" {
		return fmt.Sprintf("%s\n\t%s:%d", frame.Label, frame.Path, frame.Line)
	}
	return string(raw)
}
