package s3blob_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/ratelimit"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/aws/smithy-go"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/blobtest"
	"github.com/spillway-mq/spillway/internal/store/blob/s3blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// attempts is the test client's maximum number of attempts per request.
const attempts = 3

// endpoint is one S3 that tests run against.
type endpoint struct {
	url, key, secret string
	// huge is blobtest.Harness.HugeBytes.
	huge int64
	// adapt, if not nil, modifies the client's options.
	adapt func(o *s3.Options)
	// fallback is s3blob.Options.FallbackChecksums. ignoresCRC is set if the endpoint needs it.
	fallback, ignoresCRC bool
	// kmsKey is s3blob.Options.KMSKey.
	kmsKey string
	// compositeOnly is set if the endpoint lacks full-object checksums for multipart uploads, as MiniStack 1.5.33 does.
	compositeOnly bool
	// guessesTypes is set if the endpoint derives a type from the content of a PUT that has none.
	guessesTypes bool
	// slowConflicts is blobtest.Harness.SlowConflicts.
	slowConflicts bool
	// ownServer is set for a real server that the test started. It gets fewer objects, and its buckets need no cleanup.
	ownServer bool
}

// options returns the options of a store at the endpoint, with the smallest parts.
func (e endpoint) options() s3blob.Options {
	return s3blob.Options{PartBytes: s3blob.MinPartBytes, FallbackChecksums: e.fallback, KMSKey: e.kmsKey}
}

// client returns a client that uses transport, or the default transport if that is nil.
func (e endpoint) client(transport http.RoundTripper) *s3.Client {
	if transport == nil {
		transport = http.DefaultTransport
	}
	return s3.New(s3.Options{
		Region: "us-east-1", BaseEndpoint: &e.url, UsePathStyle: true,
		Credentials: credentials.NewStaticCredentialsProvider(e.key, e.secret, ""),
		// These are the defaults of a loaded configuration.
		RequestChecksumCalculation: aws.RequestChecksumCalculationWhenSupported,
		ResponseChecksumValidation: aws.ResponseChecksumValidationWhenSupported,
		HTTPClient:                 &http.Client{Transport: transport},
		Retryer: retry.NewStandard(func(o *retry.StandardOptions) {
			o.MaxAttempts, o.MaxBackoff, o.RateLimiter = attempts, time.Millisecond, ratelimit.None
		}),
	}, func(o *s3.Options) {
		if e.adapt != nil {
			e.adapt(o)
		}
	})
}

// newBucket creates an empty bucket and removes it when the test ends.
func newBucket(t testing.TB, e endpoint) string {
	t.Helper()
	ctx := context.Background()
	name := "spillway-" + queue.NewIDs(nil).ID()
	client := e.client(nil)
	if _, err := client.CreateBucket(ctx, &s3.CreateBucketInput{Bucket: &name}); err != nil {
		t.Fatalf("create bucket: %v", err)
	}
	if e.ownServer {
		return name
	}
	t.Cleanup(func() {
		s := newStore(t, client, name, s3blob.Options{})
		for more := true; more; {
			page, err := s.List(ctx, "", "", queue.MaxPageSize)
			if err != nil {
				t.Errorf("clean up: %v", err)
				return
			}
			keys := make([]string, len(page.Objects))
			for i := range page.Objects {
				keys[i] = page.Objects[i].Key
			}
			if err = s.Delete(ctx, keys...); err != nil {
				t.Errorf("clean up: %v", err)
				return
			}
			more = page.More
		}
		if _, err := client.DeleteBucket(ctx, &s3.DeleteBucketInput{Bucket: &name}); err != nil {
			t.Errorf("clean up: %v", err)
		}
	})
	return name
}

func newStore(t testing.TB, client *s3.Client, bucket string, opts s3blob.Options) *s3blob.Store {
	t.Helper()
	s, err := s3blob.New(client, bucket, opts)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func conform(t *testing.T, e endpoint) {
	client := e.client(&http.Transport{MaxIdleConnsPerHost: 64})
	blobtest.Run(t, blobtest.Harness{
		New: func(t testing.TB) blob.Store {
			return newStore(t, client, newBucket(t, e), e.options())
		},
		HugeBytes: e.huge, SlowConflicts: e.slowConflicts, FewCreates: e.ownServer, IgnoresCRC: e.ignoresCRC,
	})
}

func TestConformance(t *testing.T) { conform(t, startFake(t)) }

// testServer runs the tests that every S3 implementation must pass. Those that call it need a server, and have a build tag.
func testServer(t *testing.T, e endpoint) {
	t.Run("probe", func(t *testing.T) { concurrentProbes(t, e) })
	t.Run("conformance", func(t *testing.T) { conform(t, e) })
	t.Run("multipart uploads", func(t *testing.T) { partsConform(t, e) })
	t.Run("presigned parts", func(t *testing.T) { presignedParts(t, e) })
	t.Run("corrupted uploads", func(t *testing.T) { corruptedUploads(t, e) })
	t.Run("types and encodings", func(t *testing.T) { typesAndEncodings(t, e) })
	t.Run("foreign checksums", func(t *testing.T) { foreignChecksums(t, e) })
	t.Run("presigned URLs", func(t *testing.T) { presigned(t, e) })
}

// TestPartsConform covers multipart uploads, which the suite's objects are too small for.
func TestPartsConform(t *testing.T) { partsConform(t, startFake(t)) }

func partsConform(t *testing.T, e endpoint) {
	ctx := context.Background()
	client := e.client(nil)
	bucket := newBucket(t, e)
	s := newStore(t, client, bucket, e.options())
	for _, size := range []int64{s3blob.MinPartBytes + 1, 2 * s3blob.MinPartBytes, 2*s3blob.MinPartBytes + 7} {
		key := fmt.Sprintf("segments/%d", size)
		data := randomBytes(size)
		expected := blob.Expected{Size: size, CRC32C: blob.CRC32C(data), HasCRC32C: true}
		info, err := s.Put(ctx, key, bytes.NewReader(data), expected)
		if err != nil || info.Size != size || info.CRC32C != expected.CRC32C || info.Modified.IsZero() {
			t.Fatalf("put %d: %+v, %v", size, info, err)
		}
		if e.compositeOnly && !e.fallback {
			info.CRC32C, info.UnknownCRC32C = 0, true
		}
		if head, err := s.Head(ctx, key); err != nil || head != info {
			t.Fatalf("head %+v, %v; want %+v", head, err, info)
		}
		got, err := s.Get(ctx, key, blob.Span{}, nil)
		if err != nil || blob.CRC32C(got) != expected.CRC32C {
			t.Fatalf("get: %d bytes, %v", len(got), err)
		}
		got, err = s.Get(ctx, key, blob.Span{Pos: s3blob.MinPartBytes - 5, Len: 6}, nil)
		if err != nil || !bytes.Equal(got, data[s3blob.MinPartBytes-5:s3blob.MinPartBytes+1]) {
			t.Fatalf("Get across a part boundary: %q, %v", got, err)
		}
		if _, err = s.Put(ctx, key, bytes.NewReader(data), expected); !queue.Is(err, queue.KindExists) {
			t.Fatalf("put again: %v", err)
		}
		for name, bad := range map[string]blob.Expected{
			"checksum": {Size: size, HasCRC32C: true}, "short": {Size: size + 1}, "long": {Size: size - 1},
		} {
			if _, err = s.Put(ctx, key+name, bytes.NewReader(data), bad); queue.CodeOf(err) != queue.CodeObjectInvalid {
				t.Fatalf("%s: %v", name, err)
			}
			if _, err = s.Head(ctx, key+name); !queue.Is(err, queue.KindNotFound) {
				t.Fatalf("%s: head %v", name, err)
			}
		}
	}
	wantNoUploads(t, client, bucket)
}

// wantNoUploads checks that no parts are left behind.
func wantNoUploads(t testing.TB, client *s3.Client, bucket string) {
	t.Helper()
	out, err := client.ListMultipartUploads(context.Background(), &s3.ListMultipartUploadsInput{Bucket: &bucket})
	known, ok := errors.AsType[smithy.APIError](err)
	if ok && known.ErrorCode() == "NoSuchUpload" {
		return // gofakes3 returns this for a bucket that never had an upload
	}
	if err != nil {
		t.Fatal(err)
	}
	if len(out.Uploads) > 0 {
		t.Fatalf("%d uploads are left", len(out.Uploads))
	}
}

// TestForeignChecksums reads objects for which S3 has no CRC32C, such as those uploaded with a URL that was signed
// without one.
func TestForeignChecksums(t *testing.T) { foreignChecksums(t, startFake(t)) }

func foreignChecksums(t *testing.T, e endpoint) {
	ctx := context.Background()
	client := e.client(nil)
	bucket := newBucket(t, e)
	s := newStore(t, client, bucket, s3blob.Options{})
	const text = "123456789"
	if _, err := client.PutObject(ctx, &s3.PutObjectInput{
		Bucket: &bucket, Key: aws.String("uploads/foreign"), Body: strings.NewReader(text), ContentLength: aws.Int64(9),
		ContentMD5: aws.String("JfnnlDI7RTiF9RgfG2JNCw=="),
	}, withoutChecksum); err != nil {
		t.Fatal(err)
	}
	// Some stores compute a CRC32C by themselves.
	rightOrUnknown := func(info blob.Info) bool { return info.UnknownCRC32C || info.CRC32C == 0xe3069283 }
	info, err := s.Head(ctx, "uploads/foreign")
	if err != nil || !rightOrUnknown(info) {
		t.Fatalf("head %+v, %v", info, err)
	}
	r, info, err := s.Open(ctx, "uploads/foreign", blob.Span{})
	if err != nil || !rightOrUnknown(info) {
		t.Fatalf("open %+v, %v", info, err)
	}
	if err = r.Close(); err != nil {
		t.Fatal(err)
	}
	// A multipart upload by another program, with a composite checksum.
	up, err := client.CreateMultipartUpload(ctx, &s3.CreateMultipartUploadInput{
		Bucket: &bucket, Key: aws.String("uploads/composite"), ChecksumAlgorithm: types.ChecksumAlgorithmCrc32c,
	})
	if err != nil {
		t.Fatal(err)
	}
	part, err := client.UploadPart(ctx, &s3.UploadPartInput{
		Bucket: &bucket, Key: aws.String("uploads/composite"), UploadId: up.UploadId, PartNumber: aws.Int32(1), Body: strings.NewReader(text),
		ContentLength: aws.Int64(9), ChecksumCRC32C: aws.String("4waSgw=="),
	})
	if err != nil {
		t.Fatal(err)
	}
	_, err = client.CompleteMultipartUpload(ctx, &s3.CompleteMultipartUploadInput{
		Bucket: &bucket, Key: aws.String("uploads/composite"), UploadId: up.UploadId,
		MultipartUpload: &types.CompletedMultipartUpload{Parts: []types.CompletedPart{
			{PartNumber: aws.Int32(1), ETag: part.ETag, ChecksumCRC32C: aws.String("4waSgw==")},
		}},
	})
	if err != nil {
		t.Fatal(err)
	}
	if info, err = s.Head(ctx, "uploads/composite"); err != nil || !rightOrUnknown(info) {
		t.Fatalf("head of a composite %+v, %v", info, err)
	}
	if got, err := s.Get(ctx, "uploads/composite", blob.Span{}, nil); err != nil || string(got) != text {
		t.Fatalf("get of a composite %q, %v", got, err)
	}
}

// withoutChecksum keeps the SDK from adding a checksum to a request.
func withoutChecksum(o *s3.Options) {
	o.RequestChecksumCalculation = aws.RequestChecksumCalculationWhenRequired
}

func TestNewRejectsBadOptions(t *testing.T) {
	client := endpoint{url: "http://127.0.0.1:1"}.client(nil)
	for _, bad := range []s3blob.Options{{PartBytes: s3blob.MinPartBytes - 1}, {PartBytes: s3blob.MaxPartBytes + 1}, {PartBytes: -1}} {
		if _, err := s3blob.New(client, "b", bad); !queue.Is(err, queue.KindInvalid) {
			t.Errorf("%+v: %v", bad, err)
		}
	}
	for _, bucket := range []string{"", "orders--use1-az4--x-s3"} { // the second is an S3 Express One Zone bucket
		if _, err := s3blob.New(client, bucket, s3blob.Options{}); !queue.Is(err, queue.KindInvalid) {
			t.Errorf("%q: %v", bucket, err)
		}
	}
}
