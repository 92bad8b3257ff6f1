package sqsmsg

import (
	"fmt"
	"strconv"

	"github.com/spillway-mq/spillway/internal/lib/sqsid"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Identity holds the inputs of a message's MessageId and SequenceNumber, so that the sender and the receivers get the
// same values.
type Identity struct {
	ID queue.MessageID
	// Mark is the value of HeaderDelayed. Together with Created it replaces the ID, which a delayed message does not
	// have yet when it is sent.
	Mark    string
	Created queue.Millis
	// Source is the original ID of a dead letter.
	Source string
}

// DelayedMark returns HeaderDelayed for the message at a position (0 to 9) of its request. The token must be unique
// among the messages of the same millisecond, but equal for duplicates.
func DelayedMark(position int, token string) string { return strconv.Itoa(position) + token }

// IdentityOf returns the identity of a stored message.
func IdentityOf(id queue.MessageID, created queue.Millis, headers batch.Headers) Identity {
	i := Identity{ID: id, Created: created}
	i.Mark, _ = headers.Get(HeaderDelayed)
	i.Source, _ = headers.Get(queue.HeaderDeadSourceID)
	return i
}

// AppendMessageID appends the MessageId. It is a UUID, because clients such as Spring Cloud AWS parse it as one.
func (i Identity) AppendMessageID(dst []byte) []byte {
	return sqsid.Append(dst, i.ID, i.Created, i.Mark, i.Source)
}

// SequenceNumber returns the SequenceNumber, which has 30 digits. It increases within a message group, because a
// segment's successors have later epochs. seg is the segment of ID, and may be nil if Mark is set.
func (i Identity) SequenceNumber(seg *record.Segment) string {
	if i.Mark != "" {
		return fmt.Sprintf("2%028d%d", int64(i.Created), (i.Mark[0]-'0')%10)
	}
	return fmt.Sprintf("1%08d%016d%05d", seg.Epoch, i.ID.Offset, seg.Range.Lo)
}
