package local

import (
	"context"
	"fmt"

	"github.com/spillway-mq/spillway/internal/system"
)

// Renewal selects the topics that continue in new segments after a restore. In any other topic, new messages get the IDs of
// those that were produced after the backup. Restored messages keep their IDs either way.
type Renewal int

// The values of Renewal.
const (
	// RenewSQSAndSNS selects SQS queues, SNS topics and the topics whose dead letters reach them, so that no MessageId is
	// used twice.
	RenewSQSAndSNS Renewal = 0
	// RenewAll selects all topics.
	RenewAll Renewal = 1
	// RenewNone leaves the records exactly as the backup has them, for a folder that is only examined.
	RenewNone Renewal = 2
)

// apply renews the segments in a staged folder.
func (r Renewal) apply(ctx context.Context, opened *stores) (report RenewReport, err error) {
	if r == RenewNone {
		return report, nil
	}
	sys := system.New(system.Deps{Meta: opened.meta, Blob: opened.files, Profile: system.Embedded()})
	if report, err = sys.RenewSegments(ctx, r == RenewAll); err != nil {
		return report, fmt.Errorf("open new segments: %w", err)
	}
	return report, nil
}
