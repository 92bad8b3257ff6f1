package compact_test

import (
	"context"
	"io"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// beforePut calls a function ahead of each put of an object.
type beforePut struct {
	blob.Store
	do func()
}

func (s beforePut) Put(ctx context.Context, key string, body io.Reader, terms blob.Expected) (blob.Info, error) {
	s.do()
	return s.Store.Put(ctx, key, body, terms)
}

// TestObjectIsPutDuringSettling: a compactor stalls before it puts its object, and completes its change while another one
// settles it. The object must stay if pages lead to it.
func TestObjectIsPutDuringSettling(t *testing.T) {
	for _, at := range []fault.Rule{{Op: "query*", Key: "s/"}, {Op: "put page"}, {Op: "put drop"}} {
		t.Run(at.Op, func(t *testing.T) {
			r := newRig(t)
			r.create("one", topics.Config{})
			r.fill("one", 200, 0)
			want := r.read("one")
			r.pass(queue.CompactAge + time.Minute)
			r.note("one")
			stalled, resume, done := make(chan struct{}), make(chan struct{}), make(chan error)
			slow := r.compactor(r.meta, beforePut{r.blob, sync.OnceFunc(func() { close(stalled); <-resume })})
			go func() {
				_, err := slow.Run(t.Context())
				done <- err
			}()
			<-stalled
			for _, item := range r.query(record.WorkPK(0)) { // so that the other one sees nothing but the note
				if w, ok := item.Record.(*record.Work); ok {
					_, _ = r.meta.Apply(t.Context(), meta.Delete{Key: w.Key(), Kind: w.Kind()})
				}
			}
			r.pass(queue.GracePeriod)
			met := false
			at.Nth, at.Fault = 1, fault.Delay
			plan := fault.NewPlan(fault.Options{Before: func(context.Context) {
				close(resume)
				met = <-done == nil
			}}, at)
			_, err := r.compactor(fault.Meta(r.meta, plan), r.blob).Run(t.Context())
			if _, refused := meta.AsConditionFailed(err); err != nil && !refused || !met {
				t.Fatalf("met: %v, %v", met, err)
			}
			r.settle()
			r.audit()
			r.same("after the grace period", r.read("one"), want)
		})
	}
}
