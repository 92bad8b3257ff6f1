package history

import (
	"math"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Open is the return time of an operation whose outcome is unknown.
const Open = time.Duration(math.MaxInt64)

// Span holds an operation's client, and its call and return times by the recorder's clock.
type Span struct {
	Client       int
	Call, Return time.Duration
}

func (s *Span) span() *Span { return s }

// spanned is implemented by all operations.
type spanned interface{ span() *Span }

// forOutcome returns the span for an operation with outcome a. An unknown outcome leaves the span open, even if the
// call has returned.
func (s Span) forOutcome(a Outcome) Span {
	if a == Unknown {
		s.Return = Open
	}
	return s
}

// Outcome is what a client knows about the outcome of an operation.
type Outcome uint8

// The outcomes. Unknown is the zero value.
const (
	// Unknown means that the operation may have taken effect, or still may.
	Unknown Outcome = iota
	// OK means that the operation took effect.
	OK
	// Rejected means that the operation was rejected for a reason that its model understands: claim lost, fenced, exists
	// or not found.
	Rejected
	// NoEffect means that the operation failed without effect, for a reason that reveals nothing about the state.
	NoEffect
)

// OutcomeOf classifies an error. rejections are the error codes that the operation's model understands.
func OutcomeOf(err error, rejections ...queue.Code) Outcome {
	switch code := queue.CodeOf(err); {
	case err == nil:
		return OK
	case slices.Contains(rejections, code):
		return Rejected
	case code == queue.CodeIdempotencyInProgress:
		return Unknown // the request in progress may be an earlier attempt of this call
	}
	switch queue.KindOf(err) {
	case queue.KindOutcomeUnknown, queue.KindCanceled, queue.KindInternal, queue.KindCorrupt:
		return Unknown
	}
	return NoEffect
}

// Produce is one produce call, with all its attempts.
type Produce struct {
	Span
	Topic    string
	Messages []Sent
}

// Sent is one message of a Produce. Its Body is unique in its topic.
type Sent struct {
	Body string
	// MayExpire means that the message may expire or be canceled.
	MayExpire bool
	// Retention, if not 0, is the minimum time after the call for which the topic keeps the message.
	Retention time.Duration
	// Outcome is OK (with At set), Unknown or NoEffect. A delayed message is Unknown.
	Outcome Outcome
	At      queue.MessageID
	// AlsoAt is where other attempts stored the message, in other topics of the same name.
	AlsoAt []queue.MessageID
}

// Read is a response with a range of a segment.
type Read struct {
	Span
	Topic   string
	Segment queue.SegmentID
	// The read claims to return every message in [From, Next).
	From, Next queue.Offset
	Seen       []Seen
	// AtEnd means that the segment ended at Next, and Sealed that this end is permanent.
	AtEnd, Sealed bool
}

// Seen is a message that was read.
type Seen struct {
	Offset queue.Offset
	Body   string
}

// Claim is one claim call. Its outcome is Unknown unless the client received every message that it claimed.
type Claim struct {
	Span
	Topic, Subscription string
	// Visibility is the requested visibility timeout.
	Visibility time.Duration
	Outcome    Outcome
	Got        []Delivery
}

// Delivery is a message that a claim returned.
type Delivery struct {
	ID      queue.MessageID
	Body    string
	Claim   queue.ClaimID
	Attempt uint32
	// Ends is when the claim expires, by the recorder's clock. 0 means the call time plus the claim's Visibility.
	Ends time.Duration
	// MayEnd means that the message may leave the subscription without an ack, by expiring or as a dead letter.
	MayEnd bool
}

// SettleKind is the kind of a Settle.
type SettleKind uint8

// The kinds of a Settle.
const (
	Ack SettleKind = iota
	Release
	Extend
)

// Settle is one call that ends or extends claims.
type Settle struct {
	Span
	Topic, Subscription string
	Kind                SettleKind
	// For is the delay of a release, or the new visibility timeout of an extend.
	For time.Duration
	// Uncounted means that a delivery does not count as an attempt: a released one, or an extended one if it expires.
	Uncounted bool
	Receipts  []Settled
}

// Settled is one receipt of a Settle.
type Settled struct {
	ID      queue.MessageID
	Claim   queue.ClaimID
	Outcome Outcome
}

// Reset is a call that resets a subscription: a seek, a deletion or a creation.
type Reset struct {
	Span
	Topic, Subscription string
	Outcome             Outcome
}

// NameKind is the kind of a Name.
type NameKind uint8

// The kinds of a Name.
const (
	Create NameKind = iota
	Delete
	Get
	// List looks for the name in a listing, which may include a resource that is being deleted.
	List
	// Clear deletes the parent, and with it the named resource, such as a topic with its subscriptions.
	Clear
)

// Name is one call about a name. A name refers to at most one resource at a time, which has an ID.
type Name struct {
	Span
	Name string
	Kind NameKind
	// Config is the configuration that a Create requested.
	Config string
	// Outcome is a rejection for a Create that found a different config, a Delete or Get that found nothing, and a Clear
	// that did not find the parent. A List is never rejected.
	Outcome Outcome
	// ID is what a Create, Get or List returned. It is "" for a listing without the name.
	ID string
}

// LeaseKind is the kind of a Lease.
type LeaseKind uint8

// The kinds of a Lease.
const (
	Acquire LeaseKind = iota
	// Commit writes Value under the lease and renews it.
	Commit
	ReleaseLease
	// Holds is a holder's local check that its lease is still valid.
	Holds
)

// Lease is one operation on a lease.
type Lease struct {
	Span
	Name string
	Kind LeaseKind
	// Epoch is the lease's epoch, or 0 for a failed Acquire.
	Epoch uint64
	// Value is what a Commit writes, or an Acquire found.
	Value   uint64
	TTL     time.Duration
	Outcome Outcome
}

// History holds recorded operations. They must not be modified while one of them is pending.
type History struct {
	Produces []*Produce
	Reads    []*Read
	Claims   []*Claim
	Settles  []*Settle
	Resets   []*Reset
	Names    []*Name
	Leases   []*Lease
	// A Recorder does not record Namings and Streams, because the operations that a call amounts to are known only
	// afterwards.
	Namings []*Naming
	Streams []*Stream
}

// Recorder records operations as they begin and end. It is safe for concurrent use.
type Recorder struct {
	clock func() time.Duration

	mu   sync.Mutex // guards the fields below, and all pending operations
	last time.Duration
	h    History
}

// New returns a Recorder. clock must return the time since the run began, and never decrease. Equal readings are
// recorded one nanosecond apart, in the order in which they were taken.
func New(clock func() time.Duration) *Recorder { return &Recorder{clock: clock} }

// Pending is an operation that has begun.
type Pending[T any] struct {
	r  *Recorder
	op *T
}

// End records that the operation has returned, and calls fill to write its outcome. It must be called at most once.
func (p *Pending[T]) End(fill func(op *T)) {
	p.r.mu.Lock()
	defer p.r.mu.Unlock()
	fill(p.op)
	if s, ok := any(p.op).(spanned); ok {
		s.span().Return = p.r.stamp()
	}
}

// Fill updates an operation that has not returned with what is known so far.
func (p *Pending[T]) Fill(fill func(op *T)) {
	p.r.mu.Lock()
	defer p.r.mu.Unlock()
	fill(p.op)
}

func (r *Recorder) stamp() time.Duration {
	r.last = max(r.clock(), r.last+1)
	return r.last
}

func begin[T any](r *Recorder, list *[]*T, op *T) *Pending[T] {
	r.mu.Lock()
	defer r.mu.Unlock()
	if s, ok := any(op).(spanned); ok {
		s.span().Call, s.span().Return = r.stamp(), Open
	}
	*list = append(*list, op)
	return &Pending[T]{r, op}
}

// Produce records the start of a produce call, and sets its times.
func (r *Recorder) Produce(op Produce) *Pending[Produce] { return begin(r, &r.h.Produces, &op) }

// Claim records the start of a claim call.
func (r *Recorder) Claim(op Claim) *Pending[Claim] { return begin(r, &r.h.Claims, &op) }

// Settle records the start of an ack, release or extend call.
func (r *Recorder) Settle(op Settle) *Pending[Settle] { return begin(r, &r.h.Settles, &op) }

// Reset records the start of a subscription reset.
func (r *Recorder) Reset(op Reset) *Pending[Reset] { return begin(r, &r.h.Resets, &op) }

// Name records the start of a call about a name.
func (r *Recorder) Name(op Name) *Pending[Name] { return begin(r, &r.h.Names, &op) }

// Lease records the start of a lease operation.
func (r *Recorder) Lease(op Lease) *Pending[Lease] { return begin(r, &r.h.Leases, &op) }

// Now returns the recorder's time, for use as the call time of a Read.
func (r *Recorder) Now() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.stamp()
}

// Read records reads that have just returned. call is what Now returned when they began. Failed reads reveal nothing
// and are not recorded.
func (r *Recorder) Read(call time.Duration, ops ...Read) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.stamp()
	for i := range ops {
		ops[i].Call, ops[i].Return = call, now
		r.h.Reads = append(r.h.Reads, &ops[i])
	}
}

// History returns a snapshot of the recorded operations. Pending operations are Open.
func (r *Recorder) History() *History {
	r.mu.Lock()
	defer r.mu.Unlock()
	return &History{
		Produces: copies(r.h.Produces), Reads: copies(r.h.Reads), Claims: copies(r.h.Claims), Settles: copies(r.h.Settles),
		Resets: copies(r.h.Resets), Names: copies(r.h.Names), Leases: copies(r.h.Leases),
	}
}

// copies returns copies of operations, including the slices that End modifies, so that later calls of End do not affect
// them.
func copies[T any](list []*T) []*T {
	out := make([]*T, len(list))
	for i, op := range list {
		c := *op
		if p, ok := any(&c).(*Produce); ok {
			p.Messages = slices.Clone(p.Messages)
		}
		if s, ok := any(&c).(*Settle); ok {
			s.Receipts = slices.Clone(s.Receipts)
		}
		out[i] = &c
	}
	return out
}
