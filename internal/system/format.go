package system

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// enforceFormatLevel returns d.Meta with the check that keeps every service from writing above the store's format level.
func enforceFormatLevel(d *Deps) meta.Store {
	records := d.Meta
	if !d.Profile.ServesBeforeSetup {
		return record.EnforceFormatLevel(records, nil)
	}
	return record.EnforceFormatLevel(records, func(ctx context.Context) error {
		return bucketowner.InitFormatBeforeClaim(ctx, records, d.Clock, d.IDs)
	})
}
