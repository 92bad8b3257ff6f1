package tasks_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/tasks"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestWait(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var w tasks.Group
		began := time.Now()
		check := func(what string, want time.Duration) {
			t.Helper()
			if err := w.Wait(t.Context()); err != nil || time.Since(began) != want {
				t.Errorf("%s: waited %v, %v, want %v", what, time.Since(began), err, want)
			}
		}
		check("nothing runs", 0)
		w.Go(func() { time.Sleep(2 * time.Second) })
		w.Go(func() {
			time.Sleep(time.Second)
			w.Go(func() { time.Sleep(4 * time.Second) }) // starts during Wait
		})
		short, cancel := context.WithTimeout(t.Context(), time.Second/2)
		defer cancel()
		if err := w.Wait(short); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("cut short: %v", err)
		}
		check("all of it", 5*time.Second)
		check("and again", 5*time.Second)
	})
}
