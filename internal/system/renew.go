package system

import (
	"context"

	"github.com/spillway-mq/spillway/internal/background/scale"
)

// RenewReport is the result of RenewSegments. Its caller must show the damaged topics, which are no error.
type RenewReport = scale.RenewReport

// RenewSegments lets all topics continue in new segments, so that no message gets the ID of one that a restore has lost.
// It can be repeated, is safe while servers run, and does not use the object store.
//
// Errors are those of scale.Service.Renew.
func (s *System) RenewSegments(ctx context.Context) (RenewReport, error) {
	return s.Scale.Renew(ctx)
}
