package spillway

import (
	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsdynamodb"
	"github.com/aws/aws-cdk-go/awscdk/v2/awss3"
	"github.com/aws/constructs-go/constructs/v10"
	"github.com/aws/jsii-runtime-go"
)

// addStorage creates bucket and table, or uses existing ones.
func (s *Spillway) addStorage() {
	if e := s.props.Existing; e != nil {
		s.Bucket = awss3.Bucket_FromBucketName(s.Construct, jsii.String("Bucket"), &e.BucketName)
		s.Table = awsdynamodb.Table_FromTableName(s.Construct, jsii.String("Table"), &e.TableName)
		return
	}
	removal, bucketRemoval := awscdk.RemovalPolicy_RETAIN, awscdk.RemovalPolicy_RETAIN_ON_UPDATE_OR_DELETE
	if s.props.DestroyData {
		removal, bucketRemoval = awscdk.RemovalPolicy_DESTROY, awscdk.RemovalPolicy_DESTROY
	}
	s.addBucket(bucketRemoval)
	// If stack creation fails, the rollback deletes the bucket. CloudFormation cannot delete a protected table, and
	// attempting to would fail the rollback. The table is therefore retained, and `make deploy` deletes it.
	s.addTable(removal)
}

func (s *Spillway) addTable(removal awscdk.RemovalPolicy) {
	// Recovery is turned off explicitly, so that an update does not depend on how CloudFormation treats a removed property.
	recovery := &awsdynamodb.PointInTimeRecoverySpecification{PointInTimeRecoveryEnabled: jsii.Bool(s.props.RecoveryDays != NoRecovery)}
	if s.props.RecoveryDays != NoRecovery {
		recovery.RecoveryPeriodInDays = jsii.Number(s.props.RecoveryDays)
	}
	var warm *awsdynamodb.WarmThroughput
	if s.props.WarmWriteUnits > 0 {
		warm = &awsdynamodb.WarmThroughput{WriteUnitsPerSecond: jsii.Number(s.props.WarmWriteUnits)}
	}
	var encryption awsdynamodb.TableEncryption
	if s.props.EncryptionKey != nil {
		encryption = awsdynamodb.TableEncryption_CUSTOMER_MANAGED
	} else if len(s.props.PreviousEncryptionKeys) > 0 {
		encryption = awsdynamodb.TableEncryption_DEFAULT // like recovery, a removed key is turned off explicitly
	}
	table := awsdynamodb.NewTable(s.Construct, jsii.String("Table"), &awsdynamodb.TableProps{
		PartitionKey:                     &awsdynamodb.Attribute{Name: jsii.String("pk"), Type: awsdynamodb.AttributeType_STRING},
		SortKey:                          &awsdynamodb.Attribute{Name: jsii.String("sk"), Type: awsdynamodb.AttributeType_STRING},
		BillingMode:                      awsdynamodb.BillingMode_PAY_PER_REQUEST,
		Encryption:                       encryption,
		EncryptionKey:                    s.props.EncryptionKey,
		WarmThroughput:                   warm,
		TimeToLiveAttribute:              jsii.String("ttl"),
		PointInTimeRecoverySpecification: recovery,
		DeletionProtection:               jsii.Bool(!s.props.DestroyData),
		RemovalPolicy:                    removal,
	})
	s.Table = table
	s.afterKeyGuard(table)
	if c := s.props.TableCapacity; c != nil {
		// The CDK's own props would omit BillingMode instead of naming the new mode.
		overrideProperty(table, "BillingMode", "PROVISIONED")
		overrideProperty(table, "ProvisionedThroughput", map[string]any{"ReadCapacityUnits": c.Read, "WriteCapacityUnits": c.Write})
	}
	if s.props.RecoveryDays == NoRecovery {
		s.accept(table, finding{
			rule: "AwsSolutions-DDB3",
			why: "Point-in-time recovery is on unless recoveryDays=0 or the lean preset turns it off to lower the cost. " +
				"Data that is deleted or overwritten then cannot be restored.",
		})
	}
}

// overrideProperty sets a property of the CloudFormation resource behind a construct.
func overrideProperty(c constructs.IConstruct, path string, value any) {
	resource, ok := c.Node().DefaultChild().(awscdk.CfnResource)
	if !ok {
		panic("spillway: the default child of " + *c.Node().Path() + " is not a CfnResource")
	}
	resource.AddPropertyOverride(&path, value)
}

func (s *Spillway) addBucket(removal awscdk.RemovalPolicy) {
	rules := []*awss3.LifecycleRule{
		{
			Id:                                  jsii.String("abort-incomplete-multipart-uploads"),
			AbortIncompleteMultipartUploadAfter: awscdk.Duration_Days(jsii.Number(1)),
		},
		// A table restored to an earlier time needs the objects that the compactor has since deleted. The rule is needed
		// without recovery too: a suspended bucket still creates delete markers, and keeps the versions that it already has.
		{
			Id:                          jsii.String("expire-deleted-objects"),
			NoncurrentVersionExpiration: awscdk.Duration_Days(jsii.Number(max(s.props.RecoveryDays, 1))),
			ExpiredObjectDeleteMarker:   jsii.Bool(true),
		},
	}
	if expiry := s.props.UploadExpiry; expiry > 0 {
		rules = append(rules, &awss3.LifecycleRule{
			Id:         jsii.String("expire-uploads"),
			Prefix:     jsii.String("uploads/"),
			Expiration: awscdk.Duration_Days(jsii.Number(int(expiry / day))),
		})
	}
	props := &awss3.BucketProps{
		BlockPublicAccess: awss3.BlockPublicAccess_BLOCK_ALL(),
		ObjectOwnership:   awss3.ObjectOwnership_BUCKET_OWNER_ENFORCED,
		Encryption:        awss3.BucketEncryption_S3_MANAGED,
		EnforceSSL:        jsii.Bool(true),
		MinimumTLSVersion: jsii.Number(1.2),
		Versioned:         jsii.Bool(true),
		LifecycleRules:    &rules,
		Cors:              s.bucketCORS(),
		RemovalPolicy:     removal,
		// Only if requested, because it adds a function that may delete everything.
		AutoDeleteObjects: jsii.Bool(s.props.DestroyData),
	}
	if key := s.props.EncryptionKey; key != nil {
		props.Encryption, props.EncryptionKey, props.BucketKeyEnabled = awss3.BucketEncryption_KMS, key, jsii.Bool(true)
	}
	bucket := awss3.NewBucket(s.Construct, jsii.String("Bucket"), props)
	s.afterKeyGuard(bucket)
	bucket.Policy().ApplyRemovalPolicy(removal) // a retained bucket must still reject plain HTTP
	s.Bucket = bucket
	if s.props.RecoveryDays == NoRecovery {
		// S3 cannot turn versioning off once it was on. A suspended bucket deletes new objects permanently.
		overrideProperty(bucket, "VersioningConfiguration.Status", "Suspended")
	}
	s.accept(bucket, finding{
		rule: "AwsSolutions-S1",
		why:  "Server access logs would be a second bucket that grows with the traffic. CloudTrail data events can be enabled for object access.",
	})
}
