package fleet

import (
	"context"
	"fmt"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
)

// awaitAWS opens a DynamoDB table and an S3 bucket, and tries again for up to o.Wait while either is unavailable.
func awaitAWS(ctx context.Context, storage Storage, o OpenOptions) (*Stores, error) {
	stores, err := cloud.Open(ctx, cloud.Config{Table: storage.Table, Bucket: storage.Bucket.Name, Region: storage.Bucket.Region, KMSKey: storage.KMSKey})
	if err != nil {
		return nil, err
	}
	var s *Stores
	err = await(ctx, storage, o, func() (err error) {
		s, err = openAWS(ctx, stores, o)
		return err
	})
	return s, err
}

// openAWS makes one attempt to verify the stores. Every step can be repeated.
func openAWS(ctx context.Context, stores *cloud.Stores, o OpenOptions) (*Stores, error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	if err := stores.Check(ctx); err != nil {
		return nil, err
	}
	s := &Stores{
		Meta: stores.Meta, Blob: stores.Blob, Owner: stores.BucketOwner(), options: server.Options{Presigner: stores.Blob, Profile: system.AWSProcess()},
		estimateCost: func(ctx context.Context, options fsck.Options) string { return estimateCost(ctx, stores, options) },
	}
	if err := s.checkFormat(ctx, o.Mode); err != nil {
		return nil, err
	}
	if err := verifyOwner(ctx, s.Owner, o.Mode); err != nil {
		return nil, err
	}
	if o.Mode != ModeServe {
		return s, nil
	}
	id, err := stores.BucketOwner().ID(ctx)
	if err != nil {
		return nil, err
	}
	s.options.Deployment = server.DeploymentID([]byte(id))
	return s, nil
}

// estimateCost describes the cost of a check, based on the table's size, which may be some hours old.
func estimateCost(ctx context.Context, stores *cloud.Stores, options fsck.Options) string {
	prices := meter.USEast1()
	text := fmt.Sprintf("S3 charges about $%.3f for each million objects", prices.Puts/1000)
	if options.Data {
		text = fmt.Sprintf("S3 charges about $%.2f for each million objects, and for the transfer out of its region", prices.Gets)
	}
	bytes, err := stores.Meta.Size(ctx)
	if err != nil {
		return text + "; the size of the table is not known: " + err.Error()
	}
	const unit = 4 << 10
	n := float64(bytes) / unit
	text = fmt.Sprintf("reading the table (%.1f GB) takes about %.0f s and $%.2f; %s",
		float64(bytes)/1e9, n/float64(max(options.ReadUnits, 1)), n*prices.ReadUnits/1e6, text)
	return text + "; twice that if a problem is found"
}
