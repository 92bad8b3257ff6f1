package sqsapi

import (
	"encoding/binary"

	"github.com/cespare/xxhash/v2"

	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// On a standard queue the handle of an earlier receive still deletes its message and changes its visibility. The claim that such a
// handle names is gone, so the action is repeated on the message's current claim (docs/internals/decisions/0055).

// maxTakeovers bounds how often that is attempted while other consumers keep receiving the message.
const maxTakeovers = 5

// fingerprint identifies a message in a subscription. The message's ID is not enough: after a restore from a backup, a new message
// can get the ID of one that the backup lacks. A purge or a seek changes the subscription's ID, and with it all fingerprints.
func fingerprint(sub queue.SubscriptionID, m *wire.Delivered) int64 {
	var d xxhash.Digest
	var created [8]byte
	binary.BigEndian.PutUint64(created[:], uint64(m.Created))
	mark, _ := m.Headers.Get(sqsmsg.HeaderDelayed) // tells apart equal delayed messages of one call
	d.Reset()
	_, _ = d.WriteString(string(sub))
	_, _ = d.Write(created[:])
	_, _ = d.WriteString(mark)
	_, _ = d.Write(m.Key)
	_, _ = d.Write(m.Body)
	return int64(d.Sum64() >> 1)
}

// settleFunc deletes messages or changes their visibility, and returns an error or nil for each receipt.
type settleFunc func([]queue.Receipt) ([]error, error)

// settle applies an action to the messages of some handles, and returns an error or nil for each.
func (c *call) settle(list []held, action settleFunc) ([]error, error) {
	errs, err := action(receiptsOf(list))
	if err != nil || c.q.fifo() {
		return errs, err
	}
	for i := range errs {
		if claimLost(errs[i]) && list[i].fingerprint != 0 {
			errs[i] = c.settleOld(list[i].handle, action, errs[i])
		}
	}
	return errs, nil
}

func claimLost(err error) bool { return err != nil && queue.CodeOf(err) == queue.CodeClaimLost }

// settleOld applies an action to the message of a handle whose claim has ended. It returns lost if the message is gone.
func (c *call) settleOld(h handle, action settleFunc, lost error) error {
	q, err := c.open(c.ctx, c.q.name, cached) // the action has reloaded it
	if err != nil {
		return err
	}
	id := queue.MessageID{Segment: h.Segment, Offset: h.Lo}
	if same, err := c.hasFingerprint(q, id, h.fingerprint); err != nil {
		return err
	} else if !same {
		return lost
	}
	for range maxTakeovers {
		receipt, ok, err := c.Consume.CurrentReceipt(c.ctx, q.m, q.sub, id)
		if err != nil {
			return err
		} else if !ok {
			return lost
		}
		errs, err := action([]queue.Receipt{receipt})
		if err != nil {
			return err
		} else if !claimLost(errs[0]) {
			return errs[0]
		}
	}
	return &queue.Error{Op: "settle message", Subject: id.String(), Kind: queue.KindThrottled, Message: "other consumers keep receiving the message"}
}

// hasFingerprint reports whether the message that has this ID now is the one that a handle was issued for.
func (c *call) hasFingerprint(q sqsQueue, id queue.MessageID, want int64) (bool, error) {
	d, err := c.Consume.Message(c.x.ReadContext(), q.name, id)
	if queue.Is(err, queue.KindNotFound) || queue.Is(err, queue.KindCorrupt) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	for m, damage := range c.x.Frame(&d).Messages() {
		return damage == nil && fingerprint(q.sub.ID, &m) == want, nil
	}
	return false, nil
}
