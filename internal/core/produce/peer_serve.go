package produce

import (
	"context"
	"slices"
	"sync"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxPeerRequestAge is how long after it was sent a request may start to commit. It allows for the difference between
// clocks, and is far below queue.ProducerWindow, so that the store remembers the other attempt.
const maxPeerRequestAge = 2 * queue.ClockSlack

// appendCall is the header of ownership.MethodAppend. Each request has an attachment.
type appendCall struct {
	// Topic is only used to find the topic with the ID in Version. The sender has authorized its clients for that one.
	Topic    string        `json:"topic"`
	Version  topicVersion  `json:"version"`
	Fence    string        `json:"fence,omitempty"`
	Sent     queue.Millis  `json:"sent"`
	Requests []peerRequest `json:"requests"`
}

// topicVersion identifies a topic with its config, fence and segments.
type topicVersion struct {
	ID       queue.TopicID `json:"id"`
	Modified queue.Millis  `json:"modified"`
}

func versionOf(m *catalog.Map) topicVersion { return topicVersion{m.ID(), m.Topic.Modified} }

// peerRequest has messages that the sender has validated and admitted. Either Producer or Dedup makes it safe to repeat.
type peerRequest struct {
	Producer record.Sequence `json:"producer,omitzero"`
	// Borrowed says that Producer belongs to the sender and not to a client.
	Borrowed bool       `json:"borrowed,omitempty"`
	Dedup    *peerDedup `json:"dedup,omitempty"`
	// Count is the number of clients' requests that were merged. Small says that each of them fits into a payload record.
	Count int  `json:"count"`
	Small bool `json:"small,omitempty"`

	batch []byte
	sent  queue.Millis
	// origins has an entry for each message. Only the sender has them.
	origins []origin
}

// peerDedup is the part of a peerRequest that deduplication needs.
type peerDedup struct {
	// Messages is empty if the client has sent a batch.
	Messages   []Message    `json:"messages,omitempty"`
	Since      queue.Millis `json:"since,omitempty"`
	BothScopes bool         `json:"both_scopes,omitempty"`
	// With the same Nonce and Created, both attempts derive the same IDs for the messages that have none, and evaluate the
	// dedup window at the same time.
	Nonce   [16]byte     `json:"nonce"`
	Created queue.Millis `json:"created"`
	// RequestID becomes record.Dedup.RequestID.
	RequestID uint64 `json:"request_id"`
}

// appendReply is the owner's response for one request. It carries no error: after any failure, the sender makes an attempt
// of its own and reports the result of that.
type appendReply struct {
	// Runs is set if all messages are stored.
	Runs []Run `json:"runs,omitempty"`
	// Rejected says that the owner has stored none of them, and never will.
	Rejected bool `json:"rejected,omitempty"`
}

// ServeAppend commits the requests of another server together with those of this one. It implements
// ownership.MethodAppend.
func (s *Service) ServeAppend(ctx context.Context, request []byte) ([]byte, error) {
	call, err := decodeAppendCall(request)
	if err != nil {
		return nil, err
	}
	topic, err := s.Catalog.Open(ctx, call.Topic)
	if err == nil && topic.Topic.Modified < call.Version.Modified {
		topic, err = s.Catalog.Reload(ctx, call.Topic)
	}
	if err != nil || versionOf(topic) != call.Version {
		// With another config, this attempt might delay or deduplicate what the sender's attempt appends.
		return ownership.Encode(slices.Repeat([]appendReply{{Rejected: true}}, len(call.Requests)))
	}
	replies := make([]appendReply, len(call.Requests))
	concurrently(ctx, len(replies), func(i int) { replies[i] = newAppendReply(s.produceTo(ctx, topic, call.request(i))) })
	return ownership.Encode(replies)
}

func newAppendReply(result Result, err error) appendReply {
	if err != nil {
		return appendReply{Rejected: !queue.Is(err, queue.KindOutcomeUnknown)}
	}
	if !slices.ContainsFunc(result.Runs, func(r Run) bool { return r.Err != nil }) {
		return appendReply{Runs: result.Runs}
	}
	mayBeStored := func(r Run) bool { return r.Err == nil || queue.Is(r.Err, queue.KindOutcomeUnknown) }
	return appendReply{Rejected: !slices.ContainsFunc(result.Runs, mayBeStored)}
}

// request returns the call's request i. The owner and the sender run the same one.
func (c *appendCall) request(i int) *request {
	f := c.Requests[i]
	f.sent = c.Sent
	req := &request{
		topic: c.Topic, fencingToken: c.Fence, batch: f.batch, peer: &f, accepted: true,
		idempotency: Idempotency{ProducerID: f.Producer.ID, Sequence: f.Producer.Number},
	}
	if d := f.Dedup; d != nil {
		req.messages = d.Messages
		req.dedupSince, req.dedupBothScopes, req.dedupRequestID = d.Since, d.BothScopes, d.RequestID
	}
	return req
}

func (c *appendCall) encode() ([]byte, error) {
	attachments := make([][]byte, len(c.Requests))
	for i := range c.Requests {
		attachments[i] = c.Requests[i].batch
	}
	return ownership.Encode(c, attachments...)
}

func decodeAppendCall(request []byte) (*appendCall, error) {
	call := new(appendCall)
	attachments, err := ownership.Decode(request, call)
	if err != nil {
		return nil, err
	}
	if len(attachments) != len(call.Requests) {
		return nil, queue.Invalid("call", nil, "has %d attachments for %d requests", len(attachments), len(call.Requests))
	}
	for i, data := range attachments {
		call.Requests[i].batch = data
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
