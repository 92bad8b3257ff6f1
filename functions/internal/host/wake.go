package host

import (
	"context"
	"encoding/json"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/event"
	"github.com/spillway-mq/spillway/internal/aws/invoke"
	"github.com/spillway-mq/spillway/internal/features/trigger"
)

// wakeTimeout bounds a call that wakes a function. Without Config.Background a commit waits for it.
const wakeTimeout = 2 * time.Second

// waker wakes functions by invoking them asynchronously. If that fails, the work waits for the next tick. The requests
// have no trace header, so Lambda does not count them towards a recursive loop.
type waker struct {
	lambda     *invoke.Client
	logger     *slog.Logger
	background func(work func())
	// leader and dispatcher are function names, or empty. The leader and fanout learn the dispatcher's name from their events.
	leader     string
	dispatcher atomic.Pointer[string]
}

func (c Config) waker(logger *slog.Logger) *waker {
	w := &waker{lambda: invoke.New(c.AWS, c.LambdaURL), logger: logger, background: c.Background, leader: c.Leader}
	w.dispatcher.Store(&c.Dispatcher)
	if w.background == nil {
		w.background = func(work func()) { work() }
	}
	return w
}

func (w *waker) wakeLeader() {
	w.send(w.leader, event.Leader{Source: event.Wake, Dispatcher: *w.dispatcher.Load()})
}

func (w *waker) wakeLeaderToScale() {
	w.send(w.leader, event.Leader{Source: event.Wake, Dispatcher: *w.dispatcher.Load(), ScaleOnly: true})
}

func (w *waker) wakeDispatcher(e trigger.Event) {
	w.send(*w.dispatcher.Load(), event.Dispatch{Trigger: &e})
}

func (w *waker) send(function string, e any) {
	if function == "" {
		return
	}
	w.background(func() {
		ctx, cancel := context.WithTimeout(context.Background(), wakeTimeout)
		defer cancel()
		payload, err := json.Marshal(e)
		if err == nil {
			err = w.lambda.Send(ctx, function, payload)
		}
		if err != nil {
			w.logger.WarnContext(ctx, "a function could not be woken; its work waits for the leader's next run", "function", function, "error", err.Error())
		}
	})
}
