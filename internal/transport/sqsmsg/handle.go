package sqsmsg

import (
	"encoding/binary"
	"strconv"

	"github.com/cespare/xxhash/v2"

	"github.com/spillway-mq/spillway/internal/core/move"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// AppendHandle appends a receipt handle: "<receipt>.<topic id>.<received>.<number>". On a standard queue the number is the
// message's Fingerprint. On a FIFO queue it is the number of seconds for which the handle is known to be valid.
func AppendHandle(dst []byte, m *wire.Delivered, topic queue.TopicID, received queue.Millis, number int64) []byte {
	start := len(dst)
	dst = m.Receipt.AppendTo(dst)
	toStandardBase64(dst[start:])
	dst = append(append(dst, '.'), topic...)
	dst = strconv.AppendInt(append(dst, '.'), int64(received), 10)
	return strconv.AppendInt(append(dst, '.'), number, 10)
}

// toStandardBase64 keeps "-" out of a handle. AWS's Extended Client for Python puts the location of a large body before the
// handle, and recovers the handle as the text after the last "-".
func toStandardBase64(text []byte) {
	for i, c := range text {
		switch c {
		case '-':
			text[i] = '+'
		case '_':
			text[i] = '/'
		}
	}
}

// Fingerprint identifies a message in a subscription. The message's ID is not enough: after a failover, a
// new message can get the ID of a lost one. A seek, or a purge that ends the claims, changes the subscription's ID, and with it
// all fingerprints.
func Fingerprint(sub queue.SubscriptionID, m *wire.Delivered) int64 {
	var d xxhash.Digest
	var created [8]byte
	binary.BigEndian.PutUint64(created[:], uint64(m.Created))
	mark, _ := m.Headers.Get(HeaderDelayed) // distinguishes identical delayed messages of one request
	d.Reset()
	_, _ = d.WriteString(string(sub))
	_, _ = d.Write(created[:])
	_, _ = d.WriteString(mark)
	_, _ = d.Write(m.Key)
	_, _ = d.Write(m.Body)
	return int64(d.Sum64() >> 1)
}

// ReceiveCount returns a message's ApproximateReceiveCount. For a dead letter that includes the receives from its source
// queue, whose name is the second result.
func ReceiveCount(m *wire.Delivered) (count int64, source string) {
	if move.FailedInSNS(m.Headers) { // on AWS, SNS sends its dead letters like any other producer
		return int64(m.Attempt), ""
	}
	source, _ = m.Headers.Get(queue.HeaderDeadSourceTopic)
	if source != "" {
		before, _ := m.Headers.Get(queue.HeaderDeadAttempts)
		count, _ = strconv.ParseInt(before, 10, 32) // an invalid number counts as 0
	}
	return count + int64(m.Attempt), source
}
