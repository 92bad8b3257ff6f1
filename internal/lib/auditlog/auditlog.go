// Package auditlog exempts the lines of the audit trail from the log level. A line belongs to the trail if it is logged
// with a context from Mark.
//
// Only a logger from NewLogger honors the mark, so a program that embeds a server keeps control of its own logger.
package auditlog

import (
	"context"
	"log/slog"
)

type markKey struct{}

// Mark returns a context whose log lines belong to the audit trail.
func Mark(ctx context.Context) context.Context { return context.WithValue(ctx, markKey{}, true) }

// NewLogger returns a logger that passes the audit trail to h at every level, and other lines if h enables them.
func NewLogger(h slog.Handler) *slog.Logger { return slog.New(handler{h}) }

type handler struct{ slog.Handler }

// Enabled implements slog.Handler.
func (h handler) Enabled(ctx context.Context, level slog.Level) bool {
	return h.Handler.Enabled(ctx, level) || level >= slog.LevelInfo && ctx.Value(markKey{}) != nil
}

// WithAttrs implements slog.Handler.
func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return handler{h.Handler.WithAttrs(attrs)}
}

// WithGroup implements slog.Handler.
func (h handler) WithGroup(name string) slog.Handler { return handler{h.Handler.WithGroup(name)} }
