package sim

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/history"
)

type idempotencyKind uint8

const (
	notIdempotent idempotencyKind = iota
	bySequence
	byKey
)

// producer is a client that makes one produce call at a time.
type producer struct {
	id          string
	topic       *topicSpec
	idempotency idempotencyKind
	seq         uint64
	busy        bool
	// bursts means that the producer sends its requests in bursts with others (see groups.go).
	bursts bool
	// inLargeGroups means that the producer sends only in large bursts (see groups_large.go).
	inLargeGroups bool
	// call is the call to retry, or nil if the last call is finished.
	call *produceCall
	// last holds the ID of the last acknowledged message, by model.rollbacks, topic and key.
	last map[string]queue.MessageID
}

type produceForm uint8

const (
	asMessages produceForm = iota
	asBatch
	asPayloads
	asBatchFile
)

// produceCall is one produce call, with all its attempts.
type produceCall struct {
	p           *producer
	number      int
	began       time.Time
	form        produceForm
	messages    []produce.Message
	idempotency produce.Idempotency
	data        []byte // the encoded batch
	objects     []string
	attempts    int
	// pending is the number of attempts in progress.
	pending int
	// outcomes holds what is known about each message. ids holds the IDs of those that were acknowledged with an
	// offset.
	outcomes []messageOutcome
	ids      map[int]queue.MessageID
	// groupedIn is the last segment to which a group appended messages of the call.
	groupedIn queue.SegmentID
	// recorded is nil unless the run is recorded.
	recorded *history.Pending[history.Produce]
}

// messageOutcome summarizes the responses of all attempts for one message.
type messageOutcome struct {
	uid              string
	acked, uncertain bool
}

// rejected reports whether all attempts have ended and each one rejected the message, which must then not be stored.
func (c *produceCall) rejected(pos int) bool {
	f := c.outcomes[pos]
	return c.attempts > 0 && c.pending == 0 && !f.acked && !f.uncertain
}

// mayRetry reports whether the client may make another attempt. A retry after the idempotency window would count as a new
// call, so it stops well before that.
func (c *produceCall) mayRetry() bool {
	return c.attempts <= 6 && time.Since(c.began) <= queue.IdempotencyWindow/2
}

func (l *workload) produce() bool {
	if len(l.bursting) > 0 && l.w.rng.IntN(2) == 0 {
		return l.produceBurst()
	}
	p := pick(l, l.producers)
	// Most scenarios have their own consumers, and would never ack what the poll receives.
	handoffs := (l.w.scenario == nil || l.w.database != nil) && l.w.profile.cacheWrites && l.w.profile.commitInterval == 0
	if handoffs && !p.busy && l.w.rng.IntN(4) == 0 {
		return l.produceToWaitingPoll(p)
	}
	return l.produceAs(p)
}

// produceAs starts a producer's next attempt, unless it is busy.
func (l *workload) produceAs(p *producer) bool {
	if p.busy {
		return false
	}
	if p.call == nil || !p.call.mayRetry() {
		p.call = l.newCall(p)
	}
	p.busy = true
	l.attemptProduce(p.call)
	return true
}

func (l *workload) newCall(p *producer) *produceCall {
	rng := l.w.rng
	l.calls++
	c := &produceCall{p: p, number: l.calls, began: time.Now(), ids: make(map[int]queue.MessageID)}
	n := 1
	if rng.IntN(2) == 0 {
		n = 1 + rng.IntN(12)
	}
	// In one run out of 16, some calls have messages that become due one by one, so that promotions write pages.
	apart := l.w.opts.Seed%16 == 5 && l.calls%8 == 0
	if apart {
		n = 40 + rng.IntN(80)
	}
	pad := 0
	if rng.IntN(8) == 0 {
		pad = 9000 / n
	}
	if l.w.profile.retention && rng.IntN(3) == 0 {
		pad = 80_000 / n // so that some topics exceed their size limit
	}
	c.form = []produceForm{asMessages, asMessages, asMessages, asBatch, asPayloads, asBatchFile}[rng.IntN(6)]
	if c.form == asPayloads {
		n = min(n, 4)
	}
	for i := range n {
		uid := fmt.Sprintf("m%d.%d", c.number, i)
		m := produce.Message{Body: []byte(uid + "|" + strings.Repeat("x", pad+rng.IntN(20)))}
		if rng.IntN(3) > 0 {
			m.Key = l.drawKey()
		}
		if rng.IntN(4) == 0 {
			m.HasDelay, m.Delay = true, time.Duration(rng.IntN(4)*rng.IntN(12))*time.Second
		}
		if apart {
			m.HasDelay, m.Delay = true, time.Duration(i+1)*time.Millisecond
		}
		if rng.IntN(6) == 0 {
			m.TTL = time.Duration(1+rng.IntN(40)) * time.Second
		}
		if rng.IntN(6) == 0 {
			m.Headers = map[string]string{"h": uid}
		}
		c.messages = append(c.messages, m)
	}
	if l.w.distributes() {
		l.addBacklog(c)
	}
	if l.w.frequent(Floods) {
		l.flood(c)
	}
	if l.w.frequent(Compression) {
		l.inflate(c)
	}
	if l.w.frequent(LongCalls) {
		l.lengthen(c)
	}
	if p.bursts || l.w.peers != nil && rng.IntN(2) == 0 {
		l.makeGroupable(c)
	}
	if p.inLargeGroups {
		l.makeLargeGroupMember(c)
	}
	l.register(c)
	return c
}

// register completes a call whose messages are chosen, and tells the model about them.
func (l *workload) register(c *produceCall) {
	l.setIdempotency(c)
	if c.form == asBatch || c.form == asBatchFile {
		l.encode(c)
	}
	for i, m := range c.messages {
		uid, _ := uidOf(m.Body)
		c.outcomes = append(c.outcomes, messageOutcome{uid: uid})
		l.w.model.sent[uid] = &sentMessage{uid: uid, call: c, pos: i, states: make(map[queue.TopicID]*messageState)}
	}
	l.w.rec.beginProduce(c)
}

func (l *workload) setIdempotency(c *produceCall) {
	switch p := c.p; p.idempotency {
	case bySequence:
		p.seq++
		c.idempotency = produce.Idempotency{ProducerID: p.id, Sequence: p.seq}
	case byKey:
		sum := sha256.Sum256(c.messages[0].Body)
		c.idempotency = produce.Idempotency{IdempotencyKey: fmt.Sprintf("%s-%d", p.id, c.number), BodyHash: hex.EncodeToString(sum[:])}
	case notIdempotent:
	}
}

// encode builds the call's batch, and reorders c.messages to match, because responses use the order of the batch.
func (l *workload) encode(c *produceCall) {
	enc := batch.NewEncoder(batch.Options{Codec: batch.Codec(l.w.rng.IntN(2))})
	nonce := [16]byte{}
	for i := range nonce {
		nonce[i] = byte(l.w.rng.IntN(256))
	}
	keyless := queue.SlotOf(nonce[:])
	for i := range c.messages {
		m := &c.messages[i]
		headers, _ := batch.MakeHeaders(m.Headers) // the headers are known to be valid
		rec := &batch.Record{Slot: keyless, Key: m.Key, Headers: headers, Body: m.Body, Delay: m.Delay, HasDelay: m.HasDelay, TTL: m.TTL}
		if len(m.Key) > 0 {
			rec.Slot = queue.SlotOf(m.Key)
		}
		if err := enc.Add(rec); err != nil {
			l.w.violation("simulator", "encode record: %v", err)
		}
	}
	data, err := enc.Finish(nil, nonce)
	if err != nil {
		l.w.violation("simulator", "encode batch: %v", err)
	}
	c.data = data
	sorted := make([]produce.Message, len(c.messages))
	for i, k := range enc.Order() {
		sorted[i] = c.messages[k]
	}
	c.messages = sorted
}

// attemptProduce makes one attempt of a call. Like a well-behaved client, it repeats the same request with the same idempotency
// fields.
func (l *workload) attemptProduce(c *produceCall) {
	c.attempts++
	c.pending++
	l.w.countRetry(c)
	inst := l.instance()
	var res produce.Result
	topic := c.p.topic.name
	what := fmt.Sprintf("produce %s to %s: call %d, %d messages, form %d, guard %d", c.p.id, topic, c.number, len(c.messages), c.form, c.p.idempotency)
	l.w.begin(inst, what, func(ctx context.Context) (err error) {
		switch c.form {
		case asMessages:
			res, err = inst.system.Produce.Produce(ctx, produce.Request{Topic: topic, Messages: c.messages, Idempotency: c.idempotency})
		case asBatch:
			res, err = inst.system.Produce.ProduceBatch(ctx, produce.BatchRequest{Topic: topic, Data: bytes.Clone(c.data), Idempotency: c.idempotency})
		default:
			res, err = l.submit(ctx, inst, c)
		}
		return err
	}, func(o *op) {
		c.pending--
		c.p.busy = c.pending > 0
		l.checkProduce(o, c, res)
	})
}

// submit uploads the call's objects, unless an earlier attempt has done so, and submits references to them.
func (l *workload) submit(ctx context.Context, inst *instance, c *produceCall) (produce.Result, error) {
	var bodies [][]byte
	if c.form == asBatchFile {
		bodies = [][]byte{c.data}
	} else {
		for i := range c.messages {
			bodies = append(bodies, c.messages[i].Body)
		}
	}
	if c.objects == nil {
		terms := make([]blob.Expected, len(bodies))
		for i, b := range bodies {
			terms[i] = blob.Expected{Size: int64(len(b))}
		}
		places, err := inst.system.Produce.Uploads(ctx, c.p.topic.name, terms)
		if err != nil {
			return produce.Result{}, err
		}
		objects := make([]string, len(places))
		client := &blobNet{l.w.net, l.w.clients}
		for i := range places {
			objects[i] = places[i].Object
			if _, err := client.Put(ctx, objects[i], bytes.NewReader(bodies[i]), terms[i]); err != nil {
				return produce.Result{}, &queue.Error{Op: "upload", Kind: queue.KindUnavailable, Err: err}
			}
		}
		c.objects = objects
	}
	req := produce.ReferencesRequest{Topic: c.p.topic.name, Idempotency: c.idempotency}
	for i, object := range c.objects {
		ref := produce.Reference{Object: object, Batch: c.form == asBatchFile}
		if !ref.Batch {
			m := &c.messages[i]
			ref.Key, ref.Headers, ref.Delay, ref.HasDelay, ref.TTL = m.Key, m.Headers, m.Delay, m.HasDelay, m.TTL
		}
		req.References = append(req.References, ref)
	}
	return inst.system.Produce.References(ctx, req)
}

// checkProduce compares a response with the stores, and decides whether the client retries.
func (l *workload) checkProduce(o *op, c *produceCall, res produce.Result) {
	again, err := false, o.err
	settle := func(pos int, err error) {
		f := &c.outcomes[pos]
		switch {
		case err == nil:
			f.acked = true
		case uncertain(err):
			f.uncertain = true
		}
		again = again || err != nil && retryable(err)
	}
	if o.killed {
		err = &queue.Error{Op: "call", Kind: queue.KindOutcomeUnknown}
	}
	if err != nil {
		l.checkScalingErrors(o, err)
		for i := range c.outcomes {
			settle(i, err)
		}
	} else {
		o.summary = l.checkRuns(o, c, res, settle)
	}
	if l.w.frequent(LongCalls) && len(c.ids) > queue.MaxCommitRefs {
		l.w.countEvents(map[string]bool{"long calls stored by a retry": c.attempts > 1, "long calls of uploads": c.form == asPayloads})
	}
	if c.form == asBatchFile && err == nil && len(res.Runs) == 1 && res.Runs[0].Count < len(c.outcomes) {
		for i := range c.outcomes {
			settle(i, res.Runs[0].Err)
		}
	}
	// A message that is now known to be rejected must not have been stored earlier.
	for i := range c.outcomes {
		if l.w.model.everStored(c.outcomes[i].uid) && c.rejected(i) {
			l.w.violation("rejected", "%s is stored, but %s reported it as rejected", c.outcomes[i].uid, o.label)
		}
	}
	over := c.pending == 0 && (!again && !l.losesResponse(c) || c.p.idempotency == notIdempotent)
	if over {
		c.p.call = nil
	}
	l.w.rec.attemptEnded(c, over)
}

// everStored reports whether a message is or was in any topic.
func (m *model) everStored(uid string) bool {
	for _, s := range m.sent[uid].states {
		if s.waiting || s.leftIndex() {
			return true
		}
	}
	return false
}

func uncertain(err error) bool {
	switch queue.KindOf(err) {
	case queue.KindOutcomeUnknown, queue.KindCanceled, queue.KindInternal:
		return true
	}
	return false
}

func retryable(err error) bool { return uncertain(err) || queue.Retryable(err) }

func (l *workload) checkRuns(o *op, c *produceCall, res produce.Result, settle func(int, error)) string {
	covered := 0
	var summary []string
	for i := range res.Runs {
		run := &res.Runs[i]
		if run.First != covered {
			l.w.violation("response", "%s: the response's runs do not cover the call: %+v", o.label, res.Runs)
			return "invalid response"
		}
		covered += run.Count
		for j := range run.Count {
			settle(run.First+j, run.Err)
			if run.Err == nil {
				l.checkAcknowledged(o, c, run, j)
			}
		}
		switch {
		case run.Err != nil:
			l.checkScalingErrors(o, run.Err)
			summary = append(summary, abbreviate(run.Err.Error()))
			if k := queue.KindOf(run.Err); k == queue.KindInternal || k == queue.KindCorrupt {
				l.w.violation("errors", "%s fails with %v", o.label, run.Err)
			}
		case run.Delayed != nil:
			summary = append(summary, fmt.Sprintf("%d wait as %s", run.Count, run.Delayed))
		default:
			summary = append(summary, fmt.Sprintf("%d at %s", run.Count, run.ID))
		}
	}
	// A batch file that is rejected as a whole has a single entry in the response.
	if covered != len(c.messages) && (c.form != asBatchFile || covered != 1 || res.Runs[0].Err == nil) {
		l.w.violation("response", "%s: the response covers %d of %d messages", o.label, covered, len(c.messages))
	}
	return strings.Join(summary, ", ")
}

// checkAcknowledged checks that an acknowledged message is stored, and in order for its key and producer.
func (l *workload) checkAcknowledged(o *op, c *produceCall, run *produce.Run, j int) {
	uid := c.outcomes[run.First+j].uid
	if run.Delayed != nil {
		id := *run.Delayed
		id.Index += uint32(j)
		if !l.w.model.everStored(uid) {
			l.w.violation("acknowledged", "%s: %s is not in the delayed index as %s", o.label, uid, id)
		}
		l.delayed = append(l.delayed, &delayedMessage{topic: c.p.topic.name, id: id, uid: uid})
		return
	}
	at := queue.MessageID{Segment: run.ID.Segment, Offset: run.ID.Offset + queue.Offset(j)}
	c.ids[run.First+j] = at
	log := l.w.model.logs[at.Segment]
	if log == nil || int(at.Offset) >= len(log.msgs) || log.msgs[at.Offset].uid != uid {
		l.w.violation(l.rule(c, "acknowledged"), "%s: %s is not at %s", o.label, uid, at)
		return
	}
	key := fmt.Sprintf("%d/%s/%s", l.w.model.rollbacks, log.topic, c.messages[run.First+j].Key)
	if len(c.messages[run.First+j].Key) == 0 {
		return
	}
	l.checkOrderWithinCall(o, c, run.First+j)
	if last, ok := c.p.last[key]; ok && last != at && !l.w.model.follows(at, last) {
		if prev := l.w.model.logs[last.Segment].msgs[last.Offset]; !prev.deadLetter && l.w.model.sent[prev.uid].call != c {
			l.w.violation("order", "%s: %s at %s comes before an older message of its key and producer at %s", o.label, uid, at, last)
		}
	}
	if last, ok := c.p.last[key]; !ok || l.w.model.follows(at, last) {
		c.p.last[key] = at
	}
}

// checkOrderWithinCall checks that an acknowledged message is in order with the call's other messages of its key, whichever attempts
// have stored them.
func (l *workload) checkOrderWithinCall(o *op, c *produceCall, pos int) {
	m := l.w.model
	for other := range c.messages {
		otherAt, acked := c.ids[other]
		if other == pos || !acked || !bytes.Equal(c.messages[other].Key, c.messages[pos].Key) {
			continue
		}
		// A failover may have lost the other message, and a retry may have reached a new topic of the same name.
		at, log := c.ids[pos], m.logs[otherAt.Segment]
		stored := log != nil && int(otherAt.Offset) < len(log.msgs) && log.msgs[otherAt.Offset].uid == c.outcomes[other].uid
		if stored && log.topic == m.logs[at.Segment].topic && m.follows(at, otherAt) != (pos > other) {
			l.w.violation(l.rule(c, "order"), "%s: messages %d and %d of call %d have one key, but are at %s and %s", o.label, pos, other, c.number, at, otherAt)
			return
		}
	}
}

// rule returns ruleSwitched for a retried call whose topic's delay settings changed, which can also cause wrong
// responses. Otherwise it returns its argument.
func (l *workload) rule(c *produceCall, rule string) string {
	if l.delayChanged[c.p.topic.name] && c.attempts > 1 {
		return ruleSwitched
	}
	return rule
}
