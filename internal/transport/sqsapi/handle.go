package sqsapi

import (
	"cmp"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// handle is a receipt handle: "<receipt>.<topic id>.<received>.<number>". The number is the visibility timeout on a FIFO queue, and
// the message's fingerprint on a standard queue. The times save a read of the cursor, and a client that forges them gains nothing
// that a consumer of the own API may not do. A bare receipt is a handle, too.
type handle struct {
	queue.Receipt
	received    queue.Millis
	visibility  int
	fingerprint int64
}

func (h *handle) appendTo(dst []byte, topic queue.TopicID) []byte {
	dst = append(append(h.Receipt.AppendTo(dst), '.'), topic...)
	dst = strconv.AppendInt(append(dst, '.'), int64(h.received), 10)
	return strconv.AppendInt(append(dst, '.'), cmp.Or(h.fingerprint, int64(h.visibility)), 10)
}

func (c *call) parseHandle(text string) (h handle, err error) {
	if text == "" {
		return h, missing("ReceiptHandle")
	}
	receipt, rest, dotted := strings.Cut(text, ".")
	if h.Receipt, err = queue.ParseReceipt(receipt); err == nil && !dotted {
		h.received = c.Clock.Millis()
		return h, nil
	}
	topic, rest, _ := strings.Cut(rest, ".")
	at, last, _ := strings.Cut(rest, ".")
	received, badTime := strconv.ParseInt(at, 10, 64)
	number, badNumber := strconv.ParseInt(last, 10, 64)
	if err != nil || badTime != nil || badNumber != nil || topic != string(c.q.m.ID()) {
		return h, errHandle.with(`The input receipt handle "%s" is not a valid receipt handle.`, text)
	}
	if h.received = queue.Millis(received); c.q.fifo() {
		h.visibility = int(number)
	} else {
		h.fingerprint = number
	}
	return h, nil
}
