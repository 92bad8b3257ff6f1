package produce

import (
	"context"
	"slices"
	"sync"

	"github.com/spillway-mq/spillway/internal/engine/ownership"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// appendCall is the header of ownership.MethodAppend. Each batch has an attachment.
type appendCall struct {
	// Topic is only used to find the topic with the given ID. The sender has authorized its clients for that one.
	Topic string        `json:"topic"`
	ID    queue.TopicID `json:"id"`
	// Epoch and FenceEpoch are those of the sender's map.
	Epoch      queue.Epoch      `json:"epoch"`
	FenceEpoch uint64           `json:"fence_epoch,omitempty"`
	Fence      string           `json:"fence,omitempty"`
	Sent       queue.Millis     `json:"sent"`
	Batches    []forwardedBatch `json:"batches"`
}

// forwardedBatch is an encoded batch whose messages the sender has validated, and given their keys and slots.
type forwardedBatch struct {
	Producer record.Sequence `json:"producer"`
	// Requests is the number of clients' requests in the batch. Small says that each of them fits into a payload record.
	Requests int  `json:"requests"`
	Small    bool `json:"small,omitempty"`
	// Recurring is the sum of recurringRequests.
	Recurring int `json:"recurring,omitempty"`

	data []byte
	sent queue.Millis
}

// batchReply is the owner's response for one batch. It carries no error: after any failure, the sender makes an attempt
// of its own and reports the result of that.
type batchReply struct {
	// Runs is set if all messages are stored.
	Runs []Run `json:"runs,omitempty"`
	// Rejected says that the owner has stored none of them, and never will.
	Rejected bool `json:"rejected,omitempty"`
}

// ServeAppend commits the batches of another server together with the requests of this one. It implements
// ownership.MethodAppend.
func (s *Service) ServeAppend(ctx context.Context, request []byte) ([]byte, error) {
	call, err := decodeAppendCall(request)
	if err != nil {
		return nil, err
	}
	topic, err := s.openForwarded(ctx, call)
	if err != nil {
		return ownership.Encode(slices.Repeat([]batchReply{{Rejected: true}}, len(call.Batches)))
	}
	replies := make([]batchReply, len(call.Batches))
	concurrently(ctx, len(replies), func(i int) { replies[i] = newBatchReply(s.produceTo(ctx, topic, call.request(i))) })
	return ownership.Encode(replies)
}

// openForwarded returns a map of the call's topic that is at least as new as the sender's.
func (s *Service) openForwarded(ctx context.Context, call *appendCall) (*topics.Map, error) {
	m, err := s.Topics.Open(ctx, call.Topic)
	switch {
	case err != nil, m.ID() != call.ID:
		return s.Topics.OpenID(ctx, call.Topic, call.ID)
	case m.Topic.Epoch < call.Epoch, m.Topic.FenceEpoch < call.FenceEpoch:
		return s.Topics.Refresh(ctx, m)
	}
	return m, nil
}

func newBatchReply(result Result, err error) batchReply {
	if err != nil {
		return batchReply{Rejected: !queue.Is(err, queue.KindOutcomeUnknown)}
	}
	if !slices.ContainsFunc(result.Runs, func(r Run) bool { return r.Err != nil }) {
		return batchReply{Runs: result.Runs}
	}
	mayBeStored := func(r Run) bool { return r.Err == nil || queue.Is(r.Err, queue.KindOutcomeUnknown) }
	return batchReply{Rejected: !slices.ContainsFunc(result.Runs, mayBeStored)}
}

// request returns the request for batch i. The owner and the sender run the same one.
func (c *appendCall) request(i int) *request {
	b := c.Batches[i]
	b.sent = c.Sent
	return &request{
		topic: c.Topic, fencingToken: c.Fence, batch: b.data, forwarded: &b,
		idempotency: Idempotency{ProducerID: b.Producer.ID, Sequence: b.Producer.Number},
	}
}

func (c *appendCall) encode() ([]byte, error) {
	attachments := make([][]byte, len(c.Batches))
	for i := range c.Batches {
		attachments[i] = c.Batches[i].data
	}
	return ownership.Encode(c, attachments...)
}

func decodeAppendCall(request []byte) (*appendCall, error) {
	call := new(appendCall)
	attachments, err := ownership.Decode(request, call)
	if err != nil {
		return nil, err
	}
	if len(attachments) != len(call.Batches) {
		return nil, queue.Invalid("call", nil, "has %d attachments for %d batches", len(attachments), len(call.Batches))
	}
	for i, data := range attachments {
		call.Batches[i].data = data
	}
	return call, nil
}

// concurrently calls f for 0 to n-1, all at once, so that the calls can join one group.
func concurrently(ctx context.Context, n int, f func(int)) {
	if n == 1 {
		f(0)
		return
	}
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { f(i) })
		keylock.Yield(ctx)
	}
	wg.Wait()
}
