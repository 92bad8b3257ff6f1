package fleet

import (
	"context"

	"github.com/spillway-mq/spillway/internal/system"
)

// RenewSegments is system.System.RenewSegments on the stores, which may be in use.
func (s *Stores) RenewSegments(ctx context.Context, all bool) (system.RenewReport, error) {
	sys := system.New(system.Deps{Meta: s.Meta, Blob: s.Blob, PayloadsSweptUntil: s.options.PayloadsSweptUntil, Profile: s.options.Profile})
	return sys.RenewSegments(ctx, all)
}
