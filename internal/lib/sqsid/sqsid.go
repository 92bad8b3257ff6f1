// Package sqsid derives the MessageId that SQS clients see. The ID is a hash and is not stored, so a message can be found
// by it only by computing the ID of each candidate.
//
// The derivation must never change, because senders keep the IDs that they were given.
package sqsid

import (
	"crypto/sha256"
	"encoding/hex"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// HeaderDelayed has the mark that identifies a delayed message, which has no ID yet when it is sent.
const HeaderDelayed = "sqs:delayed"

// Resembles reports whether text has the shape of a MessageId.
func Resembles(text string) bool { return len(text) == 36 && strings.Count(text, "-") == 4 }

// Append appends a message's MessageId. mark is its HeaderDelayed and source its ID before it became a dead letter; both
// may be empty.
func Append(dst []byte, id queue.MessageID, created queue.Millis, mark, source string) []byte {
	name := make([]byte, 0, 64)
	switch {
	case mark != "":
		name = strconv.AppendInt(append(name, mark[1:]...), int64(created), 10)
	case source != "":
		name = append(name, source...)
	default:
		name = id.AppendTo(name)
	}
	sum := sha256.Sum256(name)
	sum[6], sum[8] = sum[6]&0x0f|0x40, sum[8]&0x3f|0x80 // version and variant
	for _, part := range [...][]byte{sum[:4], sum[4:6], sum[6:8], sum[8:10]} {
		dst = append(hex.AppendEncode(dst, part), '-')
	}
	return hex.AppendEncode(dst, sum[10:16])
}
