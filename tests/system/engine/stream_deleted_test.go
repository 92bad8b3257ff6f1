package engine

import (
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The topic is deleted while a delayed message is being stored. The request may fail with "not found", or follow the
// link to another topic, only if it has withdrawn the message.
func TestDelayedProduceRacesWithDeletion(t *testing.T) {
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
			fx, ctx := newStreamFixture(t), t.Context()
			fx.CreateTopic("old", topics.Config{Delays: record.DelaysAllowed, DedupWindow: time.Minute})
			fx.CreateTopic("new", topics.Config{Delays: record.DelaysAllowed})
			fx.Must(fx.Topics.Link(ctx, "link", "old"))
			old, err := fx.Catalog.Open(ctx, "old")
			fx.Must(err)
			slow := fx.processPausedAt("put delayed", func() {
				fx.Must(fx.Topics.Link(ctx, "link", "new"))
				if c.renamed {
					fx.Must(fx.Topics.Rename(ctx, "old", "other", false))
				} else {
					fx.Must(fx.Topics.Delete(ctx, "old"))
				}
				fx.Advance(4 * time.Second)
			})
			req := produce.Request{Topic: c.to, Messages: []produce.Message{delayedBy("x", time.Minute)}}
			req.Idempotency.IdempotencyKey, req.Messages[0].DedupID = c.key, c.dedup
			_, err = slow.TrySend(req)
			if c.code == "" {
				fx.Must(err)
			} else {
				fx.wantError(err, c.code, "")
			}
			inOld := 0
			for d, err := range meta.Records[*record.Delayed](ctx, fx.Records, meta.Range{PK: record.DelayedPK(old.ID(), 0), To: record.DelayedEnd}) {
				fx.Must(err)
				inOld += len(d.Waiting())
			}
			if inNew := len(fx.listDelayed("new")); inOld != c.inOld || inNew != c.inNew {
				t.Errorf("got %d delayed messages in the old topic and %d in the new one, want %d and %d", inOld, inNew, c.inOld, c.inNew)
			}
		})
	}
}
