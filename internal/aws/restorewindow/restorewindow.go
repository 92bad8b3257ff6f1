// Package restorewindow calculates how far back a table and its bucket can be restored.
//
// A restore needs both windows: the table's point-in-time recovery, and the noncurrent versions of the objects that were
// deleted after the chosen time. AWS configures them separately, so they can differ.
package restorewindow

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	dynamotypes "github.com/aws/aws-sdk-go-v2/service/dynamodb/types"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	s3types "github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/aws/smithy-go"

	"github.com/spillway-mq/spillway/internal/store/blob"
)

const (
	// MaxTableDays is the longest recovery period of DynamoDB, and its default.
	MaxTableDays = 35
	// Forever is the number of days for which a bucket keeps the versions that no lifecycle rule expires.
	Forever = math.MaxInt32
)

// TableDays returns the table's recovery period, or 0 if point-in-time recovery is off.
func TableDays(backups *dynamotypes.ContinuousBackupsDescription) int {
	if backups == nil || backups.PointInTimeRecoveryDescription == nil {
		return 0
	}
	recovery := backups.PointInTimeRecoveryDescription
	if recovery.PointInTimeRecoveryStatus != dynamotypes.PointInTimeRecoveryStatusEnabled {
		return 0
	}
	return cmp.Or(int(aws.ToInt32(recovery.RecoveryPeriodInDays)), MaxTableDays)
}

// Bucket says how long a bucket keeps Spillway's deleted objects. It is the zero value for a bucket without versioning.
type Bucket struct {
	// Days is the bucket's restore window: every deleted object can be read for that long. It may be Forever.
	Days int
	// Rule is the ID of the lifecycle rule that determines Days. It is empty if Days is Forever.
	Rule string
	// BilledDays is how long some deleted objects are stored. It is at least Days, and may be Forever.
	BilledDays int
}

// S3 is the part of an S3 client that ReadBucket uses.
type S3 interface {
	GetBucketVersioning(context.Context, *s3.GetBucketVersioningInput, ...func(*s3.Options)) (*s3.GetBucketVersioningOutput, error)
	GetBucketLifecycleConfiguration(
		context.Context, *s3.GetBucketLifecycleConfigurationInput, ...func(*s3.Options),
	) (*s3.GetBucketLifecycleConfigurationOutput, error)
}

// ReadBucket returns the window of a bucket. It needs s3:GetBucketVersioning and s3:GetLifecycleConfiguration, and returns
// the errors of the SDK. S3 does not say since when these settings apply, so recent changes are not taken into account.
func ReadBucket(ctx context.Context, client S3, bucket string) (Bucket, error) {
	versioning, err := client.GetBucketVersioning(ctx, &s3.GetBucketVersioningInput{Bucket: &bucket})
	if err != nil || versioning.Status != s3types.BucketVersioningStatusEnabled {
		return Bucket{}, err
	}
	lifecycle, err := client.GetBucketLifecycleConfiguration(ctx, &s3.GetBucketLifecycleConfigurationInput{Bucket: &bucket})
	if api, ok := errors.AsType[smithy.APIError](err); ok && api.ErrorCode() == "NoSuchLifecycleConfiguration" {
		return OfRules(nil), nil
	}
	if err != nil {
		return Bucket{}, err
	}
	return OfRules(lifecycle.Rules), nil
}

// OfRules returns the window of a bucket that has versioning and these lifecycle rules. Where rules overlap, S3 applies the
// shortest one.
func OfRules(rules []s3types.LifecycleRule) Bucket {
	window := Bucket{Days: Forever}
	for _, prefix := range []string{blob.PrefixBatches, blob.PrefixUploads, blob.PrefixSegments, blob.PrefixFiles} {
		billed := Forever
		for i := range rules {
			rule := &rules[i]
			some, all := appliesTo(rule, prefix)
			if days := min(expiryDays(rule), archiveDays(rule)); some && days < window.Days {
				window.Days, window.Rule = days, aws.ToString(rule.ID)
			}
			if all {
				billed = min(billed, expiryDays(rule))
			}
		}
		window.BilledDays = max(window.BilledDays, billed)
	}
	return window
}

// Prefix returns the key prefix of a rule, which S3 returns in one of three places.
func Prefix(rule *s3types.LifecycleRule) string {
	filter := cmp.Or(rule.Filter, &s3types.LifecycleRuleFilter{})
	and := cmp.Or(filter.And, &s3types.LifecycleRuleAndOperator{})
	return aws.ToString(cmp.Or(filter.Prefix, and.Prefix, rule.Prefix)) //nolint:staticcheck // deprecated, but old rules still use it
}

// appliesTo reports whether a rule applies to some of the objects below prefix, and whether to all of them.
func appliesTo(rule *s3types.LifecycleRule, prefix string) (some, all bool) {
	filter := cmp.Or(rule.Filter, &s3types.LifecycleRuleFilter{})
	and := cmp.Or(filter.And, &s3types.LifecycleRuleAndOperator{})
	// Spillway does not tag its objects.
	if rule.Status != s3types.ExpirationStatusEnabled || filter.Tag != nil || len(and.Tags) > 0 {
		return false, false
	}
	bySize := cmp.Or(filter.ObjectSizeGreaterThan, filter.ObjectSizeLessThan, and.ObjectSizeGreaterThan, and.ObjectSizeLessThan) != nil
	covers := strings.HasPrefix(prefix, Prefix(rule))
	return covers || strings.HasPrefix(Prefix(rule), prefix), covers && !bySize
}

// expiryDays returns when a rule removes a deleted object. It disregards NewerNoncurrentVersions, which cannot be relied on to
// keep the object: the delete markers of repeated deletions count as newer versions.
func expiryDays(rule *s3types.LifecycleRule) int {
	if rule.NoncurrentVersionExpiration == nil {
		return Forever
	}
	return cmp.Or(int(aws.ToInt32(rule.NoncurrentVersionExpiration.NoncurrentDays)), Forever)
}

// archiveDays returns when a rule moves a deleted object to a storage class from which it cannot be read directly.
func archiveDays(rule *s3types.LifecycleRule) int {
	archives := []s3types.TransitionStorageClass{s3types.TransitionStorageClassGlacier, s3types.TransitionStorageClassDeepArchive}
	days := Forever
	for _, transition := range rule.NoncurrentVersionTransitions {
		if slices.Contains(archives, transition.StorageClass) {
			days = min(days, int(aws.ToInt32(transition.NoncurrentDays)))
		}
	}
	return days
}
