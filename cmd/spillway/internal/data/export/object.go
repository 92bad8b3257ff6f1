package export

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/aws/smithy-go"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// S3 allows 10,000 parts per object. Parts start at objectPart bytes and grow every partsOfSize parts, so that an
	// object can reach 1.7 TB.
	objectPart  = 16 << 20
	partsOfSize = 500
	maxParts    = 10_000
)

// Object is an output or input in S3. An unfinished output is a multipart upload, and its state is a separate object
// next to it.
type Object struct {
	S3          *s3.Client
	Bucket, Key string
	// Overwrite allows replacing an existing object.
	Overwrite bool
}

// ParseURL parses s3://BUCKET/KEY.
func ParseURL(url string) (o Object, err error) {
	var found bool
	o.Bucket, o.Key, found = strings.Cut(strings.TrimPrefix(url, "s3://"), "/")
	if !found || o.Bucket == "" || o.Key == "" || strings.HasSuffix(o.Key, "/") {
		return o, fmt.Errorf("%s: is not s3://BUCKET/KEY", url)
	}
	return o, nil
}

func (o *Object) String() string { return "s3://" + o.Bucket + "/" + o.Key }

// objectTag identifies an uploaded part.
type objectTag struct {
	Tag string `json:"tag"`
	Sum uint32 `json:"sum"`
}

func (o *Object) partBytes(parts int) int { return objectPart * (1 + parts/partsOfSize) }

func (o *Object) stateKey() *string { return aws.String(o.Key + stateSuffix) }

func (o *Object) load(ctx context.Context) (*state, error) {
	s, err := o.loadState(ctx)
	if err != nil {
		return nil, err
	}
	existing, err := o.S3.HeadObject(ctx, &s3.HeadObjectInput{Bucket: &o.Bucket, Key: &o.Key})
	switch exit.StatusOf(err) {
	case 0:
		if !o.Overwrite && (s == nil || !s.Complete || aws.ToInt64(existing.ContentLength) != s.Size) {
			return nil, exists(o.String())
		}
	case http.StatusNotFound, http.StatusForbidden: // S3 returns 403 for a missing object if listing is not allowed
	default:
		return nil, o.wrapError("check whether the output exists", err)
	}
	return s, nil
}

func (o *Object) loadState(ctx context.Context) (*state, error) {
	out, err := o.S3.GetObject(ctx, &s3.GetObjectInput{Bucket: &o.Bucket, Key: o.stateKey()})
	switch exit.StatusOf(err) {
	case 0:
	case http.StatusForbidden:
		return nil, nil //nolint:nilnil // begin reports the missing permission
	case http.StatusNotFound:
		if codeOf(err) != "NoSuchBucket" {
			return nil, nil //nolint:nilnil // no saved state
		}
		fallthrough
	default:
		return nil, o.wrapError("open the bucket", err)
	}
	defer func() { _ = out.Body.Close() }()
	text, err := io.ReadAll(out.Body)
	if err != nil {
		return nil, &queue.Error{Op: "read " + *o.stateKey(), Kind: queue.KindUnavailable, Err: err}
	}
	return parseState(o.String()+stateSuffix, text)
}

// begin makes each kind of request that the export needs, so that a missing permission fails before hours of work.
func (o *Object) begin(ctx context.Context, s *state) error {
	if err := o.remove(ctx); err != nil {
		return err
	}
	out, err := o.S3.CreateMultipartUpload(ctx, &s3.CreateMultipartUploadInput{
		Bucket: &o.Bucket, Key: &o.Key, ChecksumAlgorithm: types.ChecksumAlgorithmCrc32c, ChecksumType: types.ChecksumTypeFullObject,
	})
	if err != nil {
		return o.wrapError("begin the output", err)
	}
	s.Upload = aws.ToString(out.UploadId)
	if err := o.save(ctx, s); err != nil {
		return err
	}
	if _, err = o.S3.HeadObject(ctx, &s3.HeadObjectInput{Bucket: &o.Bucket, Key: o.stateKey()}); err != nil {
		return o.wrapError("read what the export has written", err)
	}
	return nil
}

func (o *Object) save(ctx context.Context, s *state) error {
	text, err := json.Marshal(s)
	if err != nil {
		return err
	}
	if _, err = o.S3.PutObject(ctx, &s3.PutObjectInput{Bucket: &o.Bucket, Key: o.stateKey(), Body: bytes.NewReader(text)}); err != nil {
		return o.wrapError("save the export state", err)
	}
	return nil
}

func (o *Object) remove(ctx context.Context) error {
	if _, err := o.S3.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: &o.Bucket, Key: o.stateKey()}); err != nil {
		return o.wrapError("remove the export state", err)
	}
	return nil
}

func (o *Object) add(ctx context.Context, data []byte, s *state) error {
	if len(s.Tags) == s.Parts { // there is no new part, or an earlier attempt uploaded it
		return o.save(ctx, s)
	}
	if s.Parts > maxParts {
		return fmt.Errorf("%s would be longer than S3 allows: export it in ranges, with --from and --to", o)
	}
	sum := crc32.Checksum(data, crc32.MakeTable(crc32.Castagnoli))
	out, err := o.S3.UploadPart(ctx, &s3.UploadPartInput{
		Bucket: &o.Bucket, Key: &o.Key, UploadId: &s.Upload, PartNumber: aws.Int32(int32(s.Parts)), Body: bytes.NewReader(data),
		ContentLength: aws.Int64(int64(len(data))), ChecksumAlgorithm: types.ChecksumAlgorithmCrc32c, ChecksumCRC32C: sumText(sum),
	})
	if err != nil {
		return o.wrapError("write a part", err)
	}
	s.Tags = append(slices.Clone(s.Tags), objectTag{aws.ToString(out.ETag), sum})
	return o.save(ctx, s)
}

func sumText(sum uint32) *string {
	return aws.String(base64.StdEncoding.EncodeToString(binary.BigEndian.AppendUint32(nil, sum)))
}

func (o *Object) finish(ctx context.Context, s *state) error {
	var ifNoneMatch *string
	if !o.Overwrite {
		ifNoneMatch = aws.String("*")
	}
	if s.Size == 0 { // a multipart upload needs at least one byte
		_, err := o.S3.PutObject(ctx, &s3.PutObjectInput{Bucket: &o.Bucket, Key: &o.Key, IfNoneMatch: ifNoneMatch})
		if err != nil && (exit.StatusOf(err) != http.StatusPreconditionFailed || !o.succeeded(ctx, s)) {
			return o.wrapError("write the output", err)
		}
		return o.abort(ctx, s)
	}
	in := &s3.CompleteMultipartUploadInput{
		Bucket: &o.Bucket, Key: &o.Key, UploadId: &s.Upload, IfNoneMatch: ifNoneMatch, MultipartUpload: &types.CompletedMultipartUpload{},
	}
	for i, tag := range s.Tags {
		in.MultipartUpload.Parts = append(in.MultipartUpload.Parts, types.CompletedPart{
			PartNumber: aws.Int32(int32(i + 1)), ETag: &tag.Tag, ChecksumCRC32C: sumText(tag.Sum),
		})
	}
	if _, err := o.S3.CompleteMultipartUpload(ctx, in); err != nil && (codeOf(err) != "NoSuchUpload" || !o.succeeded(ctx, s)) {
		return o.wrapError("complete the output", err)
	}
	return o.remove(ctx)
}

// succeeded reports whether an earlier attempt, whose response was lost, created the output.
func (o *Object) succeeded(ctx context.Context, s *state) bool {
	existing, err := o.S3.HeadObject(ctx, &s3.HeadObjectInput{Bucket: &o.Bucket, Key: &o.Key})
	return err == nil && aws.ToInt64(existing.ContentLength) == s.Size
}

// Restart implements Target.
func (o *Object) Restart(ctx context.Context) error {
	s, err := o.loadState(ctx)
	if err != nil || s == nil {
		return err
	}
	return o.abort(ctx, s)
}

// abort aborts the upload and then removes the state.
func (o *Object) abort(ctx context.Context, s *state) error {
	_, err := o.S3.AbortMultipartUpload(ctx, &s3.AbortMultipartUploadInput{Bucket: &o.Bucket, Key: &o.Key, UploadId: &s.Upload})
	if err != nil && exit.StatusOf(err) != http.StatusNotFound {
		return o.wrapError("abort the unfinished upload", err)
	}
	return o.remove(ctx)
}

func codeOf(err error) string {
	if api, ok := errors.AsType[smithy.APIError](err); ok {
		return api.ErrorCode()
	}
	return ""
}

// wrapError converts an S3 error to a queue.Error whose message suggests a fix.
func (o *Object) wrapError(op string, err error) error {
	e := &queue.Error{Op: op, Subject: o.String(), Kind: queue.KindInternal, Err: err}
	code, status := codeOf(err), exit.StatusOf(err)
	if api, ok := errors.AsType[smithy.APIError](err); ok {
		e.Err = api // the SDK's wrappers add no information
	}
	switch {
	case code == "NoSuchBucket":
		e.Kind, e.Message = queue.KindNotFound, "there is no bucket of that name"
	case code == "NoSuchUpload":
		e.Message = "its uploaded parts were deleted, possibly by a lifecycle rule; --restart starts over"
	case code == "ConditionalRequestConflict":
		e.Kind, e.Message = queue.KindConflict, "another request changed the object meanwhile, so S3 needs a new upload; --restart starts over"
	case status == http.StatusNotFound:
		e.Kind, e.Message = queue.KindNotFound, "there is no such object"
	case status == http.StatusMovedPermanently, code == "AuthorizationHeaderMalformed", code == "IllegalLocationConstraintException":
		e.Kind, e.Message = queue.KindInvalid, "the bucket is in another region: set AWS_REGION"
	case status == http.StatusUnauthorized, status == http.StatusForbidden:
		e.Kind, e.Message = queue.KindDenied, "the credentials were rejected or lack a permission (s3:GetObject; to write, s3:PutObject and s3:DeleteObject, too)"
	case status == http.StatusPreconditionFailed:
		return exists(o.String())
	case status == -1 && strings.Contains(err.Error(), "get identity"):
		e.Kind, e.Message = queue.KindDenied, "no AWS credentials were found: set AWS_PROFILE, or run: aws configure"
	case status == -1:
		e.Kind, e.Message, e.Err = queue.KindUnavailable, "S3 cannot be reached", nil // the cause would be mistaken for a Spillway server error
		if cause := new(net.OpError); errors.As(err, &cause) {
			e.Message += ": " + cause.Error()
		}
	case status >= http.StatusInternalServerError, status == http.StatusTooManyRequests, code == "RequestTimeout":
		e.Kind, e.Message = queue.KindUnavailable, "S3 is busy"
	}
	return e
}
