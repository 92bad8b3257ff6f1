package survey

import (
	"cmp"
	"context"
	"errors"
	"sort"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/cloudwatch"
	cloudwatchtypes "github.com/aws/aws-sdk-go-v2/service/cloudwatch/types"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	dynamotypes "github.com/aws/aws-sdk-go-v2/service/dynamodb/types"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	s3types "github.com/aws/aws-sdk-go-v2/service/s3/types"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/internal/aws/restorewindow"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/storeformat"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (s *surveyor) table(ctx context.Context) {
	f := s.facts
	if f.TableName == "" {
		f.Table.Failure = notLookedUp("name the table with --table, or the stack with --stack")
		return
	}
	table, err := s.dynamodb.DescribeTable(ctx, &dynamodb.DescribeTableInput{TableName: &f.TableName})
	f.Table = factOf(table, err, func(out *dynamodb.DescribeTableOutput) doctor.Table { return tableOf(out.Table) })
	if f.Table.Value.Warmable() {
		f.WriteLoad = s.writeLoad(ctx)
	}
	ttl, err := s.dynamodb.DescribeTimeToLive(ctx, &dynamodb.DescribeTimeToLiveInput{TableName: &f.TableName})
	f.TTL = factOf(ttl, err, func(out *dynamodb.DescribeTimeToLiveOutput) string {
		d := out.TimeToLiveDescription
		if d == nil || d.TimeToLiveStatus != dynamotypes.TimeToLiveStatusEnabled && d.TimeToLiveStatus != dynamotypes.TimeToLiveStatusEnabling {
			return ""
		}
		return aws.ToString(d.AttributeName)
	})
	backups, err := s.dynamodb.DescribeContinuousBackups(ctx, &dynamodb.DescribeContinuousBackupsInput{TableName: &f.TableName})
	f.RecoveryDays = factOf(backups, err, func(out *dynamodb.DescribeContinuousBackupsOutput) int {
		return restorewindow.TableDays(out.ContinuousBackupsDescription)
	})
}

func (s *surveyor) writeLoad(ctx context.Context) doctor.Fact[doctor.WriteLoad] {
	const consumed, throttled = "ConsumedWriteCapacityUnits", "WriteThrottleEvents"
	// CloudWatch rounds the start down to a minute, which would otherwise ask for one data point too many.
	end := s.facts.Now.Truncate(time.Minute)
	sums := map[string]map[int64]float64{consumed: {}, throttled: {}} // by metric and Unix time
	for metric, minutes := range sums {
		out, err := s.cloudwatch.GetMetricStatistics(ctx, &cloudwatch.GetMetricStatisticsInput{
			Namespace: aws.String("AWS/DynamoDB"), MetricName: &metric,
			Dimensions: []cloudwatchtypes.Dimension{{Name: aws.String("TableName"), Value: &s.facts.TableName}},
			StartTime:  aws.Time(end.Add(-doctor.LoadWindow)), EndTime: &end,
			Period: aws.Int32(60), Statistics: []cloudwatchtypes.Statistic{cloudwatchtypes.StatisticSum},
		})
		if err != nil {
			return doctor.Fact[doctor.WriteLoad]{Failure: lookupErrorOf(err)}
		}
		for _, point := range out.Datapoints {
			minutes[aws.ToTime(point.Timestamp).Unix()] = aws.ToFloat64(point.Sum)
		}
	}
	var load doctor.WriteLoad
	for minute, units := range sums[consumed] {
		load.Peak = max(load.Peak, units/60)
		if sums[throttled][minute] > 0 {
			load.ThrottledPeak = max(load.ThrottledPeak, units/60)
		}
	}
	return doctor.Fact[doctor.WriteLoad]{Value: load}
}

func tableOf(d *dynamotypes.TableDescription) doctor.Table {
	if d == nil {
		return doctor.Table{}
	}
	types := map[string]string{}
	for _, a := range d.AttributeDefinitions {
		types[aws.ToString(a.AttributeName)] = string(a.AttributeType)
	}
	var keys []string
	for _, k := range d.KeySchema {
		name := aws.ToString(k.AttributeName)
		keys = append(keys, name+":"+types[name]+" "+string(k.KeyType))
	}
	// HASH before RANGE.
	sort.Slice(keys, func(i, j int) bool { return strings.HasSuffix(keys[i], "HASH") && !strings.HasSuffix(keys[j], "HASH") })
	capacity := cmp.Or(d.ProvisionedThroughput, &dynamotypes.ProvisionedThroughputDescription{})
	warm := cmp.Or(d.WarmThroughput, &dynamotypes.TableWarmThroughputDescription{})
	return doctor.Table{
		WarmWriteUnits: int(aws.ToInt64(warm.WriteUnitsPerSecond)), Warming: warm.Status == dynamotypes.TableStatusUpdating,
		ReadUnits: aws.ToInt64(capacity.ReadCapacityUnits), WriteUnits: aws.ToInt64(capacity.WriteCapacityUnits),
		Keys: strings.Join(keys, ", "), Status: string(d.TableStatus), DeletionProtection: aws.ToBool(d.DeletionProtectionEnabled),
		KMSKey:   deployed.TableKey(d),
		OnDemand: d.BillingModeSummary != nil && d.BillingModeSummary.BillingMode == dynamotypes.BillingModePayPerRequest,
	}
}

func (s *surveyor) bucket(ctx context.Context) {
	f := s.facts
	if f.BucketName == "" {
		f.Bucket.Failure = notLookedUp("name the bucket with --bucket, or the stack with --stack")
		return
	}
	name := &f.BucketName
	head, err := s.s3.HeadBucket(ctx, &s3.HeadBucketInput{Bucket: name})
	f.Bucket = factOf(head, err, func(*s3.HeadBucketOutput) struct{} { return struct{}{} })
	block, err := s.s3.GetPublicAccessBlock(ctx, &s3.GetPublicAccessBlockInput{Bucket: name})
	f.Blocked = factOf(block, err, func(out *s3.GetPublicAccessBlockOutput) bool {
		c := out.PublicAccessBlockConfiguration
		return c != nil && aws.ToBool(c.BlockPublicAcls) && aws.ToBool(c.BlockPublicPolicy) && aws.ToBool(c.IgnorePublicAcls) && aws.ToBool(c.RestrictPublicBuckets)
	})
	encryption, err := s.s3.GetBucketEncryption(ctx, &s3.GetBucketEncryptionInput{Bucket: name})
	f.Encryption = factOf(encryption, err, func(out *s3.GetBucketEncryptionOutput) string {
		algorithm, key := deployed.BucketEncryption(out.ServerSideEncryptionConfiguration)
		f.BucketKey = key
		return algorithm
	})
	versions, err := s.s3.GetBucketVersioning(ctx, &s3.GetBucketVersioningInput{Bucket: name})
	f.Versions = factOf(versions, err, func(out *s3.GetBucketVersioningOutput) bool {
		return out.Status == s3types.BucketVersioningStatusEnabled
	})
	policy, err := s.s3.GetBucketPolicy(ctx, &s3.GetBucketPolicyInput{Bucket: name})
	f.Policy = factOf(policy, err, func(out *s3.GetBucketPolicyOutput) string { return aws.ToString(out.Policy) })
	rules, err := s.s3.GetBucketLifecycleConfiguration(ctx, &s3.GetBucketLifecycleConfigurationInput{Bucket: name})
	f.Lifecycle = factOf(rules, err, func(out *s3.GetBucketLifecycleConfigurationOutput) []doctor.Rule { return rulesOf(out.Rules) })
	f.Kept = factOf(rules, err, func(out *s3.GetBucketLifecycleConfigurationOutput) restorewindow.Bucket {
		return restorewindow.OfRules(out.Rules)
	})
	if t := f.Kept.Failure; t != nil && t.Kind == doctor.Absent {
		f.Kept = doctor.Fact[restorewindow.Bucket]{Value: restorewindow.OfRules(nil)}
	}
}

func rulesOf(list []s3types.LifecycleRule) []doctor.Rule {
	out := make([]doctor.Rule, 0, len(list))
	for i := range list {
		r := &list[i]
		rule := doctor.Rule{ID: aws.ToString(r.ID), Enabled: r.Status == s3types.ExpirationStatusEnabled, Prefix: restorewindow.Prefix(r)}
		if e := r.Expiration; e != nil {
			rule.ExpireDays = int(aws.ToInt32(e.Days))
			if e.Date != nil {
				rule.ExpireDays = 1 // a date rule expires everything from that day on
			}
		}
		if a := r.AbortIncompleteMultipartUpload; a != nil {
			rule.AbortDays = int(aws.ToInt32(a.DaysAfterInitiation))
		}
		out = append(out, rule)
	}
	return out
}

// bucketOwnership runs the compactor's ownership check, which is read-only.
func (s *surveyor) bucketOwnership(ctx context.Context) {
	f := s.facts
	if f.TableName == "" || f.BucketName == "" {
		f.Pair.Failure = notLookedUp("name both with --table and --bucket, or the stack with --stack")
		return
	}
	stores, err := cloud.New(s.cfg, cloud.Config{Table: f.TableName, Bucket: f.BucketName})
	if err == nil {
		err = stores.BucketOwner().Check(ctx)
	}
	why := ""
	if e, ok := errors.AsType[*queue.Error](err); ok && e.Kind == queue.KindConflict {
		why, err = e.Message, nil
	}
	f.Pair = factOf(why, err, func(why string) string { return why })
}

func (s *surveyor) format(ctx context.Context) {
	f := s.facts
	if f.TableName == "" || f.BucketName == "" {
		f.Format.Failure = notLookedUp("name both with --table and --bucket, or the stack with --stack")
		return
	}
	var number record.FormatNumber
	stores, err := cloud.New(s.cfg, cloud.Config{Table: f.TableName, Bucket: f.BucketName})
	if err == nil {
		number, err = storeformat.Read(ctx, stores.Meta)
	}
	f.Format = factOf(number, err, func(number record.FormatNumber) record.FormatNumber { return number })
}

func (s *surveyor) gate(ctx context.Context) {
	f := s.facts
	if f.TableName == "" || f.BucketName == "" {
		f.Gate.Failure = notLookedUp("name both with --table and --bucket, or the stack with --stack")
		return
	}
	var gate doctor.Gate
	stores, err := cloud.New(s.cfg, cloud.Config{Table: f.TableName, Bucket: f.BucketName})
	if err == nil {
		owner, stack := stores.BucketOwner(), &f.Stack.Value
		owner.CreatedByStack = stack.CreatedStore && f.TableName == f.Outputs["TableName"] && f.BucketName == f.Outputs["BucketName"]
		gate, err = doctor.ReadGate(ctx, owner)
	}
	f.Gate = factOf(gate, err, func(gate doctor.Gate) doctor.Gate { return gate })
}
