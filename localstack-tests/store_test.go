//go:build localstack

package localstack

import (
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation"
	cloudformationtypes "github.com/aws/aws-sdk-go-v2/service/cloudformation/types"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	dynamodbtypes "github.com/aws/aws-sdk-go-v2/service/dynamodb/types"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/spillway-mq/spillway/internal/aws/deployed"
)

// destroyed checks that the bucket and the table survive the stack's removal, and that a new deployment on them finds
// all the data. A later update keeps them without naming them again.
func destroyed(t *testing.T, w *deployer, d *deployment) {
	small, large := d.produce(t, "shared", object{"body": "small"}), d.produce(t, "shared", object{"body": noise(50_000)})
	text := w.command(t, deployTimeout, "go", "run", "./infra/deploy", "destroy", "-c", "stack="+d.stack, "-c", "code="+w.code(), "--", "--force")
	if !strings.Contains(text, "-c bucket="+d.BucketName) || !strings.Contains(text, "-c table="+d.TableName) {
		t.Errorf("the output does not explain how to reuse the bucket and table: %s", text)
	}
	if a := d.call(t, "GET", "/v1/topics", nil); a.status < 400 {
		t.Errorf("the API is still there: %v", a)
	}
	s := newResourceEditor(t, d)
	s.requiresTLS(t)
	// Earlier versions deleted the bucket policy together with the stack.
	done[*s3.DeleteBucketPolicyOutput](t)(s.s3.DeleteBucketPolicy(t.Context(), &s3.DeleteBucketPolicyInput{Bucket: &d.BucketName}))
	again := w.deploy(t, "SpillwayThree", "bucket="+d.BucketName, "table="+d.TableName, "rateLimit=500")
	if again.TableName != d.TableName || again.BucketName != d.BucketName || again.api == d.api {
		t.Fatalf("deployed on %+v: %+v", d, again)
	}
	s.requiresTLS(t)
	got := again.claim(t, "shared", object{"max_messages": 10, "wait": 5})
	if len(got) != 2 || got[0].ID != small[0].ID && got[1].ID != small[0].ID || got[0].ID != large[0].ID && got[1].ID != large[0].ID {
		t.Errorf("sent %v and %v, claimed %.300v", small, large, got)
	}
	again.ack(t, "shared", got...)
	restored(t, w, again)
}

// requiresTLS checks that the bucket's policy has a condition on TLS.
func (s *resourceEditor) requiresTLS(t *testing.T) {
	t.Helper()
	policy, err := s.s3.GetBucketPolicy(t.Context(), &s3.GetBucketPolicyInput{Bucket: &s.BucketName})
	if err != nil || !strings.Contains(*policy.Policy, "aws:SecureTransport") {
		t.Errorf("the bucket's policy: %+v, %v", policy, err)
	}
}

// restored restores a table by hand, and switches to it with a plain deployment.
func restored(t *testing.T, w *deployer, d *deployment) {
	s := newResourceEditor(t, d)
	d.produce(t, "shared", object{"body": "RRR" + noise(50_000)})
	at := time.Now()
	time.Sleep(time.Second) // S3 reports the time of a deletion in whole seconds
	table := d.TableName + "-restored"
	done[*dynamodb.RestoreTableToPointInTimeOutput](t)(s.dynamodb.RestoreTableToPointInTime(t.Context(), &dynamodb.RestoreTableToPointInTimeInput{
		SourceTableName: &d.TableName, TargetTableName: &table, RestoreDateTime: aws.Time(at),
	}))
	if a := d.call(t, "DELETE", "/v1/topics/shared", nil); a.status/100 != 2 {
		t.Fatalf("delete: %v", a)
	}
	objects, err := s.s3.ListObjectsV2(t.Context(), &s3.ListObjectsV2Input{Bucket: &d.BucketName})
	if err != nil || len(objects.Contents) == 0 {
		t.Fatalf("%d objects, %v", len(objects.Contents), err)
	}
	for i := range objects.Contents { // as the compactor does
		done[*s3.DeleteObjectOutput](t)(s.s3.DeleteObject(t.Context(), &s3.DeleteObjectInput{Bucket: &d.BucketName, Key: objects.Contents[i].Key}))
	}
	versions, err := s.s3.ListObjectVersions(t.Context(), &s3.ListObjectVersionsInput{Bucket: &d.BucketName})
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range versions.DeleteMarkers {
		if *m.IsLatest && m.LastModified.After(at) {
			done[*s3.DeleteObjectOutput](t)(s.s3.DeleteObject(t.Context(), &s3.DeleteObjectInput{Bucket: &d.BucketName, Key: m.Key, VersionId: m.VersionId}))
		}
	}
	eventually(t, "the restore ends", func() bool { // a deployment refuses the table until then
		out, err := s.dynamodb.DescribeTable(t.Context(), &dynamodb.DescribeTableInput{TableName: &table})
		return err == nil && out.Table.TableStatus == dynamodbtypes.TableStatusActive
	})
	again := w.deploy(t, d.stack, "bucket="+d.BucketName, "table="+table, "-replace-store="+d.TableName)
	if again.TableName != table || again.api != d.api || !strings.Contains(again.Settings, `"rateLimit":"500"`) {
		t.Fatalf("deployed on %s: %+v", table, again)
	}
	got := again.claim(t, "shared", object{"max_messages": 10, "wait": 5})
	if len(got) != 1 || !strings.HasPrefix(got[0].Body, "RRR") {
		t.Errorf("claimed %.300v", got)
	}
}

// TestFailedCreation checks that a failed stack creation leaves no table behind, despite deletion protection.
func TestFailedCreation(t *testing.T) {
	e := newEndpoint(t)
	cfg, err := config.LoadDefaultConfig(t.Context(), config.WithRegion(region), config.WithBaseEndpoint(e.url))
	if err != nil {
		t.Fatal(err)
	}
	stacks, tables := cloudformation.NewFromConfig(cfg), dynamodb.NewFromConfig(cfg)
	const name, template = "Broken", `{"Resources": {
		"Table": {"Type": "AWS::DynamoDB::Table", "DeletionPolicy": "Retain", "Properties": {"TableName": "orphan", "DeletionProtectionEnabled": true,
			"BillingMode": "PAY_PER_REQUEST", "AttributeDefinitions": [{"AttributeName": "pk", "AttributeType": "S"}], "KeySchema": [{"AttributeName": "pk", "KeyType": "HASH"}]}},
		"Handle": {"Type": "AWS::CloudFormation::WaitConditionHandle"},
		"Never": {"Type": "AWS::CloudFormation::WaitCondition", "DependsOn": "Table", "Properties": {"Handle": {"Ref": "Handle"}, "Timeout": "1"}}}}`
	done[*cloudformation.CreateStackOutput](t)(stacks.CreateStack(t.Context(), &cloudformation.CreateStackInput{StackName: aws.String(name), TemplateBody: aws.String(template)}))
	eventually(t, "the creation fails", func() bool {
		out, err := stacks.DescribeStacks(t.Context(), &cloudformation.DescribeStacksInput{StackName: aws.String(name)})
		return err == nil && out.Stacks[0].StackStatus == cloudformationtypes.StackStatusRollbackComplete
	})
	if out, err := tables.DescribeTable(t.Context(), &dynamodb.DescribeTableInput{TableName: aws.String("orphan")}); err != nil {
		t.Fatalf("the failed creation left no table to delete: %v, %v", out, err)
	}
	if table, err := deployed.In(cfg).DeleteLeftoverTable(t.Context(), name); err != nil || table != "orphan" {
		t.Errorf("DeleteLeftoverTable = %q, %v; want the table orphan", table, err)
	}
	if _, err := tables.DescribeTable(t.Context(), &dynamodb.DescribeTableInput{TableName: aws.String("orphan")}); err == nil {
		t.Error("the table is still there")
	}
}
