package streams

import (
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestDelayedMessageMeetsADeletion: a call is refused, or follows its link, only if it has taken its message back.
func TestDelayedMessageMeetsADeletion(t *testing.T) {
	for _, c := range []struct {
		to, key, dedup string
		renamed        bool
		code           queue.Code
		inOld, inNew   int
	}{
		{to: "old", code: queue.CodeTopicNotFound},
		{to: "link", inNew: 1},
		{to: "old", key: "k", code: queue.CodeOutcomeUnknown, inOld: 1},
		{to: "link", key: "k", code: queue.CodeOutcomeUnknown, inOld: 1},
		{to: "old", dedup: "d", code: queue.CodeOutcomeUnknown, inOld: 1},
		{to: "link", dedup: "d", code: queue.CodeOutcomeUnknown, inOld: 1},
		{to: "old", renamed: true, inOld: 1},
	} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			r, ctx := newRig(t), t.Context()
			r.create("old", topics.Config{Delays: record.DelaysAllowed, DedupWindow: time.Minute})
			r.create("new", topics.Config{Delays: record.DelaysAllowed})
			r.ok(r.Topics.Link(ctx, "link", "old"))
			old, err := r.Topics.Open(ctx, "old")
			r.ok(err)
			slow := r.overtaken("put delayed", func() {
				if r.ok(r.Topics.Link(ctx, "link", "new")); c.renamed {
					r.ok(r.Topics.Rename(ctx, "old", "other", false))
				} else {
					r.ok(r.Topics.Delete(ctx, "old"))
				}
				r.pass(4 * time.Second)
			})
			req := produce.Request{Topic: c.to, Messages: []produce.Message{delayedBy("x", time.Minute)}}
			req.Idempotency.IdempotencyKey, req.Messages[0].DedupID = c.key, c.dedup
			got, err := slow.Produce.Produce(ctx, req)
			if err == nil {
				err = got.Runs[0].Err
			}
			if c.code == "" {
				r.ok(err)
			} else {
				r.refused(err, c.code, "")
			}
			inOld := 0
			for d, err := range meta.Records[*record.Delayed](ctx, r.store, meta.Range{PK: record.DelayedPK(old.ID(), 0), To: record.DelayedEnd}) {
				r.ok(err)
				inOld += len(d.Waiting())
			}
			if inNew := len(r.waiting("new")); inOld != c.inOld || inNew != c.inNew {
				t.Errorf("%d wait in the old topic, %d in the new one", inOld, inNew)
			}
		})
	}
}
