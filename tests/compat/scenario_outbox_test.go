package compat

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const outboxRows = 16

// outboxCheckpoint stores the checkpoint of a partly sent batch. It writes the record directly, because a drain needs PostgreSQL.
func (s *scenario) outboxCheckpoint() {
	checkpoint := &record.OutboxCheckpoint{Outbox: "shop", Database: "app", Batch: 7, Token: "token", Closed: true}
	for _, position := range []int{0, 2, 9} {
		checkpoint.MarkSent(position)
	}
	must(s.t, meta.Commit(s.t.Context(), s.records, meta.Put{Record: checkpoint, If: meta.Absent(), Version: meta.NewVersion(queue.NewIDs(nil))}))
	s.record(step{Do: "checkpoint shop"})
}

// readCheckpoint returns what a drain would learn from an outbox's checkpoint, in the form of decoded JSON.
func (n *node) readCheckpoint(t *testing.T, outbox string) any {
	t.Helper()
	c, _, err := meta.Fetch[*record.OutboxCheckpoint](t.Context(), n.records, (&record.OutboxCheckpoint{Outbox: outbox}).Key())
	must(t, err)
	var sent []any
	for position := range outboxRows {
		if c.IsSent(position) {
			sent = append(sent, float64(position))
		}
	}
	return map[string]any{"database": c.Database, "batch": float64(c.Batch), "token": c.Token, "sent": sent, "closed": c.Closed}
}
