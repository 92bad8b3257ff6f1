package client

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The codes that readers meet.
const (
	ErrGroupNotFound = CodeError(queue.CodeGroupNotFound)
	ErrTopicReplaced = CodeError(queue.CodeTopicReplaced)
)

// ErrEndOfTopic is what Reader.Run, Consumer.Run and Client.Claim return at the end of a sealed topic.
var ErrEndOfTopic = errors.New("the topic is sealed, and all of it was read")

// ErrLeaseLost is the cause with which the context of a Reader's handler ends when another member may get its segment.
var ErrLeaseLost = errors.New("the reader's lease has run out")

const (
	maxReaderParallelism = 1000
	maxMemberBytes       = 100
)

// ReaderOptions are the optional arguments of NewReader.
type ReaderOptions struct {
	// Group names the reader group to join, which is created if it is new. Without one the reader gets all segments, and
	// nothing is stored.
	Group string
	// Start is where a new group, or a reader without one, begins. Default: Earliest.
	Start Position
	// Member is how the member's name begins in the group's status. Default: "reader".
	Member string
	// Lease is how long a member may be silent before others take its segments, queue.MinReaderLease to
	// queue.MaxReaderLease. It does not limit the handler. Default: 10 s.
	Lease time.Duration
	// CheckpointInterval is how often a member stores positions that have moved; each heartbeat does, too. Default: 1 s.
	CheckpointInterval time.Duration
	// Parallelism is how many segments are read and handled at once, up to 1,000. Default: 1.
	Parallelism int
	// MaxMessages is how many messages of a segment are read in one turn, up to queue.MaxPageSize, the default.
	MaxMessages int
	// StopAtEnd has Run return once the reader, or its whole group, has read all there is.
	StopAtEnd bool
	// SkipDamaged passes over messages whose stored data is missing or damaged, and tells OnError. Otherwise they end Run.
	SkipDamaged bool
	// OutageTimeout has Run return when calls have failed for so long. Default: it tries for ever.
	OutageTimeout time.Duration
	// Flush, if set, is called after each turn, for handlers that buffer: messages count as read only once it has returned
	// nil. An error ends Run. It is called from as many goroutines as the handler.
	Flush func() error
	// OnError hears of errors that Run goes on after. It must not block. A *DroppedError says that the reader has missed
	// messages; without OnError, that goes to the client's logger.
	OnError func(error)
}

// Reader reads a topic as a log, through splits and merges: each segment in order, and after its predecessors, so each key in
// order. It claims nothing. In a group, messages since the last checkpoint of a member that dies are read again.
type Reader struct {
	c     *Client
	topic string
	o     ReaderOptions
}

// NewReader makes a reader, without a call to the server. The error is of KindInvalid.
func NewReader(c *Client, topic string, o ReaderOptions) (*Reader, error) {
	o.Start.Word = orDefault(o.Start.Word, Earliest)
	o.Member = orDefault(o.Member, "reader")
	o.Lease = orDefault(o.Lease, queue.DefaultReaderLease)
	o.CheckpointInterval = orDefault(o.CheckpointInterval, time.Second)
	o.Parallelism = orDefault(o.Parallelism, 1)
	o.MaxMessages = orDefault(o.MaxMessages, queue.MaxPageSize)
	if o.OnError == nil {
		o.OnError = logDropped(c.logger, topic)
	}
	err := cmp.Or(
		queue.ValidateTopicName("topic", topic),
		queue.ValidateSubscriptionName("member", o.Member), queue.ValidateToken("member", o.Member, maxMemberBytes),
		queue.Within("lease", o.Lease, queue.MinReaderLease, queue.MaxReaderLease),
		queue.Within("checkpoint_interval", o.CheckpointInterval, time.Millisecond, queue.MaxReaderLease),
		queue.Whole("parallelism", o.Parallelism, 1, maxReaderParallelism),
		queue.Whole("max_messages", o.MaxMessages, 1, queue.MaxPageSize),
	)
	if err == nil && o.Group != "" {
		err = queue.ValidateSubscriptionName("group", o.Group)
	}
	if err != nil {
		return nil, err
	}
	return &Reader{c: c, topic: topic, o: o}, nil
}

// Run passes messages to handle. It returns nil when ctx ends or StopAtEnd holds, ErrEndOfTopic when all of a sealed topic was
// read, and otherwise the first error of handle or one that no retry can help, such as ErrGroupNotFound after the group was
// deleted. Before that it waits for handlers, stores its positions and leaves the group. A message whose handler has failed
// is the next one that the group reads of that segment.
//
// The handler's context ends with ctx and with the lease (ErrLeaseLost); an error that it returns then only means that the
// message was not read. A member that was replaced joins again.
//
// If the name comes to mean another topic, as when a link is re-pointed, Run goes on there: from the checkpoints of that
// topic's group, or else from Start, where Latest then means the time when Run began, and a cut means Earliest.
func (r *Reader) Run(ctx context.Context, handle func(ctx context.Context, m *Received) error) error {
	from, began := r.o.Start, r.c.clock()
	for {
		s := newReading(r, from, handle)
		again, err := s.run(ctx)
		if !again {
			return err
		}
		r.o.OnError(err)
		if errors.Is(err, ErrTopicReplaced) && from.Cut != nil {
			from = Position{Word: Earliest}
		} else if from.Word == Latest && from.Time == 0 {
			from.Time = wire.Time(queue.MillisOf(began))
		}
		if !sleepUntilDone(ctx, r.c.pause(1, nil)) {
			return nil
		}
	}
}
