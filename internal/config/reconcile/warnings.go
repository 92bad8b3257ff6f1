package reconcile

import (
	"context"
	"log/slog"

	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/pkg/client"
)

// LogWarnings logs the warnings about entries that are valid, but may not do what their author expects. c reads the data
// to which the declarations have been applied.
func (d Declarations) LogWarnings(ctx context.Context, c *client.Client, logger *slog.Logger) {
	for _, r := range d {
		if !r.checksRetention {
			continue
		}
		switch warning, err := r.retentionWarning(ctx, c); {
		case err != nil: // no reason to fail a start
			logger.Warn("the retention of a queue could not be checked", "queue", r.topics[0], "error", err)
		case warning != "":
			logger.Warn(warning)
		}
	}
}

// LogNotices logs the declared attributes that have no effect. It is for checks, because a server logs them when it sets them.
func (d Declarations) LogNotices(logger *slog.Logger) {
	for _, r := range d {
		for _, n := range diagnose.NoticesOfChange(nil, r.attributes) {
			logger.Warn(n.Message, r.kind, r.name, "notice", n.Code)
		}
	}
}
