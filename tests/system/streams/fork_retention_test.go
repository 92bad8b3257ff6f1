package streams

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
)

// beforeCommit calls a function ahead of each transaction.
type beforeCommit struct {
	meta.Store
	do func()
}

func (s beforeCommit) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	s.do()
	return s.Store.Transact(ctx, ops)
}

func TestForkDoesNotCountWhatRetentionDropsMeanwhile(t *testing.T) {
	r := newRig(t)
	r.create("parent", topics.Config{Retention: topics.Retention{Age: time.Minute}})
	r.send("parent", 2)
	slow := r.process(beforeCommit{r.store, sync.OnceFunc(func() { r.hours(2) })})
	r.ok(slow.Topics.Fork(t.Context(), "parent", "fork", latest()))
	r.holds("fork", nil)
}
