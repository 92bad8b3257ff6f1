package sim

import (
	"bytes"
	"context"
	"hash/crc32"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// watchedMeta reports every record change to the model, with the states before and after. Mutations wrap it, so they
// cannot hide what they do.
type watchedMeta struct {
	meta.Store
	model *model
}

// change is a record before and after a request. nil means that the record is absent.
type change struct {
	key           meta.Key
	before, after meta.Record
}

func (s *watchedMeta) read(key meta.Key) meta.Record {
	item, err := s.Get(context.Background(), key)
	if err != nil {
		return nil
	}
	return item.Record
}

// Apply implements meta.Store.
func (s *watchedMeta) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	before := s.read(op.Target())
	res, err := s.Store.Apply(ctx, op)
	if err == nil {
		s.model.changed([]change{{op.Target(), before, s.read(op.Target())}})
	}
	return res, err
}

// Transact implements meta.Store.
func (s *watchedMeta) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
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

// cause identifies the request that is changing the store.
type cause struct {
	label string
	inst  *instance
	sent  time.Time
	late  bool
	// op is set if the request was a single op and not a transaction.
	op meta.Op
}

// sentMessage is the model's view of a message that a client produced.
type sentMessage struct {
	uid  string
	call *produceCall
	pos  int
	// states holds the message's state in each topic.
	states map[queue.TopicID]*messageState
	// edit is the number of the latest acknowledged edit, or 0.
	edit int
}

// messageState is the state of a message in one topic.
type messageState struct {
	waiting   bool
	entry     queue.EntryID
	placed    bool
	at        queue.MessageID
	cancelled bool
	expired   bool
	// removed means that the message was deleted along with its topic.
	removed bool
}

func (s *messageState) leftIndex() bool { return s.placed || s.cancelled || s.expired || s.removed }

// segmentLog is the expected content of a segment.
type segmentLog struct {
	id    queue.SegmentID
	topic queue.TopicID
	msgs  []loggedMessage
	refs  []placedRef
	// start is the first readable offset.
	start queue.Offset
	// truncatedTo is where a client's truncation or purge has made the segment begin. The compactor raises start later.
	truncatedTo queue.Offset
	// removed means that the topic was deleted and the compactor is removing the segment.
	removed bool
	// sizeCut is the latest truncation for the size limit.
	sizeCut sizeCut
}

// placedRef is a ref with the offset of its first message.
type placedRef struct {
	ref record.Ref
	off queue.Offset
}

// loggedMessage is a decoded message. uid is the unique name that its body begins with.
type loggedMessage struct {
	uid        string
	edit       int
	checksum   uint32 // of the whole body
	size       int
	visible    queue.Millis
	expires    queue.Millis
	key        string
	kind       string
	deadLetter bool // it was appended as a dead letter
	// dropped means that the compactor removed the message from its page.
	dropped bool
}

// claimOrigin is where and when a claim was created.
type claimOrigin struct {
	cursor meta.Key
	at     queue.Millis
	inst   *instance
}

// model is the expected state of the queue workload. Only the scheduler goroutine uses it. A new field also belongs in clone.
type model struct {
	w     *world
	cause cause

	sent   map[string]*sentMessage
	logs   map[queue.SegmentID]*segmentLog
	order  []queue.SegmentID
	topics map[queue.TopicID]*record.Topic
	subs   map[queue.SubscriptionID]*record.Subscription
	// claims holds the cursor of each claim, and its creation time by the claiming instance's clock.
	claims map[queue.ClaimID]claimOrigin
	// acked holds the offsets that clients have attempted to ack, by claim.
	acked map[queue.ClaimID]map[queue.Offset]bool
	// expiredAtSeek holds the messages whose claims had expired when a seek began.
	expiredAtSeek map[claimedMessage]bool
	// lastAppend is the head's LastAppend from before the append that is being checked.
	lastAppend queue.Millis
	// deadLettered holds the offsets that were moved to a dead-letter topic, by cursor.
	deadLettered map[meta.Key]map[queue.Offset]bool
	// compressed holds the messages that were stored in a compressed batch of several blocks, and compressedIDs lists
	// them in the order of their commits.
	compressed    map[queue.MessageID]*compressedOrigin
	compressedIDs []queue.MessageID
	// rates, undeliveredUses and fifoClaimed are empty unless the run has Rates.
	rates           map[rateID]*rateHistory
	undeliveredUses map[claimedMessage][]rateUse
	fifoClaimed     map[claimedByOp]bool
	// advances are the writes that may have left an entry of a leaf index too late.
	advances []advance
	// rollbacks counts the failovers that may have lost acknowledged writes.
	rollbacks int
	reclaim
	lineage
	operatorModel
}

func newModel(w *world) *model {
	return &model{
		w: w, sent: make(map[string]*sentMessage), logs: make(map[queue.SegmentID]*segmentLog),
		topics: make(map[queue.TopicID]*record.Topic), subs: make(map[queue.SubscriptionID]*record.Subscription),
		claims: make(map[queue.ClaimID]claimOrigin), acked: make(map[queue.ClaimID]map[queue.Offset]bool),
		deadLettered: make(map[meta.Key]map[queue.Offset]bool), reclaim: newReclaim(), lineage: newLineage(),
		compressed: make(map[queue.MessageID]*compressedOrigin), operatorModel: newOperatorModel(),
		expiredAtSeek: make(map[claimedMessage]bool),
		rates:         make(map[rateID]*rateHistory), undeliveredUses: make(map[claimedMessage][]rateUse), fifoClaimed: make(map[claimedByOp]bool),
	}
}

// Helper implements memblob.Reporter.
func (m *model) Helper() {}

// Errorf implements memblob.Reporter. The memory stores call it when a caller violates their contract.
func (m *model) Errorf(format string, args ...any) { m.w.violation("store rules", format, args...) }

func (m *model) state(uid string, topic queue.TopicID) *messageState {
	l := m.sent[uid]
	if l == nil {
		m.w.violation("content", "message %q was never produced", uid)
		l = &sentMessage{uid: uid, states: make(map[queue.TopicID]*messageState)}
		m.sent[uid] = l
	}
	s := l.states[topic]
	if s == nil {
		s = &messageState{}
		l.states[topic] = s
	}
	return s
}

// changed passes the changes of one request to the model of the current workload.
func (m *model) changed(all []change) {
	m.w.signals.noteWrite(m.cause)
	for _, c := range all {
		if leaf, ok := c.after.(*record.Cursor); ok && leaf.Shard() != "" {
			m.w.hasShards = true
		}
	}
	all = m.expandGroups(all)
	if s := m.w.scenario; s != nil {
		s.changed(all)
		return
	}
	if s := m.w.streams; s != nil {
		s.changed(all)
		return
	}
	m.checkChanges(all)
}

// checkChanges checks the changes of one request against the queue model.
func (m *model) checkChanges(all []change) {
	t := &txn{m: m, now: m.cause.inst.now()}
	for i := range all {
		c := &all[i]
		switch rec := latestRecord(c).(type) {
		case *record.Head:
			t.checkHead(c)
		case *record.Cursor:
			t.cursors = append(t.cursors, c)
		case *record.KeyList:
			if c.after != nil {
				t.checkKeyList(rec)
			}
		case *record.Delayed:
			t.noteDelayedEntry(c)
		case *record.RefPage:
			t.notePage(c)
		case *record.Lease:
			if before, ok := c.before.(*record.Lease); ok && !before.Free && before.Epoch == rec.Epoch {
				t.renewed = rec.Name
			}
		case *record.Payload:
			if c.after == nil {
				m.checkDeletion(rec.ID, true)
			}
		case *record.Topic:
			if c.after != nil {
				m.topics[rec.ID] = rec
				m.noteState(rec)
				m.noteTruncation(rec)
			}
		case *record.Segment:
			m.log(rec.ID).topic = rec.Topic
		case *record.Subscription:
			if c.after != nil {
				t.checkPosition(c)
				t.checkSeekStep(c)
				m.subs[rec.ID] = rec
				m.noteRates(rec)
			}
		}
	}
	if sub := t.pendingSeekOf(all); sub != nil {
		t.checkHandOver(sub)
	} else {
		t.checkCursors()
	}
	t.checkLeafIndexes(all)
	t.checkSegments(all)
	t.checkMergeIntent()
	t.checkCombined()
	t.checkTotals(all)
}

// log returns the log of a segment, and creates an empty one if necessary.
func (m *model) log(id queue.SegmentID) *segmentLog {
	log := m.logs[id]
	if log == nil {
		log = &segmentLog{id: id}
		m.logs[id] = log
		m.order = append(m.order, id)
	}
	return log
}

func latestRecord(c *change) meta.Record {
	if c.after != nil {
		return c.after
	}
	return c.before
}

// read decodes the messages of a ref from the stores. On failure it returns a description of the problem.
func (m *model) read(ref *record.Ref) ([]loggedMessage, string) {
	data, what := m.bytes(ref)
	if what != "" {
		return nil, what
	}
	return decode(ref, data)
}

// decode is like read, but is given the bytes of the ref.
func decode(ref *record.Ref, data []byte) ([]loggedMessage, string) {
	if ref.Kind == record.RefPayload {
		msg := messageOf(ref.Key, data)
		msg.visible, msg.expires, msg.kind = ref.VisibleAt(), ref.MinExpires, kindIn(ref.Headers)
		return []loggedMessage{msg}, ""
	}
	r, err := batch.Open(data)
	if err != nil {
		return nil, "its batch is corrupt: " + err.Error()
	}
	if err := r.Seek(int(ref.First), int(ref.Count)); err != nil {
		return nil, "its run is not in its batch: " + err.Error()
	}
	var out []loggedMessage
	var rec batch.Record
	for r.Next(&rec) {
		msg := messageOf(rec.Key, rec.Body)
		msg.visible, msg.expires, msg.kind = ref.VisibleAt(), expiryOf(ref, &rec), kindIn(ref.Headers, rec.Headers)
		out = append(out, msg)
	}
	if r.Err() != nil {
		return nil, "its batch is corrupt: " + r.Err().Error()
	}
	return out, ""
}

func (m *model) bytes(ref *record.Ref) ([]byte, string) {
	ctx := context.Background()
	if !ref.Inline {
		data, err := m.w.rawBlobs.Get(ctx, ref.Object, blob.Span{Pos: ref.Pos, Len: ref.Len}, nil)
		if err != nil {
			return nil, "its object is missing: " + err.Error()
		}
		return data, ""
	}
	p, _, err := meta.Fetch[*record.Payload](ctx, m.w.rawMeta, record.PayloadKey(ref.Object))
	if err != nil {
		return nil, "its payload is missing: " + err.Error()
	}
	if ref.Pos+ref.Len > int64(len(p.Data)) {
		return nil, "its payload is too short"
	}
	return slices.Clone(p.Data[ref.Pos : ref.Pos+ref.Len]), ""
}

// expiryOf implements the expiry rule of docs/internals/formats.md independently, to check the product's
// implementation.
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

// messageOf returns the part of a loggedMessage that follows from its key and body.
func messageOf(key, body []byte) loggedMessage {
	uid, edit := uidOf(body)
	return loggedMessage{uid: uid, edit: edit, checksum: crc32.ChecksumIEEE(body), size: len(body), key: string(key)}
}

// sameBody reports whether two messages have the same body.
func (msg *loggedMessage) sameBody(other *loggedMessage) bool {
	return msg.uid == other.uid && msg.edit == other.edit && msg.checksum == other.checksum
}

// uidOf parses the message UID and the edit number at the start of a body such as "m12.3~4|...".
func uidOf(body []byte) (string, int) {
	head, _, _ := bytes.Cut(body, []byte("|"))
	uid, edit, _ := strings.Cut(string(head), "~")
	n := 0
	for _, c := range edit {
		n = 10*n + int(c-'0')
	}
	return uid, n
}

func (w *world) background() context.Context { return context.Background() }

// checkNotRejected checks that a message that was just stored had not been rejected.
func (m *model) checkNotRejected(uid string) {
	l := m.sent[uid]
	if l == nil || l.call == nil {
		return
	}
	if l.call.rejected(l.pos) {
		m.w.violation("rejected", "%s was rejected, but is now stored (late: %v)", uid, m.cause.late)
	}
}

// Names for two specific causes of duplicate appends, which make a finding easier to diagnose.
const (
	// ruleSwitched applies if a topic's default_delay changed from or to 0 between two attempts of an idempotent call,
	// so that one attempt goes to the segments and the other to the delayed index.
	ruleSwitched = "append once: default_delay changed between attempts"
	// ruleRolled applies if an append arrived again within its deadline, after the first copy was rolled out of the
	// tail.
	ruleRolled = "append once: again after a roll"
)

// duplicateRule returns the name of the rule that a duplicate message violates.
func (m *model) duplicateRule(uid string, s *messageState) string {
	l := m.sent[uid]
	switch {
	case l == nil || l.call == nil:
	case m.w.load.delayChanged[l.call.p.topic.name]:
		return ruleSwitched
	case m.cause.late && s.placed && m.withinDeadline():
		head, _, err := meta.Fetch[*record.Head](m.w.background(), m.w.rawMeta, record.HeadKey(s.at.Segment))
		if err == nil && s.at.Offset < head.TailFirst {
			return ruleRolled
		}
	}
	return "append once"
}

// withinDeadline reports whether the append that is being checked arrived within its deadline and had no SeenFrom.
func (m *model) withinDeadline() bool {
	a, ok := m.cause.op.(record.Append)
	return ok && a.SeenFrom == nil && m.lastAppend <= a.Deadline
}

// checkEdit checks that a message includes the latest acknowledged edit.
func (m *model) checkEdit(msg *loggedMessage) {
	if l := m.sent[msg.uid]; l != nil && msg.edit < l.edit {
		m.w.violation("edit", "%s has edit %d, but edit %d was acknowledged", msg.uid, msg.edit, l.edit)
	}
}

// checkBody checks that a message that was never edited has the body that its producer sent.
func (m *model) checkBody(msg *loggedMessage) {
	if l := m.sent[msg.uid]; l != nil && l.call != nil && msg.edit == 0 && msg.checksum != crc32.ChecksumIEEE(l.call.messages[l.pos].Body) {
		m.w.violation("content", "%s is stored with a different body than was produced", msg.uid)
	}
}

// checkRouting checks that a message's key is within the slot range of its segment.
func (m *model) checkRouting(a *appendedMsg) {
	if a.msg.key == "" {
		return
	}
	head, _, err := meta.Fetch[*record.Head](m.w.background(), m.w.rawMeta, record.HeadKey(a.log.id))
	if err == nil && !head.Range.Contains(queue.SlotOf([]byte(a.msg.key))) {
		m.w.violation("routing", "%s with key %q does not belong to %s of %s", a.msg.uid, a.msg.key, a.log.id, head.Range)
	}
}

// checkTail compares a head's tail with the log.
func (m *model) checkTail(log *segmentLog, h *record.Head) {
	m.checkRefs(log, h.TailFirst, h.Tail)
}

// checkRefs compares refs that start at offset off with the log.
func (m *model) checkRefs(log *segmentLog, off queue.Offset, refs []record.Ref) {
	i := len(log.refs)
	for i > 0 && log.refs[i-1].off >= off {
		i--
	}
	for j := range refs {
		if i+j >= len(log.refs) || log.refs[i+j].off != off || !log.refs[i+j].ref.Same(&refs[j]) {
			m.w.violation("log", "%s-%d does not hold what was committed there", log.id, off)
			return
		}
		off += queue.Offset(refs[j].Count)
	}
}

// checkPages compares the pages for the readable part of [from, to) with the log.
func (m *model) checkPages(log *segmentLog, from, to queue.Offset) {
	from = max(from, log.start)
	if from >= to {
		return
	}
	for from < to {
		page := m.pageAt(log.id, from)
		if page == nil {
			m.w.violation("log", "%s-%d was rolled, but no page holds it", log.id, from)
			return
		}
		m.checkRefs(log, page.First, page.Refs)
		from = page.Next()
	}
	if from != to {
		m.w.violation("log", "pages of %s end at %d, want %d", log.id, from, to)
	}
}

// audit compares everything in the stores with the model.
func (m *model) audit() {
	if m.w.opts.Streams || m.w.scenario != nil && m.w.database == nil {
		return // their models keep no refs, and read everything at the end instead
	}
	ctx := m.w.background()
	m.w.count("audits")
	for _, id := range m.order {
		log := m.logs[id]
		if log.removed {
			continue
		}
		h, _, err := meta.Fetch[*record.Head](ctx, m.w.rawMeta, record.HeadKey(id))
		if err != nil {
			if len(log.msgs) > 0 {
				m.w.violation("log", "the head of %s is gone: %v", id, err)
			}
			continue
		}
		if int(h.Next) != len(log.msgs) {
			m.w.violation("log", "%s ends at %d, but %d messages were committed", id, h.Next, len(log.msgs))
		}
		m.checkPages(log, h.Start, h.TailFirst)
		m.checkTail(log, h)
		for i := range log.refs {
			if m.bytesMayBeGone(log, &log.refs[i]) {
				continue
			}
			if _, what := m.bytes(&log.refs[i].ref); what != "" {
				m.w.violation("durable", "%s-%d: %s", id, log.refs[i].off, what)
			}
		}
	}
	for _, id := range sortedKeys(m.topics) {
		if m.topics[id].State == record.TopicOpen {
			m.checkRing(id)
		}
	}
}
