package sim

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// TestSimultaneousFailuresDoNotDeadlock checks that the run does not deadlock when two goroutines of an errgroup fail
// at the same moment.
func TestSimultaneousFailuresDoNotDeadlock(t *testing.T) {
	// The watchdog runs outside the bubble, in real time, because nothing else ends a deadlocked run.
	guard := time.AfterFunc(wait.Limit, func() { panic("deadlock: the scheduler waits for a goroutine that is blocked on a mutex") })
	defer guard.Stop()
	faketime.Test(t, func(t *testing.T) {
		w := &world{token: &runToken{}}
		w.ids = newIDSource(1, w.token)
		w.ids.register(scheduler)
		fail := make(chan struct{})
		var err error
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go func() {
			w.token.grant(w.ids.register("op"))
			g, _ := errgroup.WithContext(&tokenContext{ctx, w})
			for range 2 {
				g.Go(func() error {
					<-fail
					return errors.New("failed")
				})
			}
			err = g.Wait()
		}()
		synctest.Wait()
		close(fail)
		for synctest.Wait(); w.token.grantNext(); {
			synctest.Wait()
		}
		if err == nil {
			t.Error("the op has not ended")
		}
	})
}

// The ID of a goroutine comes from the runtime's internal structure, and that of its parent from a stack trace. This test
// fails if a new version of Go changes either.
func TestChildGoroutineBelongsToTheOpOfItsParent(t *testing.T) {
	ids := newIDSource(1, &runToken{})
	parent := ids.register("op")
	done := make(chan struct{})
	go func() {
		defer close(done)
		if label, child := ids.lookup(); label != "op" || child == parent {
			t.Errorf("got the label %q and the ID %d, want the label op and another ID than %d", label, child, parent)
		}
	}()
	<-done
}
