package pgmeta

import (
	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/store/meta"
)

// QueueClear adds a statement to b that deletes all records but those of keep, for a restore that starts over.
func QueueClear(b *pgx.Batch, keep ...meta.Key) {
	keys := make([][]byte, len(keep))
	for i, key := range keep {
		keys[i] = rowKey(key)
	}
	b.Queue(`DELETE FROM spillway.records WHERE key <> ALL($1::bytea[])`, keys)
}
