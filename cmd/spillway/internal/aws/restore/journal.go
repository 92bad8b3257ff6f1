package restore

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/spillway-mq/spillway/internal/store/blob/s3blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// journalKey is the object that describes a bucket's latest restore. The bucket is what both tables share, and unlike a tag, an
// object is read consistently and written conditionally. Servers never list its prefix.
const journalKey = "restores/latest.json"

// storedCancelled is how the journal spells StateCancelled.
const storedCancelled State = "canceled"

// journal is the state of a restore. It has names, IDs and offsets, and no message.
type journal struct {
	// Result is the report so far. Its State is StateUnfinished until the restore has finished or is cancelled.
	Result
	Started time.Time `json:"started"`
	// Prepared is when the new table was ready for the switch, and Snapshot is what it held then. It has deleted nothing earlier.
	Prepared time.Time `json:"prepared,omitzero"`
	Snapshot snapshot  `json:"snapshot,omitzero"`
	// Common has the offset of each segment below which both tables have the same messages.
	Common map[queue.SegmentID]queue.Offset `json:"common,omitzero"`

	// etag is that of the object as it was last read or written. It is nil if there is none.
	etag *string
}

// readJournal returns an empty journal if the bucket has never been restored.
func (r *Restorer) readJournal(ctx context.Context, bucket string) (*journal, error) {
	data, etag, err := r.getJournal(ctx, bucket)
	if err != nil {
		return nil, err
	}
	j := &journal{etag: etag}
	if etag != nil && json.Unmarshal(data, j) != nil {
		return nil, &queue.Error{
			Op: "read", Subject: journalURL(bucket), Kind: queue.KindCorrupt,
			Message: "it is not the record of a restore; delete it if no restore is running",
		}
	}
	if j.State == storedCancelled {
		j.State = StateCancelled
	}
	return j, nil
}

func (r *Restorer) getJournal(ctx context.Context, bucket string) (data []byte, etag *string, err error) {
	out, err := r.s3.GetObject(ctx, &s3.GetObjectInput{Bucket: &bucket, Key: aws.String(journalKey)})
	if hasCode(err, "NoSuchKey") {
		return nil, nil, nil
	}
	if err != nil {
		return nil, nil, awsError("read", journalURL(bucket), err)
	}
	data, err = io.ReadAll(out.Body)
	return data, out.ETag, awsError("read", journalURL(bucket), errors.Join(err, out.Body.Close()))
}

// saveJournal stores j unless another command has changed the journal.
func (r *Restorer) saveJournal(ctx context.Context, s *stack, j *journal) error {
	encoded := *j
	if j.State == StateCancelled {
		encoded.State = storedCancelled
	}
	data, err := json.Marshal(&encoded)
	if err != nil {
		return err
	}
	in := &s3.PutObjectInput{Bucket: &j.Bucket, Key: aws.String(journalKey), Body: bytes.NewReader(data), IfMatch: j.etag}
	in.ServerSideEncryption, in.SSEKMSKeyId = s3blob.Encryption(s.kmsKey)
	if j.etag == nil {
		in.IfNoneMatch = aws.String("*")
	}
	out, err := r.s3.PutObject(ctx, in)
	if err == nil {
		j.etag = out.ETag
		return nil
	}
	if !hasCode(err, "PreconditionFailed") && !hasCode(err, "ConditionalRequestConflict") {
		return awsError("write", journalURL(j.Bucket), err)
	}
	// A retry conflicts with its own first attempt if that has lost its response.
	stored, etag, err := r.getJournal(ctx, j.Bucket)
	if err != nil {
		return err
	}
	if !bytes.Equal(stored, data) {
		return fmt.Errorf("%w: %w", conflict(j.Stack, "this command has stopped"), errSuperseded)
	}
	j.etag = etag
	return nil
}

var errSuperseded = errors.New("another command has started, resumed or cancelled a restore of the stack")

func journalURL(bucket string) string { return "s3://" + bucket + "/" + journalKey }
