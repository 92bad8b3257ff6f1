package s3blob

import (
	"context"

	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/spillway-mq/spillway/internal/store/blob"
)

// Overwrite stores data under key with one unconditional request, so it also works on stores that fail Probe. It is not part
// of blob.Store, whose objects never change: a caller must always write the same data under one key.
func (s *Store) Overwrite(ctx context.Context, key string, data []byte) (err error) {
	const op = "put object"
	if err := validateCall(ctx, op, key); err != nil {
		return err
	}
	ctx, end := s.withTimeout(ctx, int64(len(data)))
	defer end(&err)
	o := s.newObject(op, key)
	o.sum, o.sumKnown = blob.CRC32C(data), true
	in := s.overwriteInput(o, data)
	if s.fallbackChecksums {
		// Some stores reject x-amz-checksum headers, and a bucket with object lock requires a checksum. MD5 works for both.
		in.ChecksumCRC32C, in.ContentMD5 = nil, s.contentMD5(data)
	}
	w := &attemptTracker{}
	out, err := s.client.PutObject(ctx, in, callOptions(w), withUnsignedPayload)
	if err == nil {
		err = w.requireETag(out.ETag)
	}
	if err != nil {
		return call{ctx, op, key, writing}.fail(w, err)
	}
	return nil
}

// withUnsignedPayload omits the body's SHA-256, as the SDK does over TLS anyway. The signature still covers the body's checksums,
// and a second hash would slow a busy server.
var withUnsignedPayload = s3.WithAPIOptions(v4.SwapComputePayloadSHA256ForUnsignedPayloadMiddleware)
