package queue

import (
	"errors"
	"strings"
)

const (
	// HeaderDeadStackTrace is the header of a dead letter that has the stack trace of its last failure, if there was one.
	HeaderDeadStackTrace = "spillway-dead-letter-stack-trace"
	// MaxStackTraceBytes bounds the stack trace of a release.
	MaxStackTraceBytes = 4 << 10
)

// StackTraceError adds a stack trace to the error of a handler. If the failure makes the message a dead letter, the dead
// letter keeps the trace. The trace is not part of the error's text, so it does not reach logs.
type StackTraceError struct {
	Err        error
	StackTrace string
}

// Error implements error.
func (e *StackTraceError) Error() string { return e.Err.Error() }

// Unwrap returns Err.
func (e *StackTraceError) Unwrap() error { return e.Err }

// StackTraceOf returns the trace of the first StackTraceError in err's tree, or "" if there is none.
func StackTraceOf(err error) string {
	if e, ok := errors.AsType[*StackTraceError](err); ok {
		return e.StackTrace
	}
	return ""
}

// TruncateStackTrace returns at most limit bytes of UTF-8. It omits the middle of a longer trace, because some languages
// print the failing call first and others print it last.
func TruncateStackTrace(trace string, limit int) string {
	const marker = "\n[truncated]\n"
	trace = strings.ToValidUTF8(trace, "?")
	if len(trace) <= limit {
		return trace
	}
	half := (limit - len(marker)) / 2
	if half <= 0 {
		return ""
	}
	return strings.ToValidUTF8(trace[:half]+marker+trace[len(trace)-half:], "")
}
