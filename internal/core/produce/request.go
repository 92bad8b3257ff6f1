package produce

import (
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Request is a produce request with individual messages.
type Request struct {
	Topic       string
	Messages    []Message
	Idempotency Idempotency
	// Fence is the fencing token of the topic's exclusive writer (see topics.Service.Fence), or empty if the topic has
	// none. Any other value is rejected with CodeFenced. With a token, messages that would be delayed are rejected.
	Fence string
	// ExpectedOffset makes the request conditional: it stores all messages or none, and only if each of these segments
	// is open and has the given next offset (otherwise CodeOffsetMismatch). It must name every segment that a message
	// goes to. Messages without a key or slot go to the segment with the lowest id. No message may be delayed.
	ExpectedOffset map[queue.SegmentID]queue.Offset
	// Copies says that the messages are copies of existing ones, so a topic without a dedup window keeps their dedup ids. It
	// would otherwise reject them.
	Copies bool
	// DedupSince, unless 0, makes the request ignore dedup ids that were used before that time.
	DedupSince queue.Millis
	// DedupBothScopes also finds duplicates that were produced with the opposite DedupPerKey. It costs one more read
	// for each message.
	DedupBothScopes bool
	// BatchNonce applies only to PrepareRequest. Unless it is zero, equal messages with the same nonce are encoded to the
	// same bytes for every topic, so that CommitAll may store them once. It must be random, because it also selects the
	// slot of the messages without a key.
	BatchNonce [16]byte
	// Errors is nil or has one entry for each message. A non-nil entry means that the transport has already rejected
	// the message, for example for its encoding. The entry becomes the message's result.
	Errors []error
}

// Message is one message of a Request.
type Message struct {
	// Key is the partition key. If it is empty, the topic's partition_key rule supplies one. Without a rule, any slot
	// is used.
	Key     []byte
	Body    []byte
	Headers map[string]string
	// Delay is the message's own delay if HasDelay is set. It only applies on topics that allow delays.
	Delay    time.Duration
	HasDelay bool
	// DeliverAt, unless 0, replaces Delay by a fixed time. Waiting messages with the same time keep the order of their
	// requests. A time that has passed is a delay of 0.
	DeliverAt queue.Millis
	// OrderOverdue sends a message whose DeliverAt has passed through the delayed index too, if the topic allows delays.
	// Otherwise it may overtake those that are due but not yet promoted.
	OrderOverdue bool
	// MustWait makes WarnDelayIgnored an error, and MustArrive makes WarnExpiresBeforeVisible one. They are for senders that
	// cannot see a warning, or could not undo its cause.
	MustWait, MustArrive bool
	// TTL is the message's lifetime from its creation. 0 means the topic's default_ttl.
	TTL time.Duration
	// DedupID makes later messages with the same id duplicates for the topic's dedup_window. With DedupPerKey, this
	// only applies to messages with the same key.
	DedupID     string
	DedupPerKey bool
	// Published, unless 0, is when a forwarded message was first published, or an outbox row was enqueued. PrepareRequest
	// and PrepareUpload measure the dedup window from it, so that the result does not depend on how late they are called.
	Published queue.Millis
	// Overhead is the number of bytes that the server has added to Body, such as an SNS envelope. They do not count
	// against the topic's max_message_bytes.
	Overhead int

	// slot is where the message goes if it gets no key and hasSlot is set. A batch can use it to keep such messages
	// together.
	slot    queue.Slot
	hasSlot bool
}

// Idempotency makes a request safe to retry. At most one of ProducerID and IdempotencyKey may be set.
type Idempotency struct {
	// ProducerID identifies an idempotent producer, whose Sequence increases with each request.
	ProducerID string
	Sequence   uint64
	// IdempotencyKey identifies the request itself. BodyHash is the hex SHA-256 of the request's body.
	IdempotencyKey string
	BodyHash       string
}

// BatchRequest is a produce request whose messages come as one encoded batch (docs/internals/formats.md). The server
// neither parses the bodies nor copies them one by one.
type BatchRequest struct {
	Topic string
	// Data is the batch. The service does not keep it after it returns.
	Data        []byte
	Idempotency Idempotency
	// Fence, ExpectedOffset and Copies have the same meaning as in Request.
	Fence          string
	ExpectedOffset map[queue.SegmentID]queue.Offset
	Copies         bool
}

// ReferencesRequest submits uploaded objects.
type ReferencesRequest struct {
	Topic       string
	References  []Reference
	Idempotency Idempotency
	// Fence, ExpectedOffset, Copies and Errors have the same meaning as in Request.
	Fence          string
	ExpectedOffset map[queue.SegmentID]queue.Offset
	Copies         bool
	Errors         []error
}

// Reference submits one uploaded object.
type Reference struct {
	// Object is a key that Uploads returned.
	Object string
	// Batch says that the object is an encoded batch. Otherwise it is the body of one message, which the following
	// fields describe.
	Batch     bool
	Key       []byte
	Headers   map[string]string
	Delay     time.Duration
	HasDelay  bool
	DeliverAt queue.Millis
	TTL       time.Duration
	DedupID   string
	// KeyDerived says that the client has applied the topic's partition_key rule, so a message without a key has none.
	KeyDerived bool
	// Expected has the size and checksum that the client expects. They are compared with the object's if Checked is
	// set.
	Expected blob.Expected
	Checked  bool

	// dedupPerKey is Message.DedupPerKey.
	dedupPerKey bool
}

// request is the common form of the three kinds of request. Each attempt has its own copy.
type request struct {
	// topic is the name of a topic or of a link.
	topic           string
	idempotency     Idempotency
	fencingToken    string
	expectedOffsets map[queue.SegmentID]queue.Offset
	// copies is Request.Copies. accepted says that the messages were accepted before, so neither their dedup ids nor their
	// missing keys are refused.
	copies, accepted bool
	dedupSince       queue.Millis
	dedupBothScopes  bool
	// dedupRequestID is record.Dedup.RequestID.
	dedupRequestID uint64
	batchNonce     [16]byte
	// published has the Message.Published of each message of a Prepared batch. Otherwise it is nil.
	published []queue.Millis
	// replacements is set by PrepareReplacement, and has an element for each message.
	replacements []*Replacement
	// deadLetterHeaders is set by PrepareDeadLetters.
	deadLetterHeaders []byte
	// maxPayloadBytes raises queue.InlinePayloadBytes for a request that was merged from small ones.
	maxPayloadBytes int

	// The content is messages if there are any, otherwise references if there are any, and otherwise batch.
	messages   []Message
	references []Reference
	batch      []byte
	// clientUploads says that a client uploaded the referenced objects, and may have given them a content type.
	clientUploads bool
	// uploadOwner is the owner that the referenced objects must have: see Service.UploaderFor.
	uploadOwner string
	// plain says that the topic's default delay and its deduplication do not apply.
	plain bool
	// shared, unless nil, is the stored message whose object is the one entry of references.
	shared *segment.Located
	// entryErrors has the transport's errors for messages or references (see Request.Errors).
	entryErrors []error
	// peer is set if the request is part of a call to an owner. Such a request is never forwarded again.
	peer *peerRequest
}

// conditional reports whether the request expects offsets.
func (r *request) conditional() bool { return len(r.expectedOffsets) > 0 }

// hasFixedTimes reports whether some message has a DeliverAt, so that the plan depends on the time of the attempt.
func (r *request) hasFixedTimes() bool {
	return slices.ContainsFunc(r.messages, func(m Message) bool { return m.DeliverAt != 0 }) ||
		slices.ContainsFunc(r.references, func(ref Reference) bool { return ref.DeliverAt != 0 })
}

// size returns about how many bytes the request stores. The bodies of references are stored already.
func (r *request) size() int64 {
	n := len(r.batch)
	for i := range r.messages {
		n += len(r.messages[i].Key) + len(r.messages[i].Body)
	}
	return int64(n)
}

// entryError returns the error with which the transport has rejected message or reference i, if any.
func (r *request) entryError(i int) error {
	if i < len(r.entryErrors) {
		return r.entryErrors[i]
	}
	return nil
}

// validate checks everything but the content, which is validated during planning.
func (r *request) validate() error {
	if err := r.idempotency.validate(); err != nil {
		return err
	}
	if n := len(r.expectedOffsets); n > queue.MaxExpectedOffsets {
		return queue.Invalid(fieldExpectedOffset, queue.MaxExpectedOffsets, "names %d segments, more than %d", n, queue.MaxExpectedOffsets)
	}
	for id, next := range r.expectedOffsets {
		if next > queue.MaxOffset {
			return queue.Invalid(fieldExpectedOffset, uint64(queue.MaxOffset), "has an offset above %d", uint64(queue.MaxOffset))
		}
		if err := queue.ValidateToken(fieldExpectedOffset, string(id), queue.MaxNameBytes); err != nil {
			return err
		}
	}
	if r.fencingToken == "" {
		return nil
	}
	return queue.ValidateToken("fence", r.fencingToken, queue.MaxFenceTokenBytes)
}

func (i Idempotency) validate() error {
	if i.ProducerID != "" {
		if err := queue.ValidateToken("producer.id", i.ProducerID, queue.MaxProducerIDBytes); err != nil {
			return err
		}
		if i.Sequence == 0 || i.Sequence > uint64(queue.MaxOffset) {
			return queue.Invalid("producer.sequence", uint64(queue.MaxOffset), "must be from 1 to %d", uint64(queue.MaxOffset))
		}
	}
	if i.IdempotencyKey != "" {
		if i.ProducerID != "" {
			return queue.Invalid("Idempotency-Key", nil, "cannot be used together with a producer's sequence")
		}
		return queue.ValidateToken("Idempotency-Key", i.IdempotencyKey, queue.MaxIdempotencyKeyBytes)
	}
	return nil
}

func validateCount(field string, n, limit int) error {
	if n == 0 {
		return queue.Invalid(field, nil, "is empty")
	}
	if n > limit {
		return queue.Invalid(field, limit, "has %d entries, more than %d", n, limit)
	}
	return nil
}
