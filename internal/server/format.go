package server

import (
	"context"
	"log/slog"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/storeformat"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// StampFormat stamps storage of an older format, for Options.Listening. A server must not start without the stamp, even on a full
// disk, where that write may use the same reserve as an acknowledgement.
func StampFormat(ctx context.Context, records meta.Store, logger *slog.Logger) error {
	needed, err := storeformat.NeedsStamp(ctx, records)
	if err != nil || !needed {
		return err
	}
	previous, err := storeformat.Stamp(ctx, records, queue.NewIDs(nil))
	if err != nil {
		return err
	}
	storeformat.LogStamp(ctx, logger, previous)
	return nil
}
