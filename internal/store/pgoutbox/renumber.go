package pgoutbox

import (
	"context"

	"github.com/jackc/pgx/v5"
)

// collisionSQL reports whether one of some IDs belongs to both a waiting and a rejected row, or whether the sequence has
// yet to draw the ID of a rejected row.
const collisionSQL = `SELECT EXISTS (SELECT FROM spillway.outbox_rejected r, LATERAL (SELECT FROM spillway.outbox WHERE id = r.id LIMIT 1) o
	WHERE r.id = ANY ($1))
	OR ((SELECT max(id) FROM spillway.outbox_rejected) > (SELECT last_value FROM spillway.outbox_id)) IS TRUE`

func isIDCollision(err error) bool { return hasCode(err, uniqueViolation) }

// renumberRejected gives the rejected rows negative IDs, in the order in which they were enqueued. It is needed after the
// sequence has restarted, as in a move by logical replication. The sequence never draws such an ID, and the rejected rows
// precede the new ones again, so they still hold their keys.
func (db *DB) renumberRejected(ctx context.Context) error {
	return db.transact(ctx, adminTimeout, func(b *pgx.Batch) {
		b.Queue(`SELECT spillway.outbox_lock()`)
		b.Queue(`SET LOCAL enable_hashjoin = on`) // a nested loop may take quadratic time
		b.Queue(`SET LOCAL enable_nestloop = off`)
		b.Queue(`UPDATE spillway.outbox_rejected r
			SET id = least(0, (SELECT min(id) FROM spillway.outbox), (SELECT min(id) FROM spillway.outbox_rejected)) - numbered.age
			FROM (SELECT id, row_number() OVER (ORDER BY enqueued_at DESC, id DESC) AS age FROM spillway.outbox_rejected) numbered
			WHERE r.id = numbered.id`)
	})
}
