package wait

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/faketime"
)

type failure struct{ message string }

func (f *failure) Fatalf(format string, args ...any) { f.message = fmt.Sprintf(format, args...) }

func TestWaitsEndWithTheEventOrAtTheLimit(t *testing.T) {
	waits := map[string]func(TB, <-chan struct{}){
		"waited 2m0s for a value": func(t TB, event <-chan struct{}) { Receive(t, "a value", event) },
		"waited 2m0s for a state": func(t TB, event <-chan struct{}) { For(t, "a state", func() bool { return len(event) > 0 }) },
		"waited 2m0s for a success: not yet": func(t TB, event <-chan struct{}) {
			NoError(t, "a success", func() error {
				if len(event) == 0 {
					return errors.New("not yet")
				}
				return nil
			})
		},
	}
	for message, await := range waits {
		for after, want := range map[time.Duration]string{time.Second: "", Limit - time.Second: "", Limit + time.Second: message} {
			faketime.Test(t, func(t *testing.T) {
				event, start := make(chan struct{}, 1), time.Now()
				defer time.AfterFunc(after, func() { event <- struct{}{} }).Stop()
				var got failure
				await(&got, event)
				if late := time.Since(start) - min(after, Limit); got.message != want || late < 0 || late > maxPause {
					t.Errorf("event after %v: returned %v late with %q, want %q", after, late, got.message, want)
				}
			})
		}
	}
}
