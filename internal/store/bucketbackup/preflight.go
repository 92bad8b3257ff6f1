package bucketbackup

import (
	"context"
	"slices"
)

// CheckBucket returns ErrForeignBackup if a Shipper for the folder dir would refuse the bucket, or the error of its only request.
// It changes nothing, and dir need not exist.
func CheckBucket(ctx context.Context, bucket Bucket, dir string) error {
	var owned ownership
	if err := owned.load(dir); err != nil {
		return err
	}
	all, err := listGenerations(ctx, bucket)
	if err == nil && len(all) > 0 && !slices.ContainsFunc(all, owned.has) {
		return ErrForeignBackup
	}
	return err
}
