package local

import (
	"context"
	"fmt"

	"github.com/spillway-mq/spillway/internal/system"
)

// Renewal says whether topics continue in new segments after a restore. Restored messages keep their IDs either way.
type Renewal int

// The values of Renewal.
const (
	// RenewAll gives all topics new segments, so that no new message gets the ID of one that was produced after the backup.
	RenewAll Renewal = 0
	// RenewNone leaves the records exactly as the backup has them, for a folder that is only examined.
	RenewNone Renewal = 2
)

// apply renews the segments in a staged folder.
func (r Renewal) apply(ctx context.Context, opened *stores) (report RenewReport, err error) {
	if r == RenewNone {
		return report, nil
	}
	sys := system.New(system.Deps{Meta: opened.meta, Blob: opened.files, Profile: system.Embedded()})
	if report, err = sys.RenewSegments(ctx); err != nil {
		return report, fmt.Errorf("open new segments: %w", err)
	}
	return report, nil
}
