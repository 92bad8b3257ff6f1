package host

import (
	"context"

	"github.com/spillway-mq/spillway/internal/aws/event"
)

// Lead and Maintain run single steps of a tick.
func (h *Host) Lead(ctx context.Context) error {
	_, err := h.lead(ctx, tickLeaseWait)
	return err
}
func (h *Host) Maintain(ctx context.Context) error { return h.maintain(ctx) }

// Declare runs the first step of a tick.
func (h *Host) Declare(ctx context.Context, triggers []event.Trigger) error {
	return h.declare(ctx, triggers)
}
