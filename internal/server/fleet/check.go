package fleet

import (
	"context"
	"fmt"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/jobs/fsck"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
)

// Check checks a deployment's table and bucket (internal/jobs/fsck), while it goes on working. Beforehand it says what that costs.
//
// Errors: those of cloud.Stores.Check and of bucketowner.Pair; what fsck.Check says.
func Check(ctx context.Context, c cloud.Config, how fsck.Options, say func(string), sink fsck.Sink) (*fsck.Summary, error) {
	stores, err := cloud.Open(ctx, c)
	if err != nil {
		return nil, err
	}
	if err := stores.Check(ctx); err != nil {
		return nil, err
	}
	own := stores.Pair().Check
	if how.Repair {
		own = stores.Pair().Claim
	}
	if err := own(ctx); err != nil {
		return nil, err
	}
	say(price(ctx, stores, how))
	return system.New(system.Deps{Meta: stores.Meta, Blob: stores.Blob, PayloadTTL: true}).Check(ctx, stores.Meta, nil, how, sink)
}

// price is what a check will cost, by the table's size of the last hours.
func price(ctx context.Context, stores *cloud.Stores, how fsck.Options) string {
	prices := meter.USEast1()
	text := fmt.Sprintf("S3 charges about $%.3f for each million objects", prices.Puts/1000)
	if how.Data {
		text = fmt.Sprintf("S3 charges about $%.2f for each million objects, and for the transfer out of its region", prices.Gets)
	}
	bytes, err := stores.Meta.Size(ctx)
	if err != nil {
		return text + "; the size of the table is not known: " + err.Error()
	}
	const unit = 4 << 10
	n := float64(bytes) / unit
	text = fmt.Sprintf("reading the table (%.1f GB) takes about %.0f s and $%.2f; %s", float64(bytes)/1e9, n/float64(max(how.ReadUnits, 1)), n*prices.ReadUnits/1e6, text)
	return text + "; the double if something is found"
}
