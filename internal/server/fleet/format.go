package fleet

import (
	"context"
	"log/slog"
	"time"

	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/storeformat"
)

// checkFormat refuses storage that this program cannot read, and for a server also storage whose running servers cannot read what it
// writes. It comes before any write.
func (s *Stores) checkFormat(ctx context.Context, mode Mode) error {
	if err := storeformat.Check(ctx, s.Meta); err != nil || mode != ModeServe {
		return err
	}
	return storeformat.RequireSupport(ctx, s.Meta, time.Now())
}

// stampFormat locks out older programs. Those from before format 11 do not all check the number, but they check the version of a schema.
func (s *Stores) stampFormat(ctx context.Context, logger *slog.Logger) error {
	if s.DB != nil {
		if err := s.DB.RaiseSchemaVersion(ctx); err != nil {
			return err
		}
	}
	return server.StampFormat(ctx, s.Meta, logger)
}
