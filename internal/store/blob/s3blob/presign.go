package s3blob

import (
	"cmp"
	"context"
	"net/http"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxPresign is the longest lifetime that S3 allows for a presigned URL.
const maxPresign = 7 * 24 * time.Hour

// emptyMD5 is the Content-MD5 of an empty body.
const emptyMD5 = "1B2M2Y8AsgTpgAmY7PhCfg=="

// PresignPut implements blob.Presigner. The length, If-None-Match, the checksums and the KMS key are in the
// request's headers, and signed. Content-Type is not signed, so the client may send any, and S3 keeps it.
func (s *Store) PresignPut(ctx context.Context, key string, want blob.Expected, expires time.Time) (blob.Request, error) {
	const op = "presign put"
	if err := want.Validate(); err != nil {
		return blob.Request{}, err
	}
	life, credsExpire, err := s.lifetime(ctx, op, key, expires)
	if err != nil {
		return blob.Request{}, err
	}
	in := &s3.PutObjectInput{
		Bucket: s.bucket, Key: &key, ContentLength: &want.Size, IfNoneMatch: aws.String(noneMatch), ContentMD5: s.announcedMD5(want),
	}
	in.ServerSideEncryption, in.SSEKMSKeyId = Encryption(s.kmsKey)
	if want.HasCRC32C {
		in.ChecksumCRC32C = formatSum(want.CRC32C)
	}
	if want.Size == 0 {
		// Signature Version 4 does not sign a length of 0, which would allow any length. Signing the MD5 of the empty
		// body closes that gap. A CRC alone would not, because a body of any length can be given that CRC.
		in.ChecksumCRC32C, in.ContentMD5 = cmp.Or(in.ChecksumCRC32C, formatSum(0)), aws.String(emptyMD5)
	}
	out, err := s.presigner.PresignPutObject(ctx, in, s3.WithPresignExpires(life))
	if err != nil {
		return blob.Request{}, call{ctx, op, key, reading}.fail(&attemptTracker{}, err)
	}
	return toRequest(out, credsExpire), nil
}

// PresignPart implements blob.Presigner. S3 has no condition for a part, so a repeated request replaces it.
func (s *Store) PresignPart(ctx context.Context, up blob.Multipart, number int, want blob.Expected, expires time.Time) (blob.Request, error) {
	const op = "presign part"
	if _, err := up.ValidatePart(number, want); err != nil {
		return blob.Request{}, err
	}
	if err := validateUpload(ctx, op, up); err != nil {
		return blob.Request{}, err
	}
	life, credsExpire, err := s.lifetime(ctx, op, up.Key, expires)
	if err != nil {
		return blob.Request{}, err
	}
	in := &s3.UploadPartInput{
		Bucket: s.bucket, Key: &up.Key, UploadId: &up.ID, PartNumber: aws.Int32(int32(number)), ContentLength: &want.Size,
		ContentMD5: s.announcedMD5(want),
	}
	if want.HasCRC32C {
		in.ChecksumCRC32C = formatSum(want.CRC32C)
	}
	out, err := s.presigner.PresignUploadPart(ctx, in, s3.WithPresignExpires(life))
	if err != nil {
		return blob.Request{}, call{ctx, op, up.Key, reading}.fail(&attemptTracker{}, err)
	}
	return toRequest(out, credsExpire), nil
}

// RequiresMD5 implements blob.Presigner.
func (s *Store) RequiresMD5() bool { return s.fallbackChecksums }

// announcedMD5 returns the Content-MD5 header of a presigned upload, or nil if it has none.
func (s *Store) announcedMD5(want blob.Expected) *string {
	if !s.RequiresMD5() || want.MD5 == "" {
		return nil
	}
	return &want.MD5
}

// PresignGet implements blob.Presigner. The response is served as an attachment, so a browser never renders it,
// whatever Content-Type the object was uploaded with.
func (s *Store) PresignGet(ctx context.Context, key, contentType string, expires time.Time) (blob.Request, error) {
	const op = "presign get"
	life, credsExpire, err := s.lifetime(ctx, op, key, expires)
	if err != nil {
		return blob.Request{}, err
	}
	out, err := s.presigner.PresignGetObject(ctx, &s3.GetObjectInput{
		Bucket: s.bucket, Key: &key,
		ResponseContentType:        aws.String(blob.ServedType(contentType)),
		ResponseContentDisposition: aws.String("attachment"),
		// An uploader can store any Content-Encoding, and HTTP clients would then decompress the body.
		ResponseContentEncoding: aws.String("identity"),
	}, s3.WithPresignExpires(life))
	if err != nil {
		return blob.Request{}, call{ctx, op, key, reading}.fail(&attemptTracker{}, err)
	}
	return toRequest(out, credsExpire), nil
}

// lifetime returns how long a URL signed now is valid, in whole seconds as S3 requires. If the credentials expire
// before expires, the URL expires with them, and credsExpire is set to that time.
func (s *Store) lifetime(ctx context.Context, op, key string, expires time.Time) (life time.Duration, credsExpire time.Time, err error) {
	if err := validateCall(ctx, op, key); err != nil {
		return 0, credsExpire, err
	}
	now := s.clock()
	left := func(until time.Time) time.Duration { return time.Duration(until.Unix()-now.Unix()) * time.Second }
	life = left(expires)
	if life <= 0 {
		return 0, credsExpire, queue.Invalid("expires", nil, "must be at least a second ahead")
	}
	if life > maxPresign {
		return 0, credsExpire, queue.Invalid("expires", maxPresign.Seconds(), "must be at most 7 days ahead")
	}
	creds, err := s.credentials.Retrieve(ctx)
	if err != nil {
		return 0, credsExpire, call{ctx, op, key, reading}.fail(&attemptTracker{}, err)
	}
	if creds.CanExpire && creds.Expires.Before(expires) {
		life, credsExpire = max(left(creds.Expires), time.Second), creds.Expires
	}
	return life, credsExpire, nil
}

// toRequest converts the SDK's result to the request that a client must send. It omits Host, which the URL implies.
func toRequest(out *v4.PresignedHTTPRequest, credsExpire time.Time) blob.Request {
	req := blob.Request{Method: out.Method, URL: out.URL, CredentialsExpire: credsExpire}
	for name, values := range out.SignedHeader {
		name = http.CanonicalHeaderKey(name)
		if name == "Host" {
			continue
		}
		if req.Headers == nil {
			req.Headers = map[string]string{}
		}
		req.Headers[name] = strings.Join(values, ",")
	}
	return req
}

func newPresignClient(client *s3.Client, clock queue.Clock) *s3.PresignClient {
	return s3.NewPresignClient(client, func(o *s3.PresignOptions) {
		o.ClientOptions = append(o.ClientOptions, func(o *s3.Options) {
			// By default the SDK signs X-Amz-Checksum-Mode into a GET, which then fails without that header.
			o.ResponseChecksumValidation = aws.ResponseChecksumValidationWhenRequired
			o.RequestChecksumCalculation = aws.RequestChecksumCalculationWhenRequired
		})
		o.Presigner = &presigner{clock: clock, signer: v4.NewSigner(func(o *v4.SignerOptions) {
			// S3 signs the path as it is sent.
			o.DisableURIPathEscaping = true
			// Keep signed headers as headers that the client must send, instead of moving them to the query.
			o.DisableHeaderHoisting = true
		})}
	})
}

// presigner dates URLs by our clock instead of the SDK's.
type presigner struct {
	clock  queue.Clock
	signer *v4.Signer
}

// PresignHTTP implements s3.HTTPPresignerV4.
//
//revive:disable-next-line:argument-limit the SDK sets the signature
func (p *presigner) PresignHTTP(
	ctx context.Context, creds aws.Credentials, r *http.Request, payloadHash, service, region string,
	_ time.Time, opts ...func(*v4.SignerOptions),
) (string, http.Header, error) {
	return p.signer.PresignHTTP(ctx, creds, r, payloadHash, service, region, p.clock().UTC(), opts...)
}
