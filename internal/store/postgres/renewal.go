package postgres

import (
	"context"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file remembers whether a loaded dump still needs new segments, without which new messages get the IDs of lost ones.

const (
	// settingRenewal is renewalDue from when a server finds a loaded dump. A renewal replaces that with its location.
	settingRenewal = "segment_renewal"
	renewalDue     = "due"
)

// NeedsRenewal reports whether the database was a loaded dump without new segments when this process identified it. It makes
// no call to the database.
func (b *Bound) NeedsRenewal() bool { return b.identity.needsRenewal }

// Renewed reports whether any process has called MarkRenewed for this copy of the data. Errors are those of Query.
func (b *Bound) Renewed(ctx context.Context) (renewed bool, err error) {
	ctx, end := queue.StoreOperation(ctx, 0)
	defer end(&err)
	err = b.Query(ctx, "read setting", func(rows pgx.Rows) error {
		renewed = rows.Next()
		return nil
	}, `SELECT name FROM spillway.settings WHERE name = $1 AND value = $2`, settingRenewal, []byte(b.identity.setting()))
	return renewed, err
}

// MarkRenewed records that the segments have been renewed through b. Errors are those of Write.
func (b *Bound) MarkRenewed(ctx context.Context) (err error) {
	ctx, end := queue.StoreOperation(ctx, 0)
	defer end(&err)
	return b.Write(ctx, "store setting", func(ctx context.Context, tx *Tx) error {
		var statements pgx.Batch
		statements.Queue(`INSERT INTO spillway.settings (name, value) VALUES ($1, $2) ON CONFLICT (name) DO UPDATE SET value = excluded.value`,
			settingRenewal, []byte(b.identity.setting()))
		return tx.Commit(ctx, &statements)
	})
}
