package sqsmsg

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strconv"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Identity is what a message's MessageId and SequenceNumber follow from, so that sender and receivers get the same ones.
type Identity struct {
	ID queue.MessageID
	// Mark is HeaderDelayed. With Created it stands in for the ID, which a delayed message lacks when it is sent.
	Mark    string
	Created queue.Millis
	// Source is the id that a dead letter had before.
	Source string
}

// DelayedMark is HeaderDelayed of the message at a position, 0 to 9, of its call. No other message of the same millisecond may
// have the token, and its duplicates must.
func DelayedMark(position int, token string) string { return strconv.Itoa(position) + token }

// IdentityOf is the identity of a stored message.
func IdentityOf(id queue.MessageID, created queue.Millis, headers batch.Headers) Identity {
	i := Identity{ID: id, Created: created}
	i.Mark, _ = headers.Get(HeaderDelayed)
	i.Source, _ = headers.Get(queue.HeaderDeadSourceID)
	return i
}

// AppendMessageID appends the MessageId. It is a UUID, because clients such as Spring Cloud AWS parse it as one.
func (i Identity) AppendMessageID(dst []byte) []byte {
	name := make([]byte, 0, 64)
	switch {
	case i.Mark != "":
		name = strconv.AppendInt(append(name, i.Mark[1:]...), int64(i.Created), 10)
	case i.Source != "":
		name = append(name, i.Source...)
	default:
		name = i.ID.AppendTo(name)
	}
	sum := sha256.Sum256(name)
	sum[6], sum[8] = sum[6]&0x0f|0x40, sum[8]&0x3f|0x80 // version and variant
	for _, part := range [...][]byte{sum[:4], sum[4:6], sum[6:8], sum[8:10]} {
		dst = append(hex.AppendEncode(dst, part), '-')
	}
	return hex.AppendEncode(dst, sum[10:16])
}

// SequenceNumber has 30 digits, and rises within a group: a segment's successors have later epochs. seg is that of ID, and may be
// nil with a Mark.
func (i Identity) SequenceNumber(seg *record.Segment) string {
	if i.Mark != "" {
		return fmt.Sprintf("2%028d%d", int64(i.Created), (i.Mark[0]-'0')%10)
	}
	return fmt.Sprintf("1%08d%016d%05d", seg.Epoch, i.ID.Offset, seg.Range.Lo)
}
