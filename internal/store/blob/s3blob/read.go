package s3blob

import (
	"context"
	"errors"
	"fmt"
	"hash"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxReadAttempts bounds the attempts of a Get whose response body is cut short. The SDK retries only failures that
// occur before the body.
const maxReadAttempts = 3

// Get implements blob.Store.
func (s *Store) Get(ctx context.Context, key string, span blob.Span, dst []byte) (_ []byte, err error) {
	const op = "get object"
	if err := validateCall(ctx, op, key); err != nil {
		return dst, err
	}
	if _, err := span.Resolve(math.MaxInt64); err != nil {
		return dst, err
	}
	size := span.Len
	if span.Whole() {
		size = queue.MaxClaimBytes // not known yet
	}
	ctx, end := s.withTimeout(ctx, size)
	defer end(&err)
	if !span.Whole() && span.Len == 0 {
		// HTTP cannot express an empty range.
		h, err := s.head(ctx, op, key)
		if err == nil {
			_, err = span.Resolve(h.info.Size)
		}
		return dst, err
	}
	for attempt := 1; ; attempt++ {
		out, bodyFailed, err := s.getOnce(ctx, op, key, span, dst)
		if err == nil {
			return out, nil
		}
		if !bodyFailed || attempt == maxReadAttempts || !queue.Is(err, queue.KindUnavailable) {
			return dst, err
		}
	}
}

// getOnce makes one request. broken reports whether the error occurred while reading the body.
func (s *Store) getOnce(ctx context.Context, op, key string, span blob.Span, dst []byte) (out []byte, bodyFailed bool, err error) {
	body, err := s.fetch(ctx, op, key, span)
	if err != nil {
		return dst, false, err
	}
	defer body.Close() //nolint:errcheck // only read
	pos := len(dst)
	out = slices.Grow(dst, int(body.want))
	out = out[:pos+int(body.want)]
	if _, err = io.ReadFull(body, out[pos:]); err != nil {
		return dst, true, body.readError(err)
	}
	// Read to EOF, where the checksum is verified.
	if _, err = body.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		return dst, true, body.readError(err)
	}
	return out, false, nil
}

// Open implements blob.Store.
func (s *Store) Open(ctx context.Context, key string, span blob.Span) (io.ReadCloser, blob.Info, error) {
	const op = "open object"
	if err := validateCall(ctx, op, key); err != nil {
		return nil, blob.Info{}, err
	}
	if span.Whole() {
		body, err := s.fetch(ctx, op, key, span)
		if err != nil {
			return nil, blob.Info{}, err
		}
		return body, body.info, nil
	}
	// A ranged response does not include the object's checksum.
	info, err := s.Head(ctx, key)
	if err != nil {
		return nil, blob.Info{}, err
	}
	if span, err = span.Resolve(info.Size); err != nil {
		return nil, blob.Info{}, err
	}
	if span.Len == 0 {
		return io.NopCloser(strings.NewReader("")), info, nil
	}
	body, err := s.fetch(ctx, op, key, span)
	if err != nil {
		return nil, blob.Info{}, err
	}
	return body, info, nil
}

// stream is a response body. It verifies the length and, for a whole object, the checksum. It is not safe for
// concurrent use.
type stream struct {
	call
	body io.ReadCloser
	// want is the length of the body, and got is the number of bytes read so far.
	want, got int64
	sum       hash.Hash32
	// info describes the object. Its checksum is valid if hasSum is set.
	info   blob.Info
	hasSum bool
	err    error
}

// fetch starts reading span, which must be the whole object or a non-empty range. It returns KindInvalid if the span is
// out of bounds.
func (s *Store) fetch(ctx context.Context, op, key string, span blob.Span) (*stream, error) {
	in := &s3.GetObjectInput{Bucket: s.bucket, Key: &key, VersionId: s.version}
	if span.Whole() {
		in.ChecksumMode = types.ChecksumModeEnabled
	} else {
		in.Range = aws.String("bytes=" + rangeOf(span))
	}
	w := &attemptTracker{}
	c := call{ctx, op, key, reading}
	out, err := s.client.GetObject(ctx, in, callOptions(w))
	if err != nil {
		return nil, c.fail(w, err)
	}
	b := &stream{call: c, body: out.Body, want: aws.ToInt64(out.ContentLength), sum: blob.NewCRC32C()}
	b.info = blob.Info{Key: key, Size: b.want, Modified: aws.ToTime(out.LastModified).UTC(), ContentType: storedType(out.ContentType)}
	if span.Whole() {
		b.info.CRC32C, b.hasSum = storedSum(key, out.ChecksumCRC32C, out.Metadata)
		b.info.UnknownCRC32C = !b.hasSum
		return b, nil
	}
	if err = b.validateRange(span, aws.ToString(out.ContentRange)); err != nil {
		_ = out.Body.Close()
		return nil, err
	}
	return b, nil
}

// rangeOf formats span as an HTTP range, whose end is inclusive.
func rangeOf(span blob.Span) string {
	return strconv.FormatInt(span.Pos, 10) + "-" + strconv.FormatInt(span.Pos+span.Len-1, 10)
}

// validateRange checks the response to a ranged request. If the range extends past the end of the object, S3 sends the
// available bytes and the object's size.
func (b *stream) validateRange(span blob.Span, contentRange string) error {
	got, total, found := strings.Cut(contentRange, "/")
	size, err := strconv.ParseInt(total, 10, 64)
	if found && err == nil {
		if _, err = span.Resolve(size); err != nil {
			return err
		}
	}
	if !found || err != nil || b.want != span.Len || got != "bytes "+rangeOf(span) {
		return &queue.Error{
			Op: b.op, Subject: b.key, Kind: queue.KindUnavailable,
			Message: fmt.Sprintf("asked for bytes %d+%d, the store returned range %q of %d bytes", span.Pos, span.Len, contentRange, b.want),
		}
	}
	return nil
}

// Read implements io.Reader. Errors other than io.EOF are *queue.Error: Unavailable (truncated body), Corrupt (checksum
// mismatch) or Canceled.
func (b *stream) Read(p []byte) (int, error) {
	if b.err != nil {
		return 0, b.err
	}
	n, err := b.body.Read(p)
	b.got += int64(n)
	_, _ = b.sum.Write(p[:n]) // a hash never fails
	switch {
	case err == nil:
		return n, nil
	// Check this before examining err, because the SDK also verifies the checksum and has its own error type for it.
	case b.hasSum && b.got == b.want && b.sum.Sum32() != b.info.CRC32C:
		b.err = &queue.Error{
			Op: b.op, Subject: b.key, Kind: queue.KindCorrupt,
			Message: "the bytes read have checksum " + blob.FormatChecksum(b.sum.Sum32()) +
				", the object has " + blob.FormatChecksum(b.info.CRC32C),
		}
	case errors.Is(err, io.EOF) && b.got == b.want:
		b.err = io.EOF
	default:
		b.err = b.truncatedError(err)
	}
	return n, b.err
}

// Close implements io.Closer.
func (b *stream) Close() error {
	if b.err == nil {
		b.err = &queue.Error{Op: b.op, Subject: b.key, Kind: queue.KindInternal, Message: "read after close"}
	}
	return b.body.Close()
}

// truncatedError returns the error for a body that ended early.
func (b *stream) truncatedError(cause error) error {
	if err := blob.Canceled(b.ctx, b.op, b.key); err != nil {
		return err
	}
	return &queue.Error{
		Op: b.op, Subject: b.key, Kind: queue.KindUnavailable,
		Message: fmt.Sprintf("the response was truncated after %d of %d bytes", b.got, b.want), Err: cause,
	}
}

// readError returns an error from Read unchanged, and treats any other error as a truncated body.
func (b *stream) readError(err error) error {
	if _, known := errors.AsType[*queue.Error](err); known {
		return err
	}
	return b.truncatedError(err)
}
