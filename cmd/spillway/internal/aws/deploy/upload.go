package deploy

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/service/cloudformation/types"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	s3types "github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/aws/aws-sdk-go-v2/service/sts"

	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/internal/aws/regions"
	"github.com/spillway-mq/spillway/internal/aws/transient"
	"github.com/spillway-mq/spillway/internal/config/exit"
)

// upload stores the template and the archives for the chosen architecture in the code bucket. Names are
// content-addressed, so existing objects are skipped.
func (d *Deployer) upload(
	ctx context.Context, r *Release, parameters []types.Parameter, bucket string, tags map[string]string,
) (code, template string, err error) {
	caller, err := d.sts.GetCallerIdentity(ctx, &sts.GetCallerIdentityInput{})
	if err != nil {
		return "", "", awsError("determine the AWS account", err)
	}
	if bucket == "" {
		bucket = deployed.CodeBucketPrefix + *caller.Account + "-" + d.region
	}
	if err := d.ensureBucket(ctx, bucket, *caller.Account, tags); err != nil {
		return "", "", err
	}
	settings := map[string]string{}
	for _, p := range parameters {
		settings[*p.ParameterKey] = *p.ParameterValue
	}
	var names []string
	for _, name := range r.Mappings.Archives[settings[archSetting]] {
		if strings.HasSuffix(name, ".zip") {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	names = append(names, templateName)
	for _, name := range names {
		data, err := fs.ReadFile(r.files, name)
		if err != nil {
			return "", "", err
		}
		if name == templateName {
			if !regions.UsesFunctionURLs(settings) {
				if data, err = regions.RemoveFunctionURLs(data); err != nil {
					return "", "", err
				}
			}
			sum := sha256.Sum256(data)
			name = fmt.Sprintf("template-%x.json", sum[:6])
			template = name
		}
		if err := d.put(ctx, bucket, *caller.Account, name, data); err != nil {
			return "", "", err
		}
	}
	// Presigning makes the SDK build the object's URL. The signature is discarded.
	signed, err := s3.NewPresignClient(d.s3).PresignGetObject(ctx, &s3.GetObjectInput{Bucket: &bucket, Key: &template})
	if err != nil {
		return "", "", err
	}
	url, _, _ := strings.Cut(signed.URL, "?")
	return bucket, url, nil
}

// ensureBucket creates the bucket, with the tags, if it is missing. New buckets are private and encrypted. Bucket names are global, so
// the owner is verified: another account's bucket could hold foreign code.
func (d *Deployer) ensureBucket(ctx context.Context, bucket, account string, tags map[string]string) error {
	_, err := d.s3.HeadBucket(ctx, &s3.HeadBucketInput{Bucket: &bucket, ExpectedBucketOwner: &account})
	switch exit.StatusOf(err) {
	case 0:
		return nil
	case http.StatusNotFound:
	case http.StatusForbidden:
		return fmt.Errorf("bucket %s belongs to another account, or you may not use it: name another one with --code-bucket", bucket)
	default:
		return awsError("check bucket "+bucket, err)
	}
	d.progress("creating bucket " + bucket + " for releases")
	in := &s3.CreateBucketInput{Bucket: &bucket}
	// The tags are part of the request, so that an interruption leaves no bucket without them.
	configuration := &s3types.CreateBucketConfiguration{Tags: bucketTags(tags)}
	if d.region != "us-east-1" {
		configuration.LocationConstraint = s3types.BucketLocationConstraint(d.region)
	}
	if configuration.LocationConstraint != "" || len(tags) > 0 {
		in.CreateBucketConfiguration = configuration
	}
	// The request is not canceled: it could otherwise take effect after Temporary.Remove has looked for the bucket.
	_, err = d.s3.CreateBucket(transient.WithoutCancel(ctx), in)
	var mine *s3types.BucketAlreadyOwnedByYou // created by a concurrent deployment
	if err != nil && !errors.As(err, &mine) {
		return awsError("create bucket "+bucket, err)
	}
	return nil
}

func (d *Deployer) put(ctx context.Context, bucket, account, name string, data []byte) error {
	if _, err := d.s3.HeadObject(ctx, &s3.HeadObjectInput{Bucket: &bucket, Key: &name, ExpectedBucketOwner: &account}); err == nil {
		return nil
	}
	d.progress(fmt.Sprintf("uploading %s (%.1f MB)", name, float64(len(data))/1e6))
	_, err := d.s3.PutObject(ctx, &s3.PutObjectInput{Bucket: &bucket, Key: &name, ExpectedBucketOwner: &account, Body: bytes.NewReader(data)})
	if err != nil {
		return awsError("upload "+name, err)
	}
	return nil
}
