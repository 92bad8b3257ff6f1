package sim

import (
	"context"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// watched reports every change of the records to the model, as the states before and after: a mutation above it cannot
// hide what it does.
type watched struct {
	meta.Store
	model *model
}

// change is a record before and after; nil for absent.
type change struct {
	key           meta.Key
	before, after meta.Record
}

func (s *watched) read(key meta.Key) meta.Record {
	item, err := s.Get(context.Background(), key)
	if err != nil {
		return nil
	}
	return item.Record
}

// Apply implements meta.Store.
func (s *watched) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	before := s.read(op.Target())
	res, err := s.Store.Apply(ctx, op)
	if err == nil {
		s.model.changed([]change{{op.Target(), before, s.read(op.Target())}})
	}
	return res, err
}

// Transact implements meta.Store.
func (s *watched) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	changes := make([]change, len(ops))
	for i, op := range ops {
		changes[i] = change{key: op.Target(), before: s.read(op.Target())}
	}
	res, err := s.Store.Transact(ctx, ops)
	if err == nil {
		for i := range changes {
			changes[i].after = s.read(changes[i].key)
		}
		s.model.changed(changes)
	}
	return res, err
}

// cause says whose request changes the truth.
type cause struct {
	label string
	inst  *instance
	late  bool
	// op is what was asked for, if it was one op.
	op meta.Op
}

// sentMessage is one message that a client gave away, and what is known of it.
type sentMessage struct {
	uid  string
	call *produceCall
	pos  int
	// topic is the id of the topic that a state below is of.
	states map[queue.TopicID]*state
	// edit is the newest edit that was acknowledged, 0 for none.
	edit int
}

// state is where a message is in one topic.
type state struct {
	waiting   bool
	entry     queue.EntryID
	placed    bool
	at        queue.MessageID
	cancelled bool
	expired   bool
	// removed: it went with its topic.
	removed bool
}

func (s *state) over() bool { return s.placed || s.cancelled || s.expired || s.removed }

// segmentLog is what a segment holds, message by message.
type segmentLog struct {
	id    queue.SegmentID
	topic queue.TopicID
	msgs  []logged
	refs  []placedRef
	// start is the first offset that is readable.
	start queue.Offset
	// removed: its topic was deleted and the compactor takes it away.
	removed bool
}

type placedRef struct {
	ref record.Ref
	off queue.Offset
}

type logged struct {
	uid        string
	edit       int
	visible    queue.Millis
	expires    queue.Millis
	key        string
	kind       string
	deadLetter bool // it came as a dead letter
	// dropped: a compactor has taken it out of its page.
	dropped bool
}

// made is how a claim came to be.
type made struct {
	cursor meta.Key
	at     queue.Millis
}

// model is the expected state. Only the scheduler uses it.
type model struct {
	w     *world
	cause cause

	sent   map[string]*sentMessage
	logs   map[queue.SegmentID]*segmentLog
	order  []queue.SegmentID
	topics map[queue.TopicID]*record.Topic
	subs   map[queue.SubscriptionID]*record.Subscription
	// claims is which cursor a claim was made in, and when by its maker's clock.
	claims map[queue.ClaimID]made
	// acked is what clients asked to ack, by claim.
	acked map[queue.ClaimID]map[queue.Offset]bool
	// lastAppend is the head's before the append under judgement.
	lastAppend queue.Millis
	// deadLettered is what went to dead-letter topics, by cursor.
	deadLettered map[meta.Key]map[queue.Offset]bool
	reclaim
	lineage
}

func newModel(w *world) *model {
	return &model{
		w: w, sent: make(map[string]*sentMessage), logs: make(map[queue.SegmentID]*segmentLog),
		topics: make(map[queue.TopicID]*record.Topic), subs: make(map[queue.SubscriptionID]*record.Subscription),
		claims: make(map[queue.ClaimID]made), acked: make(map[queue.ClaimID]map[queue.Offset]bool),
		deadLettered: make(map[meta.Key]map[queue.Offset]bool), reclaim: newReclaim(), lineage: newLineage(),
	}
}

// Helper implements memblob.Reporter.
func (m *model) Helper() {}

// Errorf implements memblob.Reporter: the memory stores found a broken rule.
func (m *model) Errorf(format string, args ...any) { m.w.find("store rules", format, args...) }

func (m *model) state(uid string, topic queue.TopicID) *state {
	l := m.sent[uid]
	if l == nil {
		m.w.find("content", "a message %q that nobody sent", uid)
		l = &sentMessage{uid: uid, states: make(map[queue.TopicID]*state)}
		m.sent[uid] = l
	}
	s := l.states[topic]
	if s == nil {
		s = &state{}
		l.states[topic] = s
	}
	return s
}

// changed checks what one request changed.
func (m *model) changed(all []change) {
	if s := m.w.scenario; s != nil {
		s.changed(all)
		return
	}
	if s := m.w.streams; s != nil {
		s.changed(all)
		return
	}
	m.judge(all)
}

// judge holds what one request changed to the model of queues.
func (m *model) judge(all []change) {
	t := &txn{m: m, now: m.cause.inst.now()}
	for i := range all {
		c := &all[i]
		switch rec := present(c).(type) {
		case *record.Head:
			t.head(c)
		case *record.Cursor:
			t.cursors = append(t.cursors, c)
		case *record.Delayed:
			t.entry(c)
		case *record.RefPage:
			t.page(c)
		case *record.Payload:
			if c.after == nil {
				m.deleted(rec.ID, true)
			}
		case *record.Topic:
			if c.after != nil {
				m.topics[rec.ID] = rec
				m.noteState(rec)
			}
		case *record.Segment:
			m.log(rec.ID).topic = rec.Topic
		case *record.Subscription:
			if c.after != nil {
				t.position(c)
				m.subs[rec.ID] = rec
			}
		}
	}
	t.judgeCursors()
	t.shape(all)
	t.merged()
	t.settle()
}

// log finds what a segment holds; a new one holds nothing.
func (m *model) log(id queue.SegmentID) *segmentLog {
	log := m.logs[id]
	if log == nil {
		log = &segmentLog{id: id}
		m.logs[id] = log
		m.order = append(m.order, id)
	}
	return log
}

func present(c *change) meta.Record {
	if c.after != nil {
		return c.after
	}
	return c.before
}

// read decodes the messages of a ref from the truth.
func (m *model) read(ref *record.Ref) ([]logged, string) {
	data, what := m.bytes(ref)
	if what != "" {
		return nil, what
	}
	if ref.Kind == record.RefPayload {
		uid, edit := uidOf(data)
		return []logged{{uid: uid, edit: edit, visible: ref.VisibleAt(), expires: ref.MinExpires, key: string(ref.Key), kind: kindIn(ref.Headers)}}, ""
	}
	r, err := batch.Open(data)
	if err != nil {
		return nil, "its batch is damaged: " + err.Error()
	}
	if err := r.Seek(int(ref.First), int(ref.Count)); err != nil {
		return nil, "its run is not in its batch: " + err.Error()
	}
	var out []logged
	var rec batch.Record
	for r.Next(&rec) {
		uid, edit := uidOf(rec.Body)
		out = append(out, logged{uid: uid, edit: edit, visible: ref.VisibleAt(), expires: expiryOf(ref, &rec), key: string(rec.Key), kind: kindIn(ref.Headers, rec.Headers)})
	}
	if r.Err() != nil {
		return nil, "its batch is damaged: " + r.Err().Error()
	}
	return out, ""
}

func (m *model) bytes(ref *record.Ref) ([]byte, string) {
	ctx := context.Background()
	if !ref.Inline {
		data, err := m.w.bodies.Get(ctx, ref.Object, blob.Span{Pos: ref.Pos, Len: ref.Len}, nil)
		if err != nil {
			return nil, "its object is not there: " + err.Error()
		}
		return data, ""
	}
	p, _, err := meta.Fetch[*record.Payload](ctx, m.w.truth, record.PayloadKey(ref.Object))
	if err != nil {
		return nil, "its payload is not there: " + err.Error()
	}
	if ref.Pos+ref.Len > int64(len(p.Data)) {
		return nil, "its payload is too short"
	}
	return slices.Clone(p.Data[ref.Pos : ref.Pos+ref.Len]), ""
}

// expiryOf is the rule of docs/internals/formats.md, said again here so that the code's own is checked by it.
func expiryOf(ref *record.Ref, rec *batch.Record) queue.Millis {
	switch {
	case ref.MinExpires == ref.MaxExpires:
		return ref.MinExpires
	case rec.TTL > 0:
		return ref.Created.Add(rec.CreatedDelta + rec.TTL)
	case ref.DefaultTTL > 0:
		return ref.Created.Add(rec.CreatedDelta) + queue.Millis(ref.DefaultTTL)
	}
	return 0
}

// uidOf reads the id, and the number of the edit, that a body begins with: "m12.3~4|...".
func uidOf(body []byte) (string, int) {
	head, _, _ := strings.Cut(string(body), "|")
	uid, edit, _ := strings.Cut(head, "~")
	n := 0
	for _, c := range edit {
		n = 10*n + int(c-'0')
	}
	return uid, n
}
