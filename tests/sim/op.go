package sim

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// op is one call of a client.
type op struct {
	number int
	label  string
	what   string
	inst   *instance
	began  time.Time
	cancel context.CancelFunc
	// killed: its process died, so its client gets no answer.
	killed bool
	done   chan struct{}
	// then judges the answer, in the scheduler; nil for nothing to judge.
	then func(o *op)
	err  error
	said string
}

// ok reports whether its client has an answer that is no error.
func (o *op) ok() bool { return !o.killed && o.err == nil }

func (o *op) ended() bool {
	select {
	case <-o.done:
		return true
	default:
		return false
	}
}

// begin starts an op: do runs in a goroutine of its own, then afterwards in the scheduler.
func (w *world) begin(inst *instance, what string, do func(ctx context.Context) error, then func(o *op)) {
	w.opCount++
	o := &op{number: w.opCount, label: fmt.Sprintf("op%05d", w.opCount), what: what, inst: inst, began: time.Now(), done: make(chan struct{}), then: then}
	ctx := context.WithValue(context.Background(), labelKey{}, o.label)
	ctx, o.cancel = context.WithCancel(ctx)
	ctx = &tokenContext{ctx, w}
	w.ops = append(w.ops, o)
	w.count(strings.SplitN(what, " ", 2)[0])
	w.say("%s i%d begins: %s", o.label, inst.number, what)
	go func() {
		defer close(o.done)
		w.token.grant(w.ids.name(o.label))
		o.err = do(ctx)
	}()
}

// alone makes a call of the first instance and carries on until it has ended.
func (w *world) alone(what string, do func(context.Context, *system.System) error, then func(o *op)) error {
	var failed error
	inst := w.instances[0]
	w.begin(inst, what, func(ctx context.Context) error { return do(ctx, inst.system) }, func(o *op) {
		if failed = o.err; then != nil {
			then(o)
		}
	})
	w.idle()
	return failed
}

// finish judges an answer. No fault may show as a fault of ours.
func (w *world) finish(o *op) {
	o.cancel()
	switch o.said = "ok"; {
	case o.killed:
		o.said = "killed"
	case o.err != nil:
		o.said = short(o.err.Error())
		if k := queue.KindOf(o.err); k == queue.KindInternal || k == queue.KindCorrupt {
			w.find("errors", "%s (%s) fails with %v", o.label, o.what, o.err)
		}
	}
	if o.then != nil {
		o.then(o)
	}
	w.say("%s i%d ends: %s", o.label, o.inst.number, o.said)
}
