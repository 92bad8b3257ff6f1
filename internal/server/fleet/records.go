package fleet

import (
	"context"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/server/dryrun"
)

// ReadRecords checks table and bucket as Start does, and calls read with the table's records. It changes nothing.
//
// Errors: those of cloud.Stores.Check, of bucketowner.Pair.Check and of read.
func ReadRecords(ctx context.Context, c cloud.Config, read func(dryrun.Records) error) error {
	stores, err := cloud.Open(ctx, c)
	if err != nil {
		return err
	}
	bounded, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	if err := stores.Check(bounded); err != nil {
		return err
	}
	if err := stores.Pair().Check(bounded); err != nil {
		return err
	}
	return read(stores.Meta)
}
