package stacks

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/aws/smithy-go"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
)

// BucketCORSType is the custom resource for the CORS rules that cannot be a property of the deployment's bucket. Its properties are
// Bucket, Origins and UploadOrigins, with the values of the settings, and Existing, which is true if the stack has not created the bucket.
const BucketCORSType = "Custom::SpillwayBucketCors"

// CORSRulePrefix precedes the stack's name in the ID of the rule for corsOrigins. The property of a bucket that the stack has created
// uses the same ID, so the resource takes that rule over after a restore.
const CORSRulePrefix = "spillway-"

// CORSRule returns the rule that lets pages use presigned URLs.
func CORSRule(id string, origins []string) types.CORSRule {
	return types.CORSRule{
		ID: &id, AllowedOrigins: origins, AllowedMethods: []string{"GET", "HEAD", "PUT"}, AllowedHeaders: []string{"*"},
		ExposeHeaders: []string{"ETag", "x-amz-checksum-crc32c"}, MaxAgeSeconds: aws.Int32(3600),
	}
}

// corsProperties are those of BucketCORSType.
type corsProperties struct {
	bucket, origins, uploadOrigins string
	existing                       bool
}

func parseCORSProperties(given map[string]any) (p corsProperties) {
	p.bucket, _ = given["Bucket"].(string)
	p.origins, _ = given["Origins"].(string)
	p.uploadOrigins, _ = given["UploadOrigins"].(string)
	p.existing = isTrue(given["Existing"])
	return p
}

// hasRules is false if the bucket's own property is all that the settings need.
func (p corsProperties) hasRules() bool {
	return p.uploadOrigins != "" || p.existing && p.origins != ""
}

// ApplyBucketCORS handles an event of BucketCORSType. It changes only the stack's own rules, and makes no request unless the
// resource has or had one. It runs after each change of the bucket's property, which replaces all rules.
func ApplyBucketCORS(ctx context.Context, client *s3.Client, e Event) (Result, error) {
	if err := e.validate(); err != nil {
		return Result{}, err
	}
	p, old := parseCORSProperties(e.ResourceProperties), parseCORSProperties(e.OldResourceProperties)
	// With another bucket the ID changes, so CloudFormation deletes the resource of the former one.
	result := Result{Version: "cors-" + p.bucket}
	if e.RequestType == "Delete" {
		result.Version = e.PhysicalResourceID
	}
	// CloudFormation leaves the rule of a bucket that has left the stack.
	hadRules := old.bucket == p.bucket && (old.hasRules() || p.existing && old.origins != "")
	if !p.hasRules() && !hadRules {
		return result, nil
	}
	id := CORSRulePrefix + path.Base(e.owner().stack())
	uploadsID := id + "/uploads" // no stack's name has a slash
	origins := map[string]string{id: p.origins, uploadsID: p.uploadOrigins}
	if e.RequestType == "Delete" {
		origins = map[string]string{id: "", uploadsID: ""}
		if !p.existing {
			delete(origins, id)
		}
	}
	var err error
	// The right to change the rules may be as new as the resource.
	retry := backoff.Retry{Limit: int(permissionDelay / permissionPause), Delay: backoff.Fixed(permissionPause)}
	for range retry.Attempts(ctx) {
		err = replaceCORSRules(ctx, client, p.bucket, origins)
		if err == nil || e.RequestType == "Delete" && hasCode(err, "NoSuchBucket") {
			return result, nil
		}
	}
	if e.RequestType == "Delete" && hasCode(err, "AccessDenied") { // as in the rollback of a refused creation, which must not fail too
		result.Notices = []string{"may not change the CORS rules of the bucket " + p.bucket + "; delete any whose ID starts with " + id}
		return result, nil
	}
	return Result{}, fmt.Errorf("corsOrigins and uploadOrigins need s3:GetBucketCORS and s3:PutBucketCORS on the bucket %s: %w", p.bucket, err)
}

// replaceCORSRules gives each rule ID its comma-separated origins. A rule without origins is removed.
func replaceCORSRules(ctx context.Context, client *s3.Client, bucket string, origins map[string]string) error {
	var rules []types.CORSRule
	if found, err := client.GetBucketCors(ctx, &s3.GetBucketCorsInput{Bucket: &bucket}); err == nil {
		rules = found.CORSRules
	} else if !hasCode(err, "NoSuchCORSConfiguration") {
		return err
	}
	rules = slices.DeleteFunc(rules, func(rule types.CORSRule) bool {
		_, own := origins[aws.ToString(rule.ID)]
		return own
	})
	for _, id := range slices.Sorted(maps.Keys(origins)) {
		if origins[id] != "" {
			rules = append(rules, CORSRule(id, strings.Split(origins[id], ",")))
		}
	}
	if len(rules) == 0 { // S3 refuses an empty list
		_, err := client.DeleteBucketCors(ctx, &s3.DeleteBucketCorsInput{Bucket: &bucket})
		return err
	}
	_, err := client.PutBucketCors(ctx, &s3.PutBucketCorsInput{Bucket: &bucket, CORSConfiguration: &types.CORSConfiguration{CORSRules: rules}})
	return err
}

func hasCode(err error, code string) bool {
	refusal, ok := errors.AsType[smithy.APIError](err)
	return ok && refusal.ErrorCode() == code
}
