package engine

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
)

// beforeCommit calls do before each transaction.
type beforeCommit struct {
	meta.Store
	do func()
}

func (s beforeCommit) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	s.do()
	return s.Store.Transact(ctx, ops)
}

func TestForkDoesNotCountMessagesThatRetentionDropsConcurrently(t *testing.T) {
	fx := newStreamFixture(t)
	fx.CreateTopic("parent", topics.Config{Retention: topics.Retention{Age: time.Minute}})
	fx.send("parent", 2)
	slow := fx.processOn(beforeCommit{fx.Records, sync.OnceFunc(func() { fx.compactHours(2) })})
	fx.Must(slow.Topics.Fork(t.Context(), "parent", "fork", latest()))
	fx.wantContents("fork", nil)
}
