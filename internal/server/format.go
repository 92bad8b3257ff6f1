package server

import (
	"context"
	"log/slog"

	"github.com/spillway-mq/spillway/internal/lib/auditlog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/storeformat"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// StampFormat stamps storage of an older format, for Options.Listening. A full disk is no error, because only a running server can free space.
func StampFormat(ctx context.Context, records meta.Store, logger *slog.Logger) error {
	needed, err := storeformat.NeedsStamp(ctx, records)
	if err != nil || !needed {
		return err
	}
	previous, err := storeformat.Stamp(ctx, records, queue.NewIDs(nil))
	switch {
	case queue.Is(err, queue.KindFull):
		logger.Warn("cannot store the number of the new format, so older versions will not refuse this data; the next start tries again", "error", err)
		return nil
	case err == nil && previous > 0:
		logger.InfoContext(auditlog.Mark(ctx), "the data now has a newer format; to return to an older version, restore a backup",
			"from", int(previous), "to", int(storeformat.Writes))
	}
	return err
}
