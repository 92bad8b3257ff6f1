package deployed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation/types"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	dynamodbtypes "github.com/aws/aws-sdk-go-v2/service/dynamodb/types"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ReadPermissions are those with which a deployer reads a table and a bucket, as a server does when it starts.
const ReadPermissions = "dynamodb:Query and GetItem, and s3:ListBucket and GetObject"

// Stores opens a table and a bucket of the account. It makes no request. kmsKey is the stack's, which only writes need.
func (a *Account) Stores(table, bucket, kmsKey string) (*cloud.Stores, error) {
	return cloud.New(a.config, cloud.Config{Table: table, Bucket: bucket, KMSKey: kmsKey, Region: a.config.Region})
}

// IsMissingTable reports whether a request has failed because its table does not exist.
func IsMissingTable(err error) bool {
	_, missing := errors.AsType[*dynamodbtypes.ResourceNotFoundException](err)
	return missing
}

// CheckStore fails if the settings name a missing bucket, or a table that serves no requests, because the API would then return
// only errors. It reads no data; package adoption adds the checks that do.
func (a *Account) CheckStore(ctx context.Context, settings map[string]string) error {
	bucket, table := settings["bucket"], settings["table"]
	switch {
	case bucket == "" && table == "":
		return nil
	case bucket == "" || table == "":
		return errors.New("the settings bucket and table must be specified together")
	}
	if _, err := a.buckets.HeadBucket(ctx, &s3.HeadBucketInput{Bucket: &bucket}); err != nil {
		return fmt.Errorf("the bucket %q cannot be used: %w", bucket, err)
	}
	out, err := a.tables.DescribeTable(ctx, &dynamodb.DescribeTableInput{TableName: &table})
	if err != nil {
		return fmt.Errorf("the table %q cannot be used: %w", table, err)
	}
	return checkActive(table, cmp.Or(out.Table, new(dynamodbtypes.TableDescription)))
}

// checkActive also accepts a table that is being updated, which serves requests, and an emulator that reports no status.
func checkActive(name string, t *dynamodbtypes.TableDescription) error {
	refusal := &queue.Error{Op: "use table", Subject: name, Kind: queue.KindConflict}
	switch {
	case t.RestoreSummary != nil && aws.ToBool(t.RestoreSummary.RestoreInProgress):
		refusal.Message = "nothing was changed, because it is still being restored, which can take hours: deploy again when its status is ACTIVE, " +
			"or let spillway restore --stack do all steps of a restore"
	case !slices.Contains([]dynamodbtypes.TableStatus{dynamodbtypes.TableStatusActive, dynamodbtypes.TableStatusUpdating, ""}, t.TableStatus):
		refusal.Message = fmt.Sprintf("nothing was changed, because its status is %s: deploy again when it is ACTIVE", t.TableStatus)
	default:
		return nil
	}
	return refusal
}

// CheckBucketDeletable fails unless the deletion gate lets a table delete its whole bucket. One stack must have created both. A copy of
// the table may have taken the bucket over, and its servers need not belong to any stack.
func (a *Account) CheckBucketDeletable(ctx context.Context, table, bucket string) error {
	stores, err := a.Stores(table, bucket, "")
	if err != nil {
		return err
	}
	owner := stores.BucketOwner()
	owner.CreatedByStack = true
	gate, err := owner.Gate().Check(ctx)
	tableGone := IsMissingTable(err)
	if tableGone { // an interrupted removal has deleted it, or it was lost and a copy has replaced it
		owner.Meta = memmeta.New(nil)
		gate, err = owner.Gate().Check(ctx)
	}
	if api, ok := errors.AsType[smithy.APIError](err); ok && api.ErrorCode() == "NoSuchBucket" {
		return nil
	}
	if err != nil {
		return fmt.Errorf("nothing was changed, because the deletion gate of bucket %s could not be read, which needs %s: %w", bucket, ReadPermissions, err)
	}
	if gate.State != bucketowner.StateClosed || tableGone && gate.IsChosenTable(table) {
		return nil
	}
	return &queue.Error{
		Op: "delete bucket", Subject: bucket, Kind: queue.KindConflict,
		Message: "nothing was changed, because another table may need its objects: remove the stack without its data. For table " + table + ", " + gate.Advice(),
	}
}

// tlsOnly is a bucket policy that denies plain HTTP; %[1]s is the bucket's ARN.
const tlsOnly = `{"Version":"2012-10-17","Statement":[{"Effect":"Deny","Principal":{"AWS":"*"},"Action":"s3:*",` +
	`"Resource":["%[1]s","%[1]s/*"],"Condition":{"Bool":{"aws:SecureTransport":"false"}}}]}`

// SecureBucket adds a policy that denies plain HTTP if the stack's bucket has no policy. Earlier versions removed the
// policy together with the stack that had created the bucket.
func (a *Account) SecureBucket(ctx context.Context, s *Stack) error {
	_, err := a.buckets.GetBucketPolicy(ctx, &s3.GetBucketPolicyInput{Bucket: &s.Bucket})
	if api := smithy.APIError(nil); !errors.As(err, &api) || api.ErrorCode() != "NoSuchBucketPolicy" {
		return err
	}
	policy := fmt.Sprintf(tlsOnly, "arn:"+s.partition+":s3:::"+s.Bucket)
	_, err = a.buckets.PutBucketPolicy(ctx, &s3.PutBucketPolicyInput{Bucket: &s.Bucket, Policy: &policy})
	return err
}

// updateTimeout bounds the wait for a table update.
const updateTimeout = 5 * time.Minute

// DeleteLeftoverTable deletes the table of a stack whose creation failed, and returns the table's name. CloudFormation
// removes everything except a protected table. The table is unused, because the stack was never complete.
func (a *Account) DeleteLeftoverTable(ctx context.Context, name string) (string, error) {
	out, err := a.stacks.DescribeStacks(ctx, &cloudformation.DescribeStacksInput{StackName: &name})
	if err != nil || len(out.Stacks) == 0 || out.Stacks[0].StackStatus != types.StackStatusRollbackComplete {
		return "", err
	}
	pages := cloudformation.NewDescribeStackEventsPaginator(a.stacks, &cloudformation.DescribeStackEventsInput{StackName: &name})
	for pages.HasMorePages() {
		page, err := pages.NextPage(ctx)
		if err != nil {
			return "", err
		}
		for i := range page.StackEvents {
			if e := &page.StackEvents[i]; e.ResourceStatus == types.ResourceStatusDeleteSkipped && aws.ToString(e.ResourceType) == "AWS::DynamoDB::Table" {
				err := a.deleteTable(ctx, e.PhysicalResourceId)
				if IsMissingTable(err) {
					return "", nil // already deleted
				}
				return *e.PhysicalResourceId, err
			}
		}
	}
	return "", nil
}

// deleteTable deletes a protected table.
func (a *Account) deleteTable(ctx context.Context, name *string) error {
	if _, err := a.tables.UpdateTable(ctx, &dynamodb.UpdateTableInput{TableName: name, DeletionProtectionEnabled: aws.Bool(false)}); err != nil {
		return err
	}
	if err := dynamodb.NewTableExistsWaiter(a.tables).Wait(ctx, &dynamodb.DescribeTableInput{TableName: name}, updateTimeout); err != nil {
		return err
	}
	_, err := a.tables.DeleteTable(ctx, &dynamodb.DeleteTableInput{TableName: name})
	return err
}
