package blob

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash"
	"io"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file holds what the drivers share: input validation, errors, and the reader that verifies an upload.

// MaxKeySuffixBytes bounds the part of a key that Create chooses, after the prefix.
const MaxKeySuffixBytes = 64

// ValidatePrefix checks the prefix of a Create. It must be a valid key followed by "/", and short enough for a suffix
// of MaxKeySuffixBytes.
func ValidatePrefix(field, prefix string) error {
	if prefix == "" || prefix[len(prefix)-1] != '/' {
		return queue.Invalid(field, nil, "must end in /")
	}
	if len(prefix) > MaxKeyBytes-MaxKeySuffixBytes {
		return queue.Invalid(field, MaxKeyBytes-MaxKeySuffixBytes, "is longer than %d bytes", MaxKeyBytes-MaxKeySuffixBytes)
	}
	return ValidateKey(field, prefix[:len(prefix)-1])
}

// ValidateCreate checks the arguments of a Create.
func ValidateCreate(prefix string, data []byte) error {
	return cmp.Or(ValidatePrefix("prefix", prefix), Expected{Size: int64(len(data))}.Validate())
}

// ValidatePut checks the arguments of a Put.
func ValidatePut(key string, want Expected) error {
	return cmp.Or(ValidateKey("key", key), want.Validate())
}

// ValidateLimit checks the limit of a List: 1 to queue.MaxPageSize.
func ValidateLimit(limit int) error {
	if limit < 1 || limit > queue.MaxPageSize {
		return queue.Invalid("limit", queue.MaxPageSize, "must be 1 to %d", queue.MaxPageSize)
	}
	return nil
}

// Validate checks the size of t: 0 to queue.MaxUploadBytes.
func (t Expected) Validate() error {
	if t.Size < 0 {
		return queue.Invalid("size", nil, "must not be negative")
	}
	if t.Size > queue.MaxUploadBytes {
		return queue.TooLarge("size", queue.MaxUploadBytes, t.Size)
	}
	return nil
}

// Resolve returns the byte range that s selects in an object of size bytes. The zero Span selects the whole object. A
// span that is out of bounds is a KindInvalid error.
func (s Span) Resolve(size int64) (Span, error) {
	if s.Whole() {
		return Span{0, size}, nil
	}
	// Written so that no sum can overflow.
	if s.Pos < 0 || s.Len < 0 || s.Pos > size || s.Len > size-s.Pos {
		return Span{}, queue.Invalid("span", size, "bytes %d+%d are outside an object of %d", s.Pos, s.Len, size)
	}
	return s, nil
}

// NotFound returns the error for a key that has no object.
func NotFound(op, key string) *queue.Error {
	return &queue.Error{Op: op, Subject: key, Kind: queue.KindNotFound, Code: queue.CodeObjectNotFound}
}

// Exists returns the error for a Put to a key that is taken.
func Exists(key string) *queue.Error {
	return &queue.Error{
		Op: "put object", Subject: key, Kind: queue.KindExists,
		Message: "the key holds an object, and objects are never replaced",
	}
}

// Canceled returns a KindCanceled error if ctx is done, and nil otherwise.
func Canceled(ctx context.Context, op, key string) error {
	if err := ctx.Err(); err != nil {
		return &queue.Error{Op: op, Subject: key, Kind: queue.KindCanceled, Err: err}
	}
	return nil
}

// VerifyingReader reads the content of one Put and verifies its size and checksum. It returns io.EOF only if both
// match, and a driver must not make the object visible before then. It is not safe for concurrent use.
type VerifyingReader struct {
	ctx  context.Context
	key  string
	r    io.Reader
	want Expected
	read int64
	sum  hash.Hash32
	err  error
}

// NewVerifyingReader wraps the reader of a Put.
func NewVerifyingReader(ctx context.Context, key string, r io.Reader, want Expected) *VerifyingReader {
	return &VerifyingReader{ctx: ctx, key: key, r: r, want: want, sum: NewCRC32C()}
}

// Sum returns the checksum of the bytes read so far.
func (in *VerifyingReader) Sum() uint32 { return in.sum.Sum32() }

// Err returns the read error other than io.EOF, if any. After io.Copy, it distinguishes a failure of the source from a
// failure of the destination.
func (in *VerifyingReader) Err() error {
	if errors.Is(in.err, io.EOF) {
		return nil
	}
	return in.err
}

// Read implements io.Reader. Errors other than io.EOF are *queue.Error: Corrupt with
// CodeObjectInvalid (size or checksum), Canceled, or Unavailable (the source failed).
func (in *VerifyingReader) Read(p []byte) (int, error) {
	if in.err != nil {
		return 0, in.err
	}
	in.err = Canceled(in.ctx, "put object", in.key)
	if in.err != nil {
		return 0, in.err
	}
	if len(p) == 0 {
		return 0, nil
	}
	left := in.want.Size - in.read
	// Read one byte past the expected size to detect excess data. That byte is never returned.
	p = p[:min(int64(len(p)), left+1)]
	n, err := in.r.Read(p)
	if int64(n) > left {
		in.err = in.mismatch("has more than the %d bytes announced", in.want.Size)
		return 0, in.err
	}
	in.read += int64(n)
	_, _ = in.sum.Write(p[:n]) // a hash never fails
	switch {
	case errors.Is(err, io.EOF):
		in.err = in.finish()
	case err != nil:
		in.err = in.sourceError(err)
	}
	return n, in.err
}

// ReadPart fills part, which must not extend beyond the expected size. After the last part it reads on to the end, where
// the size and the checksum are verified.
func (in *VerifyingReader) ReadPart(part []byte, last bool) error {
	_, err := io.ReadFull(in, part)
	for last && err == nil {
		_, err = in.Read(make([]byte, 1))
	}
	return in.Err()
}

func (in *VerifyingReader) finish() error {
	switch {
	case in.read != in.want.Size:
		return in.mismatch("has %d bytes, not the %d announced", in.read, in.want.Size)
	case in.want.HasCRC32C && in.Sum() != in.want.CRC32C:
		return in.mismatch("has checksum %s, not the announced %s",
			FormatChecksum(in.Sum()), FormatChecksum(in.want.CRC32C))
	}
	return io.EOF
}

func (in *VerifyingReader) mismatch(format string, args ...any) error {
	return &queue.Error{
		Op: "put object", Subject: in.key, Kind: queue.KindCorrupt, Code: queue.CodeObjectInvalid,
		Message: "the object " + fmt.Sprintf(format, args...),
	}
}

func (in *VerifyingReader) sourceError(err error) error {
	// A client disconnect breaks the body and also cancels the context, often slightly later. Prefer the cancellation
	// error if it is already known.
	if canceled := Canceled(in.ctx, "put object", in.key); canceled != nil {
		return canceled
	}
	if _, known := errors.AsType[*queue.Error](err); known {
		return err
	}
	kind := queue.KindUnavailable
	if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		kind = queue.KindCanceled
	}
	return &queue.Error{Op: "put object", Subject: in.key, Kind: kind, Message: "reading the bytes to store", Err: err}
}
