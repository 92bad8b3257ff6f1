package restore

import (
	"context"
	"fmt"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/spillway-mq/spillway/internal/aws/restorewindow"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	day = 24 * time.Hour
	// restoreMargin is the time allowed for a restore, during which the bucket keeps expiring deleted objects. DynamoDB gives
	// no bound, so a slower restore can still find bodies missing.
	restoreMargin = 2 * time.Hour
)

// checkWindows returns Invalid unless the table and the bucket of s can both be restored to at. With allowMissing, a bucket
// whose window is too short is only reported.
func (r *Restorer) checkWindows(ctx context.Context, s *stack, at time.Time, allowMissing bool) error {
	recovery, err := r.readRecovery(ctx, s.table)
	switch {
	case err != nil:
		return err
	case recovery == nil:
		return conflict(s.name, "table %s has no point-in-time recovery, so its earlier states are not kept", s.table)
	case at.Before(aws.ToTime(recovery.EarliestRestorableDateTime)):
		return queue.Invalid("--time", nil, "%s is outside the restore window of table %s, which begins at %s",
			FormatTime(at), s.table, FormatTime(aws.ToTime(recovery.EarliestRestorableDateTime)))
	}
	return r.checkBucketWindow(ctx, s.bucket, at, allowMissing)
}

// checkBucketWindow checks that the bucket keeps the objects that were deleted after at, until a restore has finished.
func (r *Restorer) checkBucketWindow(ctx context.Context, bucket string, at time.Time, allowMissing bool) error {
	window, err := r.readBucketWindow(ctx, bucket)
	if err != nil {
		return err
	}
	var problem string
	switch earliest := r.Clock().Add(restoreMargin).AddDate(0, 0, -window.Days); {
	case window.Days == restorewindow.Forever:
		return nil
	case window.Days == 0:
		problem = "bucket " + bucket + " does not keep deleted objects"
	case at.Before(earliest):
		problem = fmt.Sprintf("bucket %s keeps deleted objects for %d days (rule %s), so with %.0f hours for the restore, its window begins at %s",
			bucket, window.Days, window.Rule, restoreMargin.Hours(), FormatTime(earliest))
	default:
		return nil
	}
	problem = "message bodies of " + FormatTime(at) + " may be gone: " + problem
	if !allowMissing {
		return queue.Invalid("--time", nil, "%s; --allow-missing restores the rest", problem)
	}
	r.Progress(problem)
	return nil
}

func (r *Restorer) readBucketWindow(ctx context.Context, bucket string) (restorewindow.Bucket, error) {
	window, err := restorewindow.ReadBucket(ctx, r.s3, bucket)
	return window, awsError("read the restore window of bucket", bucket, err)
}

// readRecovery returns the point-in-time recovery of a table, or nil if it is off.
func (r *Restorer) readRecovery(ctx context.Context, table string) (*types.PointInTimeRecoveryDescription, error) {
	out, err := r.dynamodb.DescribeContinuousBackups(ctx, &dynamodb.DescribeContinuousBackupsInput{TableName: &table})
	if err != nil || restorewindow.TableDays(out.ContinuousBackupsDescription) == 0 {
		return nil, awsError("read the restore window of table", table, err)
	}
	return out.ContinuousBackupsDescription.PointInTimeRecoveryDescription, nil
}
