package deployed

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	dynamodbtypes "github.com/aws/aws-sdk-go-v2/service/dynamodb/types"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	s3types "github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/aws/smithy-go"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// keyTagPrefix starts the tags of a retained table that name the keys of its bucket's objects. A bucket shows only its current key.
const keyTagPrefix = "spillway:kms-key:"

// BucketEncryption returns the algorithm and the KMS key with which a bucket encrypts new objects. The key is an ARN, an ID or an
// alias, or empty if AWS manages it.
func BucketEncryption(c *s3types.ServerSideEncryptionConfiguration) (algorithm, key string) {
	if c != nil {
		for _, rule := range c.Rules {
			if d := rule.ApplyServerSideEncryptionByDefault; d != nil {
				return string(d.SSEAlgorithm), aws.ToString(d.KMSMasterKeyID)
			}
		}
	}
	return "", ""
}

// TableKey returns the ARN of a table's KMS key, or "" if DynamoDB owns the key.
func TableKey(t *dynamodbtypes.TableDescription) string {
	if t == nil || t.SSEDescription == nil {
		return ""
	}
	return aws.ToString(t.SSEDescription.KMSMasterKeyArn)
}

// IsKeyAlias reports whether a bucket names its key by an alias, which only KMS can resolve.
func IsKeyAlias(key string) bool { return strings.Contains(key, "alias/") }

// HasKey reports whether one of the ARNs is that of key, which is an ARN or an ID.
func HasKey(arns []string, key string) bool {
	return slices.ContainsFunc(arns, func(arn string) bool { return arn == key || path.Base(arn) == key })
}

// planReusedKeys returns keys together with those that RecordKeys has left on a reused table. It fails if they lack the current
// key of the table or the bucket. It reads nothing if neither the store nor the keys change.
func (a *Account) planReusedKeys(ctx context.Context, s *Stack, next map[string]string, keys []string, plan *KeyPlan) ([]string, error) {
	table, bucket, key := next["table"], next["bucket"], next[KeySetting]
	sameStore := table == s.Table && bucket == s.Bucket
	if sameStore && key == s.Settings[KeySetting] && slices.Equal(keys, Keys(s.Settings)) {
		return keys, nil
	}
	store, err := a.readStoreKeys(ctx, table, bucket, bucket != s.Bucket)
	if err != nil {
		return nil, fmt.Errorf("nothing was changed, because the KMS keys of table %s and bucket %s could not be read, "+
			"which needs dynamodb:DescribeTable, dynamodb:ListTagsOfResource and s3:GetEncryptionConfiguration: %w", table, bucket, err)
	}
	for _, used := range []struct{ name, key, effect string }{
		{"table " + table, store.table, "does not change its encryption"},
		{"bucket " + bucket, store.bucket, "does not change its default encryption; the functions' writes override that whenever the setting has a key"},
	} {
		switch {
		case IsKeyAlias(used.key):
			plan.noticef("%s is encrypted with %s; unless AWS manages that key, its ARN must be in %s or %s", used.name, used.key, KeySetting, PreviousKeysSetting)
		case used.key != "" && !HasKey(keys, used.key):
			return nil, &queue.Error{Op: "use " + used.name, Kind: queue.KindConflict, Message: fmt.Sprintf(
				"nothing was changed, because it is encrypted with the KMS key %s, which the functions could not use: "+
					"give its ARN as the setting %s, or in %s if it is not to encrypt the logs and new objects", used.key, KeySetting, PreviousKeysSetting)}
		case key != s.Settings[KeySetting] && used.key != key && (used.key == "" || !HasKey([]string{key}, used.key)):
			plan.noticef("%s is reused, so %s %s", used.name, KeySetting, used.effect)
		}
	}
	if added := without(store.recorded, keys...); len(added) > 0 {
		plan.noticef("%s gets %s, which the removed stack of table %s had", PreviousKeysSetting, strings.Join(added, " and "), table)
	}
	return keySet(keys, store.recorded), nil
}

// storeKeys holds the current keys of a table and a bucket, and those that RecordKeys has left.
type storeKeys struct {
	table, bucket string
	recorded      []string
}

func (a *Account) readStoreKeys(ctx context.Context, table, bucket string, withRecorded bool) (keys storeKeys, _ error) {
	encryption, err := a.buckets.GetBucketEncryption(ctx, &s3.GetBucketEncryptionInput{Bucket: &bucket})
	if err == nil {
		_, keys.bucket = BucketEncryption(encryption.ServerSideEncryptionConfiguration)
	} else if api, ok := errors.AsType[smithy.APIError](err); !ok || api.ErrorCode() != "ServerSideEncryptionConfigurationNotFoundError" {
		return keys, err
	}
	described, err := a.tables.DescribeTable(ctx, &dynamodb.DescribeTableInput{TableName: &table})
	if err != nil {
		return keys, err
	}
	keys.table = TableKey(described.Table)
	if !withRecorded || described.Table == nil || described.Table.TableArn == nil {
		return keys, nil
	}
	for in := (&dynamodb.ListTagsOfResourceInput{ResourceArn: described.Table.TableArn}); ; {
		page, err := a.tables.ListTagsOfResource(ctx, in)
		if err != nil {
			return keys, err
		}
		for _, tag := range page.Tags {
			if strings.HasPrefix(aws.ToString(tag.Key), keyTagPrefix) {
				keys.recorded = append(keys.recorded, aws.ToString(tag.Value))
			}
		}
		in.NextToken = page.NextToken
		if page.NextToken == nil {
			return keys, nil
		}
	}
}

// RecordKeys tags a stack's table with the stack's KMS keys, so that the next stack on this store gets them even if they are not
// given. Call it before the stack is removed. A failure need not prevent the removal.
func (a *Account) RecordKeys(ctx context.Context, s *Stack) error {
	var tags []dynamodbtypes.Tag
	for _, key := range Keys(s.Settings) {
		tags = append(tags, dynamodbtypes.Tag{Key: aws.String(keyTagPrefix + path.Base(key)), Value: &key})
	}
	if len(tags) == 0 {
		return nil
	}
	described, err := a.tables.DescribeTable(ctx, &dynamodb.DescribeTableInput{TableName: &s.Table})
	if err == nil {
		_, err = a.tables.TagResource(ctx, &dynamodb.TagResourceInput{ResourceArn: described.Table.TableArn, Tags: tags})
	}
	if err != nil {
		return fmt.Errorf("table %s could not be tagged with its KMS keys, so the next deployment on it must be given %s and %s: %w",
			s.Table, KeySetting, PreviousKeysSetting, err)
	}
	return nil
}
