package admission

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// excludeRule holds back the messages that a trigger suspects of failing.
type excludeRule struct {
	admitAll
	below queue.Offset
	keys  map[logview.KeyHash]bool
}

// Exclude makes a scan skip the messages below an offset, and those with the given keys.
func Exclude(sc *cursors.Scanner, below queue.Offset, keys map[logview.KeyHash]bool) {
	sc.AddRule(&excludeRule{below: below, keys: keys}, cursors.Keys)
}

func (r *excludeRule) Admit(_ context.Context, m cursors.Message) (bool, error) {
	return m.Offset >= r.below && !r.keys[m.Keys[0]], nil
}
