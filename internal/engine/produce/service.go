package produce

import (
	"context"
	"fmt"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Topics finds topics by name. *topics.Service is one.
type Topics interface {
	// Open gives a cached map of the topic; no store call where the cache has it.
	Open(ctx context.Context, name string) (*topics.Map, error)
	// Reload is Open without the cache.
	Reload(ctx context.Context, name string) (*topics.Map, error)
	// Refresh reads the topic of a map anew.
	Refresh(ctx context.Context, m *topics.Map) (*topics.Map, error)
	// ObserveCommit looks at a head that a commit left.
	ObserveCommit(ctx context.Context, m *topics.Map, head *record.Head, first queue.Offset, pressed bool)
	// ExpectDelayed makes claims look for delayed messages until a time.
	ExpectDelayed(ctx context.Context, m *topics.Map, until queue.Millis) error
	// KeepDraining makes sure that the entries of the delayed index will be promoted, unless a seal has closed the topic.
	KeepDraining(ctx context.Context, m *topics.Map) (held bool, err error)
	// AddDelayShards doubles the shards of the delayed index; not more if there may be no more.
	AddDelayShards(ctx context.Context, m *topics.Map) (more bool, err error)
}

// Deps are what the service stands on; all are required but Produced and Presigner, without which Uploads is
// refused.
type Deps struct {
	Meta      meta.Store
	Blob      blob.Store
	Presigner blob.Presigner
	Log       *segment.Log
	Topics    Topics
	Hub       *notify.Hub
	IDs       *queue.IDs
	Clock     queue.Clock
	// Produced hears how many messages were stored, but not of those that a retry finds there; it may be nil.
	Produced func(topic queue.TopicID, messages int)
	// Payloads says whether the store deletes payload records by itself.
	Payloads record.PayloadExpiry
}

// Service takes messages in. Safe for concurrent use.
type Service struct {
	Deps
	producers producerPool
}

// New makes the service.
func New(d Deps) *Service { return &Service{Deps: d} }

// Produce takes messages one by one: it encodes, stores and commits them. The answer covers every
// message; one that was refused does not fail the others. An error is of the call as a whole:
// nothing was taken, unless its kind is OutcomeUnknown. A nil error with an Err in every run is
// possible too.
func (s *Service) Produce(ctx context.Context, req Request) (Result, error) {
	if err := checkCount("messages", len(req.Messages), queue.MaxBatchRecords); err != nil {
		return Result{}, err
	}
	return s.take(ctx, order{req.Topic, req.Idempotency, req.Fence, req.ExpectedOffset}, func(c *call) error { return c.planMessages(req) })
}

// ProduceBatch takes one encoded batch, as it is. Positions in the answer are the batch's. Errors are
// as for Produce; a batch that does not decode is KindInvalid with CodeInvalidArgument.
func (s *Service) ProduceBatch(ctx context.Context, req BatchRequest) (Result, error) {
	return s.take(ctx, order{req.Topic, req.Idempotency, req.Fence, req.ExpectedOffset}, func(c *call) error { return c.planBatch(req.Data) })
}

// References takes uploaded objects. It checks that each is there, and its size, checksum and (for a
// batch file) index; it reads no payload. Positions in the answer count messages: a reference to a
// payload is one, a batch file as many as it has records, in the order of the call.
func (s *Service) References(ctx context.Context, req ReferencesRequest) (Result, error) {
	if err := checkCount("references", len(req.References), queue.MaxReferences); err != nil {
		return Result{}, err
	}
	return s.take(ctx, order{req.Topic, req.Idempotency, req.Fence, req.ExpectedOffset}, func(c *call) error { return c.planReferences(ctx, req) })
}

func checkCount(field string, n, limit int) error {
	if n == 0 {
		return queue.Invalid(field, nil, "is empty")
	}
	if n > limit {
		return queue.Invalid(field, limit, "has %d entries, more than %d", n, limit)
	}
	return nil
}

// call is one produce call under way.
type call struct {
	*Service
	order
	// named are the segments of order.expected, by id.
	named []*record.Segment
	topic *topics.Map
	guard *guarded
	// nonce identifies the call: refs, entries and the slot of keyless messages derive from it.
	nonce             [16]byte
	created, deadline queue.Millis
	// times are what decides over delays and expiries: the topic's, or those of the call's first try.
	times record.MessageTimes
	// again: an earlier try of the same guarded call may have committed parts of it.
	again bool
	// delays: some of the call's messages have a delay, those that are refused included: tries may differ in these.
	delays bool
	// delayed: some of the call's messages go to the delayed index. fencing: the call appends nothing, and keeps out
	// what others may append of it.
	delayed, fencing bool
	// dedups: some messages have dedup ids that count. only, unless nil, says which messages are to be stored.
	dedups bool
	only   []bool
	// dedupSince is the request's DedupSince.
	dedupSince queue.Millis

	units []*unit
	// object is the concatenated batches of the call, if it has any of its own.
	object []byte
	// payload is set once the object was put: inline record, or nil for a blob.
	payload *record.Payload

	// results has one entry per message, in the call's order.
	results []result
}

// takeAt carries a call out on one topic: guard, plan, store, commit, answer.
func (s *Service) takeAt(ctx context.Context, m *topics.Map, o order, plan func(*call) error) (Result, error) {
	began := s.Clock.Millis()
	c := &call{Service: s, order: o, topic: m, nonce: s.IDs.Nonce(), created: began, times: m.Topic.Config.Times()}
	if err := c.turnAway(ctx); err != nil {
		return Result{}, err
	}
	if err := c.findNamed(ctx); err != nil {
		return Result{}, err
	}
	if answer, done, err := c.begin(ctx, o.Idempotency); err != nil || done {
		return answer, err
	}
	now := s.Clock.Millis()
	if now.Sub(began) > queue.MaxCommitDelay {
		// The process stood still. What is committed under the time of so long ago is taken for older than its bytes, which
		// would pass for bytes that no commit leads to, and be deleted.
		c.abandon(ctx)
		return Result{}, tookTooLong(o.name)
	}
	c.deadline = now.Add(queue.CommitTimeout)
	caller := ctx
	ctx, cancel := context.WithTimeout(ctx, queue.CommitTimeout)
	defer cancel()
	if err := c.run(ctx, plan); err != nil {
		c.abandon(ctx)
		return Result{}, late(caller, err)
	}
	for i := range c.results {
		c.results[i].err = late(caller, c.results[i].err)
	}
	answer := c.answer()
	c.finish(ctx, answer)
	return answer, nil
}

// report tells Produced of messages that this try has stored.
func (c *call) report(parts []part) {
	if c.Produced == nil {
		return
	}
	n := 0
	for _, p := range parts {
		n += p.count
	}
	c.Produced(c.topic.ID(), n)
}

func tookTooLong(topic string) error {
	return &queue.Error{Op: "produce", Subject: topic, Kind: queue.KindUnavailable, Message: "the call took too long and is void"}
}

// late words the end of a call whose time for the commit was up, while its caller still waits. A store's call that
// may have taken effect ends as OutcomeUnknown, not as Canceled: here nothing was appended.
func late(caller context.Context, err error) error {
	if caller.Err() != nil || !queue.Is(err, queue.KindCanceled) {
		return err
	}
	return &queue.Error{Op: "produce", Kind: queue.KindUnavailable, Message: fmt.Sprintf("the stores did not answer within %v; nothing was appended", queue.CommitTimeout), Err: err}
}

// run plans the call and carries it out; anew if it turns out that an earlier try went by other terms.
func (c *call) run(ctx context.Context, plan func(*call) error) error {
	for range maxPlans {
		switch again, err := c.once(ctx, plan); {
		case err != nil:
			return err
		case again:
		case c.conditional():
			return c.firstError()
		default:
			return c.turnedAway()
		}
	}
	return underWay(c.topic.Name, nil)
}

// maxPlans bounds how often a call is planned: as the topic says, as a fence tells that it is to be, as another try was
// faster to note, and as a fence that came too late makes it.
const maxPlans = 5

func (c *call) once(ctx context.Context, plan func(*call) error) (again bool, err error) {
	c.units, c.object, c.payload, c.results, c.delays, c.dedups = nil, nil, nil, nil, false, false
	if c.guard != nil && c.barred() != nil {
		return false, c.recall(ctx, plan)
	}
	if err := plan(c); err != nil || c.conditional() && c.firstError() != nil {
		return false, err
	}
	now, later := c.destinations()
	c.delayed = len(later) > 0
	if again, err := c.agree(ctx, plan); err != nil || again {
		return again, err
	}
	if c.dedups {
		return false, c.deduplicate(ctx, plan)
	}
	rolls := c.rolls(now)
	if err := c.putBytes(ctx, now, later, len(rolls) > 0); err != nil {
		return false, err
	}
	if len(later) > 0 {
		if err := c.putDelayed(ctx, later); err != nil {
			return false, err
		}
	}
	c.await(ctx, rolls)
	c.commit(ctx, now)
	if g := c.guard; g != nil && g.fenced.Swap(false) {
		g.differ = true
		return true, nil
	}
	c.Hub.Signal(c.topic.ID())
	return false, nil
}
