package blob

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// PartBytes is the size of every part of a multipart upload but the last. It is above S3's minimum of 5 MiB, and
// gives the largest object 640 parts, which S3 lists in one page.
const PartBytes = 8 << 20

// MultipartIdleLimit is how long a multipart upload may go without a part. After that, a store other than a bucket frees
// it without an AbortMultipart, because the record that would lead to that call may have been lost.
const MultipartIdleLimit = 24 * time.Hour

// MultipartStore stores an object whose parts arrive in separate requests, in any order and through any process.
// Nothing of the object is visible before CompleteMultipart. No call but PutPart takes longer for a larger object.
type MultipartStore interface {
	// StartMultipart begins the upload of an object of 1 to queue.MaxUploadBytes bytes under key. A store that keeps
	// types gives the object contentType, which may be empty.
	StartMultipart(ctx context.Context, key string, size int64, contentType string) (Multipart, error)

	// PutPart stores a part durably. want.Size must be that of Multipart.Part, and r is verified as in Put. If the part
	// is stored already, PutPart returns Exists or replaces it. It returns NotFound if the upload is not in progress.
	PutPart(ctx context.Context, up Multipart, number int, r io.Reader, want Expected) error

	// CompleteMultipart makes the object visible, given the checksum of all of its bytes. If a part is missing or the
	// checksum differs, it returns Corrupt with CodeObjectInvalid, and the upload stays in progress. It succeeds again for
	// an upload that is complete, and returns NotFound for one that was aborted or lost, or that the store will never complete.
	CompleteMultipart(ctx context.Context, up Multipart, crc32c uint32) (Info, error)

	// AbortMultipart frees the parts of an upload. It does nothing to one that is complete, aborted or unknown.
	AbortMultipart(ctx context.Context, up Multipart) error
}

// Multipart identifies a multipart upload.
type Multipart struct {
	Key string
	// ID is chosen by the store. Those of the local stores have only lower-case letters and digits.
	ID string
	// Size is the size of the whole object.
	Size int64
}

// Parts returns the number of parts.
func (up Multipart) Parts() int { return int((up.Size + PartBytes - 1) / PartBytes) }

// Part returns the bytes of the object that a part holds. Parts are numbered from 1.
func (up Multipart) Part(number int) (Span, error) {
	if number < 1 || number > up.Parts() {
		return Span{}, queue.Invalid("number", up.Parts(), "must be 1 to %d", up.Parts())
	}
	pos := int64(number-1) * PartBytes
	return Span{Pos: pos, Len: min(PartBytes, up.Size-pos)}, nil
}

// Validate checks the key and the size.
func (up Multipart) Validate() error {
	if up.Size < 1 {
		return queue.Invalid("size", 1, "must be at least 1")
	}
	return cmp.Or(ValidateKey("key", up.Key), Expected{Size: up.Size}.Validate())
}

// ValidatePart checks the arguments of a PutPart, and returns the bytes that the part holds.
func (up Multipart) ValidatePart(number int, want Expected) (Span, error) {
	if err := up.Validate(); err != nil {
		return Span{}, err
	}
	span, err := up.Part(number)
	if err == nil && want.Size != span.Len {
		return Span{}, queue.Invalid("size", span.Len, "must be %d for part %d", span.Len, number)
	}
	return span, err
}

// NotInProgress returns the error for a multipart upload that does not exist any more.
func (up Multipart) NotInProgress(op string) *queue.Error {
	e := NotFound(op, up.Key)
	e.Message = "the upload is not in progress: it was completed, aborted or abandoned"
	return e
}

// CannotComplete returns the error of CompleteMultipart for a missing part or a wrong checksum.
func (up Multipart) CannotComplete(format string, args ...any) *queue.Error {
	return &queue.Error{
		Op: "complete upload", Subject: up.Key, Kind: queue.KindCorrupt, Code: queue.CodeObjectInvalid,
		Message: fmt.Sprintf(format, args...),
	}
}

// Verify checks that sums, the checksums of the stored parts by their numbers, make up an object with the checksum want.
func (up Multipart) Verify(sums map[int]uint32, want uint32) error {
	var whole uint32
	for number := 1; number <= up.Parts(); number++ {
		sum, ok := sums[number]
		if !ok {
			return up.CannotComplete("part %d of %d was not uploaded", number, up.Parts())
		}
		span, _ := up.Part(number)
		whole = CombineCRC32C(whole, sum, span.Len)
	}
	if whole != want {
		return up.CannotComplete("the parts have checksum %s, not the announced %s", FormatChecksum(whole), FormatChecksum(want))
	}
	return nil
}

// VerifyCompleted returns the result of a CompleteMultipart that finds the object info under the upload's key.
func (up Multipart) VerifyCompleted(info Info, want uint32) (Info, error) {
	switch {
	case info.Size != up.Size:
		return Info{}, Exists(up.Key)
	case info.CRC32C != want:
		return Info{}, up.CannotComplete("the object has checksum %s, not the announced %s", FormatChecksum(info.CRC32C), FormatChecksum(want))
	}
	return info, nil
}

// PartExists returns the error of PutPart for a part that is stored already.
func (up Multipart) PartExists(number int) *queue.Error {
	return &queue.Error{Op: "put part", Subject: up.Key, Kind: queue.KindExists, Message: fmt.Sprintf("part %d is stored already", number)}
}
