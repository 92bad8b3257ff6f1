package sim

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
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
			w.ids.register("op")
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

// A goroutine's ID and its profiler labels come from the runtime's internals, so this test also fails if a new version of Go
// changes either.
func TestDescendantsBelongToTheOpOfTheirAncestor(t *testing.T) {
	ids := newIDSource(1, &runToken{})
	ancestor := ids.register("op")
	done := make(chan struct{})
	go func() { // this goroutine never looks up its own label, as if it had been preempted
		go func() {
			defer close(done)
			if label, id := ids.lookup(); label != "op" || id == ancestor {
				t.Errorf("got the label %q and the ID %d, want the label op and another ID than %d", label, id, ancestor)
			}
		}()
	}()
	<-done
}

// TestOpsRunOnlyDuringQuiesce checks each event that wakes an op. synctest.Wait stands for a preemption of the scheduler.
func TestOpsRunOnlyDuringQuiesce(t *testing.T) {
	simulate(t, Options{Seed: 1, script: func(w *world) {
		var continued atomic.Bool
		expectProgress := func(event string) {
			synctest.Wait()
			if continued.Swap(false) {
				t.Errorf("after its %s, the op ran before quiesce", event)
			}
			w.quiesce()
			if !continued.Swap(false) {
				t.Errorf("after its %s, the op did not run during quiesce", event)
			}
		}
		w.begin(w.clients, "probe", func(ctx context.Context) error {
			continued.Store(true)
			_, _ = (&metaNet{w.net, w.clients}).Get(ctx, record.NameKey("any")) // any response will do
			continued.Store(true)
			time.Sleep(time.Second)
			w.awaitToken()
			continued.Store(true)
			return nil
		}, nil)
		expectProgress("start")
		w.net.respond(w.requests()[0], nil, nil)
		expectProgress("response")
		time.Sleep(time.Minute)
		expectProgress("timer")
	}})
}
