package client

import (
	"context"
	"strings"
	"testing"
)

func panickingHandler(context.Context, *Received) error { panic("broken") }

func TestStackTraceOfAPanicBeginsInTheHandler(t *testing.T) {
	trace := failureStackTrace(recoverPanics(panickingHandler)(t.Context(), nil))
	if lines := strings.Split(trace, "\n"); lines[0] != "panic: broken" || !strings.Contains(lines[3], ".panickingHandler(") {
		t.Errorf("got:\n%s", trace)
	}
}
