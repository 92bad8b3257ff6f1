// Package wait is how tests wait for events in real time.
//
// All waits have the same limit. It exists only to end a hang with a clear message, so it is far longer than any event
// takes on a busy machine. To check how long something takes, use package faketime.
package wait

import (
	"context"
	"testing"
	"time"
)

// Limit is how long a test waits for an event before it fails.
const Limit = 2 * time.Minute

// The pause between two polls starts short, for events that are about to happen, and then doubles.
const (
	firstPause = time.Millisecond
	maxPause   = 50 * time.Millisecond
)

// TB is the part of testing.TB that *testscript.TestScript also implements.
type TB interface {
	Fatalf(format string, args ...any)
}

// For polls done until it returns true, and stops the test after Limit. what names the event: "the server to stop".
func For(t TB, what string, done func() bool) {
	if h, ok := t.(helper); ok {
		h.Helper()
	}
	if !Until(done) {
		t.Fatalf("waited %v for %s", Limit, what)
	}
}

// NoError polls check until it returns nil, and stops the test with the last error after Limit.
func NoError(t TB, what string, check func() error) {
	if h, ok := t.(helper); ok {
		h.Helper()
	}
	var err error
	succeeded := Until(func() bool {
		err = check()
		return err == nil
	})
	if !succeeded {
		t.Fatalf("waited %v for %s: %v", Limit, what, err)
	}
}

// Receive returns the next value of ch, or the zero value if ch is closed. It stops the test after Limit.
func Receive[T any](t TB, what string, ch <-chan T) T {
	if h, ok := t.(helper); ok {
		h.Helper()
	}
	var value T
	select {
	case value = <-ch:
	case <-time.After(Limit):
		t.Fatalf("waited %v for %s", Limit, what)
	}
	return value
}

// Until polls done until it returns true, and reports whether it did so within Limit. It is for goroutines other than
// the test's own, which must not stop the test.
func Until(done func() bool) bool {
	deadline := time.Now().Add(Limit)
	for pause := firstPause; !done(); pause = min(2*pause, maxPause) {
		if time.Now().After(deadline) {
			return false
		}
		time.Sleep(pause)
	}
	return true
}

// Context returns a context that ends after Limit or with the test, for a call that would block if the code were wrong.
func Context(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), Limit)
	t.Cleanup(cancel)
	return ctx
}

type helper interface{ Helper() }
