package consume_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestStackTraceOfTheLastFailure(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m, _ := f.CreateWithDeadLetters(2, 1)
	f.Add(m.Open[0], false, consumetest.Numbered(2)...)
	release := func(ms []consumetest.Received, trace, ops string) {
		t.Helper()
		calls := f.Count(func() { f.Release("a", ms, consume.ReleaseOptions{StackTrace: trace}) })
		teststore.WantOps(t, "release with the trace "+trace, calls, ops)
	}
	release(f.Claim("a", 2), "first", "get cursor 1, settle 1")
	const moveOps = "get head 1, put hold 1, settle 1, transact 1, trim 1"
	release(f.Claim("a", 1), "", "append 1, get cursor 1, "+moveOps)
	release(f.Claim("a", 1), "last", "append 1, get cursor 1, "+moveOps)
	letters := f.DeadLetters()
	for i, trace := range []string{"", "last"} {
		wantDeadLetter(t, letters[i], fmt.Sprint("m", i), map[string]string{queue.HeaderDeadStackTrace: trace})
	}
}

func TestStackTraceIsValidated(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m, _ := f.CreateWithDeadLetters(1, 1)
	f.Add(m.Open[0], false, consumetest.Numbered(1)...)
	receipts := consumetest.Receipts(f.Claim("a", 1))
	for _, trace := range []string{strings.Repeat("x", queue.MaxStackTraceBytes+1), "\xff"} {
		_, err := f.Service.Release(t.Context(), "a", "sub", receipts, consume.ReleaseOptions{StackTrace: trace})
		if e, ok := errors.AsType[*queue.Error](err); !ok || e.Kind != queue.KindInvalid || e.Field != "stack_trace" {
			t.Errorf("a trace of %d bytes: got %v, want an invalid stack_trace", len(trace), err)
		}
	}
}
