//go:build localstacks3

package s3_test

import (
	"bytes"
	"cmp"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/fakestores"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

const (
	// bucketKey is the default key of the buckets.
	bucketKey = "arn:aws:kms:us-east-1:000000000000:key/bucket"
	namedKey  = "arn:aws:kms:us-east-1:000000000000:key/named"
)

func TestLocalStackBodyByReference(t *testing.T) {
	store, binary, tables := servers.LocalStack(t), process.Build(t), fakestores.New(t).Config
	objects := s3.New(s3.Options{
		Region: store.Region, BaseEndpoint: &store.Endpoint, UsePathStyle: true,
		Credentials: credentials.NewStaticCredentialsProvider(store.AccessKey, store.SecretKey, ""),
	})
	for name, key := range map[string]string{"with-kms-key": namedKey, "without-kms-key": ""} {
		t.Run(name, func(t *testing.T) {
			must(t, dynamometa.CreateTable(t.Context(), dynamodb.NewFromConfig(tables), name))
			createBucket(t, objects, name)
			server := process.NewWith(t, process.Options{
				Binary: binary, Env: append(store.Env(), "AWS_ENDPOINT_URL_DYNAMODB="+*tables.BaseEndpoint, "AWS_ENDPOINT_URL_S3="+store.Endpoint),
				Args: func(addr, _ string) []string {
					return []string{"serve", "--listen", addr, "--aws", "--table", name, "--bucket", name, "--region", store.Region, "--kms-key", key}
				},
			})
			server.Start()
			c, err := client.New(server.URL(), client.Options{})
			must(t, err)
			_, err = c.CreateTopic(t.Context(), "videos", client.TopicConfig{})
			must(t, err)
			_, err = c.CreateSubscription(t.Context(), "videos", "encoder", client.SubscriptionConfig{})
			must(t, err)
			for _, size := range []int{1 << 20, 17<<20 + 1} { // one request, and three parts
				sendAndReceive(t, c, size, store.Endpoint)
			}
			wantEncrypted(t, objects, name, cmp.Or(key, bucketKey))
		})
	}
}

func createBucket(t *testing.T, objects *s3.Client, name string) {
	t.Helper()
	_, err := objects.CreateBucket(t.Context(), &s3.CreateBucketInput{Bucket: &name})
	must(t, err)
	rule := types.ServerSideEncryptionRule{ApplyServerSideEncryptionByDefault: &types.ServerSideEncryptionByDefault{
		SSEAlgorithm: types.ServerSideEncryptionAwsKms, KMSMasterKeyID: new(bucketKey),
	}}
	_, err = objects.PutBucketEncryption(t.Context(), &s3.PutBucketEncryptionInput{
		Bucket: &name, ServerSideEncryptionConfiguration: &types.ServerSideEncryptionConfiguration{Rules: []types.ServerSideEncryptionRule{rule}},
	})
	must(t, err)
}

// sendAndReceive uploads a body, submits it, and expects a consumer to download it from the store.
func sendAndReceive(t *testing.T, c *client.Client, size int, storeURL string) {
	t.Helper()
	ctx, body := t.Context(), make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{}).Read(body) // never fails
	object, err := c.UploadBytes(ctx, "videos", body)
	must(t, err)
	results, err := c.Reference(ctx, "videos", []client.Reference{{Object: object}}, client.Guard{})
	must(t, err)
	must(t, results[0].Results[0].Err)

	claimed, err := c.Claim(ctx, "videos", "encoder", client.ClaimOptions{ByReference: true, Wait: 10 * time.Second, VisibilityTimeout: time.Hour})
	if err != nil || len(claimed) != 1 {
		t.Fatalf("claimed %d messages, %v", len(claimed), err)
	}
	if url, err := claimed[0].URL(ctx); err != nil || !strings.HasPrefix(url, storeURL+"/") {
		t.Errorf("the reference does not lead to LocalStack: %s, %v", url, err)
	}
	if got, err := claimed[0].Bytes(ctx); err != nil || !bytes.Equal(got, body) {
		t.Errorf("received %d bytes that differ from the %d sent, %v", len(got), size, err)
	}
}

// wantEncrypted expects every object of a bucket to have the key, whether a client or the server has written it.
func wantEncrypted(t *testing.T, objects *s3.Client, bucket, key string) {
	t.Helper()
	listed, err := objects.ListObjectsV2(t.Context(), &s3.ListObjectsV2Input{Bucket: &bucket})
	must(t, err)
	if len(listed.Contents) < 4 {
		t.Errorf("the bucket has %d objects, want at least both bodies, the note of the parts and the owner's marker", len(listed.Contents))
	}
	for _, o := range listed.Contents {
		head, err := objects.HeadObject(t.Context(), &s3.HeadObjectInput{Bucket: &bucket, Key: o.Key})
		must(t, err)
		if got := aws.ToString(head.SSEKMSKeyId); got != key {
			t.Errorf("%s is encrypted with %q, want %q", *o.Key, got, key)
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
