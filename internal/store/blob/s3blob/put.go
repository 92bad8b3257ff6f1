package s3blob

import (
	"bytes"
	"context"
	"encoding/hex"
	"io"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// nonceName is the name of the user metadata that holds the nonce.
	nonceName = "spillway-nonce"
	// noneMatch is the If-None-Match value for put-if-absent. S3 accepts only "*".
	noneMatch = "*"
)

// object is an object being written. Its nonce, 16 random bytes in the user metadata, lets the writer recognize its own
// object.
type object struct {
	op, key string
	nonce   string
	size    int64
	sum     uint32
	// sumKnown is false while a multipart upload without an expected checksum is in progress.
	sumKnown bool
}

func (s *Store) newObject(op, key string) object {
	nonce := s.ids.Nonce()
	return object{op: op, key: key, nonce: hex.EncodeToString(nonce[:])}
}

// metadata returns the user metadata that identifies the object, with its checksum if the store may keep none.
func (s *Store) metadata(o object) map[string]string {
	metadata := map[string]string{nonceName: o.nonce}
	if s.fallbackChecksums && o.sumKnown {
		metadata[sumName] = *formatSum(o.sum)
	}
	return metadata
}

// matches reports whether h describes this object.
func (o object) matches(h header) bool {
	return h.nonce == o.nonce && h.info.Size == o.size && (h.info.UnknownCRC32C || h.info.CRC32C == o.sum)
}

// Create implements blob.Store.
func (s *Store) Create(ctx context.Context, prefix string, data []byte) (string, error) {
	const op = "create object"
	if err := blob.ValidateCreate(prefix, data); err != nil {
		return "", err
	}
	// The ID is random from its first character, so keys spread evenly over S3's partitions of a prefix.
	key := prefix + s.ids.ID()
	if err := blob.Canceled(ctx, op, key); err != nil {
		return "", err
	}
	o := s.newObject(op, key)
	o.sum, o.sumKnown = blob.CRC32C(data), true
	if _, err := s.putWhole(ctx, o, data); err != nil {
		return "", err
	}
	return key, nil
}

// Put implements blob.Store. An object of up to Options.PartBytes takes one request, and a larger one a multipart
// upload. Each request's body is buffered in memory so that it can be retried.
func (s *Store) Put(ctx context.Context, key string, r io.Reader, want blob.Expected) (blob.Info, error) {
	const op = "put object"
	if err := blob.ValidatePut(key, want); err != nil {
		return blob.Info{}, err
	}
	in := &partReader{VerifyingReader: blob.NewVerifyingReader(ctx, key, r, want), left: want.Size}
	buf := make([]byte, min(want.Size, s.partBytes))
	// Read before sending anything, so that most reader errors cost no request.
	part, err := in.next(buf)
	if err != nil {
		return blob.Info{}, err
	}
	o := s.newObject(op, key)
	var h header
	if in.left > 0 {
		o.sum, o.sumKnown = want.CRC32C, want.HasCRC32C
		h, err = s.putParts(ctx, o, in, part)
	} else {
		o.sum, o.sumKnown = in.Sum(), true
		h, err = s.putWhole(ctx, o, part)
	}
	if err != nil {
		return blob.Info{}, err
	}
	if h.info.Key != "" {
		return h.info, nil
	}
	return s.verifyStored(ctx, o, blob.Info{Key: key, Size: want.Size, CRC32C: in.Sum()})
}

// partReader splits a VerifyingReader into parts.
type partReader struct {
	*blob.VerifyingReader
	left int64
}

// next fills buf with the next part, which is shorter only at the end. After the last byte it verifies that the input
// ends there and has the expected checksum.
func (in *partReader) next(buf []byte) ([]byte, error) {
	buf = buf[:min(int64(len(buf)), in.left)]
	in.left -= int64(len(buf))
	return buf, in.ReadPart(buf, in.left == 0)
}

// putWhole stores an object with one request. The returned header is empty unless the outcome had to be resolved with
// HeadObject.
func (s *Store) putWhole(ctx context.Context, o object, data []byte) (_ header, err error) {
	o.size = int64(len(data))
	ctx, end := queue.StoreOperation(ctx, o.size)
	defer end(&err)
	w := &attemptTracker{}
	out, err := s.client.PutObject(ctx, s.putInput(o, data), callOptions(w))
	if err == nil {
		err = w.requireETag(out.ETag)
	}
	if err == nil {
		return header{}, nil
	}
	return s.resolve(ctx, o, w, err)
}

// putInput returns the request that stores data as o, unless the key exists.
func (s *Store) putInput(o object, data []byte) *s3.PutObjectInput {
	in := s.overwriteInput(o, data)
	in.ContentMD5, in.IfNoneMatch = s.contentMD5(data), aws.String(noneMatch)
	return in
}

func (s *Store) overwriteInput(o object, data []byte) *s3.PutObjectInput {
	in := &s3.PutObjectInput{
		Bucket: s.bucket, Key: &o.key, Body: bytes.NewReader(data), ContentLength: aws.Int64(int64(len(data))),
		ChecksumCRC32C: formatSum(o.sum), Metadata: s.metadata(o),
	}
	in.ServerSideEncryption, in.SSEKMSKeyId = Encryption(s.kmsKey)
	return in
}

// resolve determines the outcome of a write that failed with err, and returns a nil error if S3 has our object. It
// calls HeadObject if the key exists (an earlier attempt may have succeeded), if all attempts hit a conflict, or if the
// outcome is unknown. A different object under the key proves that our write failed. A missing object proves nothing,
// because the write may still be in flight.
func (s *Store) resolve(ctx context.Context, o object, w *attemptTracker, err error) (header, error) {
	e := call{ctx, o.op, o.key, writing}.fail(w, err)
	_, code := statusOf(err)
	switch {
	case e.Kind == queue.KindExists, e.Kind == queue.KindOutcomeUnknown, isConflict(err), code == codeNoSuchUpload:
	default:
		return header{}, e
	}
	h, headErr := s.head(ctx, o.op, o.key)
	switch {
	case headErr == nil && o.matches(h):
		return h.withSum(o.sum), nil
	case headErr == nil:
		taken := blob.Exists(o.key)
		taken.Op, taken.Err = o.op, err
		return header{}, taken
	case queue.Is(headErr, queue.KindCanceled):
		return header{}, headErr
	case e.Kind == queue.KindExists && w.ambiguous && !queue.Is(headErr, queue.KindNotFound):
		// The key exists, but it is unknown whose object it is.
		e.Kind, e.Message = queue.KindOutcomeUnknown, ""
	}
	return header{}, e
}

// verifyStored compares the size and checksum in S3 with what was sent, and adds S3's modification time and type to info. The
// object is already durable, so if HeadObject fails, the put still succeeds and uses the local clock.
func (s *Store) verifyStored(ctx context.Context, o object, info blob.Info) (blob.Info, error) {
	h, err := s.head(ctx, o.op, o.key)
	if err != nil {
		info.Modified = s.clock().UTC().Truncate(time.Second)
		return info, nil //nolint:nilerr // see above
	}
	if h.info.Size != info.Size || !h.info.UnknownCRC32C && h.info.CRC32C != info.CRC32C {
		return blob.Info{}, &queue.Error{
			Op: o.op, Subject: o.key, Kind: queue.KindCorrupt, Message: "the store holds bytes that differ from those sent",
		}
	}
	return h.withSum(info.CRC32C).info, nil
}
