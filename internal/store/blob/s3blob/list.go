package s3blob

import (
	"context"
	"errors"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go"

	"github.com/spillway-mq/spillway/internal/store/blob"
)

// tokenSeparator separates the last key from S3's continuation token in Page.Resume. Other programs may put keys with spaces
// into the bucket, but a listing cannot have this character.
const tokenSeparator = "\x00"

// List implements blob.Store, except that checksums are 0 because S3 does not list them. It returns an empty page
// instead of fetching the next one, because a versioned bucket can have more consecutive delete markers than can be
// skipped within any timeout.
func (s *Store) List(ctx context.Context, prefix, after string, limit int) (_ blob.Page, err error) {
	const op = "list objects"
	ctx, end := s.withTimeout(ctx, 0)
	defer end(&err)
	if err := blob.ValidateLimit(limit); err != nil {
		return blob.Page{}, err
	}
	if err := blob.Canceled(ctx, op, prefix); err != nil {
		return blob.Page{}, err
	}
	lastKey, token, _ := strings.Cut(after, tokenSeparator)
	in := &s3.ListObjectsV2Input{Bucket: s.bucket, Prefix: &prefix, MaxKeys: aws.Int32(int32(limit))}
	if token != "" {
		in.ContinuationToken = &token
	} else if lastKey != "" {
		in.StartAfter = &lastKey
	}
	w := &attemptTracker{}
	out, err := s.client.ListObjectsV2(ctx, in, callOptions(w))
	if api, ok := errors.AsType[smithy.APIError](err); ok && token != "" && api.ErrorCode() == "InvalidArgument" {
		// A stored token may have expired, or may belong to the bucket that this one was copied from.
		return s.List(ctx, prefix, lastKey, limit)
	}
	if err != nil {
		return blob.Page{}, call{ctx, op, prefix, reading}.fail(w, err)
	}
	page := blob.Page{More: aws.ToBool(out.IsTruncated)}
	for i := range out.Contents {
		o := &out.Contents[i]
		page.Objects = append(page.Objects, blob.Info{
			Key: aws.ToString(o.Key), Size: aws.ToInt64(o.Size), Modified: aws.ToTime(o.LastModified).UTC(),
		})
	}
	if page.More && len(page.Objects) == 0 {
		page.Resume = lastKey + tokenSeparator + aws.ToString(out.NextContinuationToken)
	}
	return page, nil
}
