package produce

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// buildPlan validates and encodes the request. An invalid message gets an error in the plan's results and does not fail
// the others. It writes nothing, and reads only the sizes and indexes of uploads.
//
// If only is not nil, it selects the messages to encode. Uploads are always planned whole.
func buildPlan(ctx context.Context, a *attempt, params planParams, only []bool) (*plan, error) {
	p := planner{attempt: a, plan: &plan{planParams: params}, only: only}
	p.hasFixedTimes = a.req.hasFixedTimes()
	var err error
	switch {
	case len(a.req.messages) > 0:
		err = p.addMessages(a.req.messages)
	case a.req.shared != nil:
		err = p.addSharedBody()
	case len(a.req.references) > 0:
		err = p.addReferences(ctx, a.req.references)
	default:
		err = p.addBatch(a.req.batch)
	}
	if err != nil {
		return nil, err
	}
	p.immediate, p.delayed = p.splitByDestination()
	return p.plan, nil
}

// planner builds a plan.
type planner struct {
	*attempt
	*plan
	only []bool
}

// addMessages encodes messages into the plan's object: one batch for all that are not delayed, and one for each timing
// of the delayed ones.
func (p planner) addMessages(messages []Message) error {
	p.results = make([]messageResult, len(messages))
	var batches batchesByTiming
	records := make([]batch.Record, len(messages))
	keylessSlot := p.keylessSlot()
	if !p.idempotent && !p.req.conditional() && p.req.batchNonce == [16]byte{} {
		keylessSlot = p.preferredSlot(keylessSlot)
	}
	if p.Repeatable && !p.req.conditional() {
		keylessSlot = slotOfContent(messages)
	}
	for i := range messages {
		if len(p.only) > 0 && !p.only[i] {
			continue
		}
		if err := p.req.entryError(i); err != nil {
			p.results[i].err = err
			continue
		}
		m, rec := &messages[i], &records[i]
		t, warnings, err := p.validateMessage(m, rec)
		if err != nil {
			p.results[i].err = withIndex("messages", i, err)
			continue
		}
		if len(rec.Key) == 0 && !m.hasSlot {
			rec.Slot = keylessSlot
		}
		p.accept(i, t, warnings)
		scope, otherScope := []byte(nil), rec.Key
		if m.DedupPerKey {
			scope, otherScope = otherScope, scope
		}
		p.setDedupID(i, rec, scope)
		if p.req.dedupBothScopes && p.results[i].dedupHash != "" && len(rec.Key) > 0 {
			p.results[i].otherScopeHash = record.DedupHash(rec.DedupID, otherScope)
		}
		if t.visible == 0 {
			t.expires = 0 // messages that are not delayed share a batch whatever their expiry
		}
		keepsOrder := t.visible != 0 && (len(rec.Key) > 0 || m.hasSlot)
		batches.add(i, rec.Slot, t, keepsOrder)
	}

	enc := batch.NewEncoder(batch.Options{})
	for visible, timed := range batches.sorted() {
		for _, positions := range p.splitInRequestOrder(records, timed) {
			if err := p.encodeBatch(enc, records, positions, visible); err != nil {
				return err
			}
		}
	}
	return nil
}

// validateMessage validates m and fills in its record.
func (p planner) validateMessage(m *Message, rec *batch.Record) (timing, []Warning, error) {
	limit := p.topic.Topic.Config.MaxMessageBytes
	if n := int64(len(m.Body) - m.Overhead); n > limit {
		return timing{}, nil, p.refuse(queue.TooLarge("body", limit, n))
	}
	key := m.Key
	if len(key) == 0 {
		if k, ok := p.topic.Rule.Key(m.Body, m.Headers); ok {
			key = k
		}
	}
	if len(key) > queue.MaxKeyBytes {
		return timing{}, nil, queue.TooLarge("key", queue.MaxKeyBytes, int64(len(key)))
	}
	headers, err := batch.MakeHeaders(m.Headers)
	if err != nil {
		return timing{}, nil, err
	}
	if m.DedupID != "" {
		if err := queue.ValidateToken("dedup_id", m.DedupID, queue.MaxDedupIDBytes); err != nil {
			return timing{}, nil, err
		}
	}
	if m.TTL < 0 || m.TTL > queue.MaxTTL {
		return timing{}, nil, errOutOfRange("ttl", queue.MaxTTL)
	}
	delay, hasDelay := m.Delay, m.HasDelay
	if m.DeliverAt != 0 {
		if delay, err = p.delayUntil(m); err != nil {
			return timing{}, nil, p.refuse(err)
		}
		hasDelay = true
	}
	if delay < 0 || delay > queue.MaxMaxDelay {
		return timing{}, nil, errOutOfRange("delay", queue.MaxMaxDelay)
	}
	t, warnings, err := p.resolveTiming(delay, hasDelay, m.TTL)
	switch {
	case m.MustWait && slices.Contains(warnings, WarnDelayIgnored):
		err = p.errNoDelays(fieldDelay)
	case m.MustArrive && slices.Contains(warnings, WarnExpiresBeforeVisible):
		err = p.errExpiresFirst(fieldDelay, hasDelay, m.TTL)
	}
	if err != nil {
		return timing{}, nil, p.refuse(err)
	}
	*rec = batch.Record{
		Slot: p.keylessSlot(), Key: key, Headers: headers, Body: m.Body,
		Delay: delay, HasDelay: hasDelay, TTL: m.TTL, DedupID: []byte(m.DedupID),
	}
	switch {
	case len(key) > 0:
		rec.Slot = queue.SlotOf(key)
	case m.hasSlot:
		rec.Slot = m.slot
	}
	return t, warnings, p.checkDedupID(rec)
}

// warnAboutTTL logs, once per topic, that a message of a compacted topic has a TTL of its own. The warnings of a result
// cannot say so, because clients may rely on their closed list.
func (p planner) warnAboutTTL() {
	if _, warned := p.warnedAboutTTL.LoadOrStore(p.topic.ID(), true); !warned && p.Logger != nil {
		p.Logger.Warn("a message in a compacted topic has its own ttl; after it expires, readers may end on the previous value of "+
			"its key, so send a tombstone to delete a key", "topic", p.topic.Name)
	}
}

// keylessSlot returns the slot of the messages without a key. They all share one, so that they cost one head update. It
// is the same in all attempts of an idempotent request.
func (p planner) keylessSlot() queue.Slot {
	nonce := cmp.Or(p.req.batchNonce, p.nonce)
	slot := queue.SlotOf(nonce[:])
	if sender := cmp.Or(p.req.idempotency.ProducerID, p.req.idempotency.IdempotencyKey); p.hasFixedTimes && sender != "" {
		// An ordered producer keeps such messages in one slot. It cannot name that in JSON, which a DeliverAt needs. The key of
		// its first request is its producer id.
		slot = queue.SlotOf([]byte(sender))
	}
	if len(p.expectedSegments) == 0 {
		return slot
	}
	return slotIn(p.expectedSegments[0], slot)
}

// preferredSlot moves a random slot into this server's share of a spread topic. For other topics it returns the slot.
func (a *attempt) preferredSlot(random queue.Slot) queue.Slot {
	if a.Router == nil {
		return random
	}
	var preferred []*record.Segment
	for _, seg := range a.topic.Open {
		if a.Router.Prefers(seg) {
			preferred = append(preferred, seg)
		}
	}
	if len(preferred) == 0 {
		return random
	}
	return slotIn(preferred[int(random)*len(preferred)/queue.Slots], random)
}

// slotIn maps a random slot to one of a segment.
func slotIn(seg *record.Segment, random queue.Slot) queue.Slot {
	return queue.Slot(seg.Range.Lo + uint32(random)%(seg.Range.Hi-seg.Range.Lo))
}

// accept records the times and warnings of a valid message.
func (p planner) accept(pos int, t timing, warnings []Warning) {
	r := &p.results[pos]
	r.created, r.visible, r.expires, r.warnings = p.created, cmp.Or(t.visible, p.created), t.expires, warnings
}

// setDedupID records the dedup id of an accepted message. scope is the message's key if the id only applies to that
// key, as it always does in a job queue.
func (p planner) setDedupID(pos int, rec *batch.Record, scope []byte) {
	if len(rec.DedupID) == 0 {
		return
	}
	r, isCopy := &p.results[pos], p.req.replacements == nil && rec.Headers.IsName(rec.DedupID)
	switch {
	case isCopy && (p.times.DedupWindow == 0 || p.req.published == nil || r.visible == p.created):
		// The copy of a replacement needs a record only to be found by its name, if a forward delays it again. A direct send
		// cannot have one, because its retries would not recognize a record that never makes them duplicates.
	case p.times.DedupWindow == 0 && p.req.replacements == nil:
		p.ignoresDedupIDs = true
	case p.req.conditional():
		r.err = queue.Invalid("dedup_id", nil, "cannot be combined with %s on a topic with a dedup_window", fieldExpectedOffset)
	default:
		r.dedupHash, r.neverDuplicate, p.hasDedupIDs = record.DedupHash(rec.DedupID, scope), isCopy, true
		if p.topic.Topic.HoldsJobs() {
			r.queueWideHash, r.key = r.dedupHash, record.HashKey(rec.Key)
			r.dedupHash = record.JobDedupHash(rec.DedupID, rec.Key)
		}
	}
}

// encodeBatch encodes the records at the given positions as one batch, and appends it to the plan's object.
func (p planner) encodeBatch(enc *batch.Encoder, records []batch.Record, positions []int, visible queue.Millis) error {
	enc.Reset()
	enc.Grow(len(positions))
	added := positions[:0]
	for _, pos := range positions {
		if err := enc.Add(&records[pos]); err != nil {
			p.results[pos].err = withIndex("messages", pos, err)
			continue
		}
		added = append(added, pos)
	}
	if len(added) == 0 {
		return nil
	}
	start := len(p.object)
	nonce := cmp.Or(record.RefID(p.req.batchNonce), p.refID(len(p.batches)))
	object, err := enc.Finish(slices.Grow(p.object, int(enc.SizeBound())), nonce)
	if err != nil {
		return err
	}
	p.object = object
	header, err := batch.ParseHeader(object[start:])
	if err != nil {
		return err
	}
	messages := make([]plannedMessage, len(added))
	for n, k := range enc.Order() {
		pos := added[k]
		messages[n] = plannedMessage{
			slot: records[pos].Slot, key: record.HashKey(records[pos].Key), size: int64(len(records[pos].Body)), pos: pos,
			timing: timing{visible, p.results[pos].expires},
		}
	}
	p.addEncoded(header, int64(start), messages)
	return nil
}

// addEncoded adds a batch that begins at byte start of its object.
func (p planner) addEncoded(header batch.Header, start int64, messages []plannedMessage) *encodedBatch {
	b := &encodedBatch{messages: messages, ref: record.Ref{
		Kind: record.RefBatch, ID: p.refID(len(p.batches)), Pos: start, Len: header.Len(),
		Prefix: uint32(header.PrefixLen()), CRC: header.CRC, HasCRC: true,
		Created: p.created, DefaultTTL: p.times.DefaultTTL.Milliseconds(),
	}}
	b.omitKeyHashes = p.omitKeyHashes
	p.batches = append(p.batches, b)
	return b
}

// addBatch adds the client's encoded batch as it is. It decodes and re-encodes the batch only if the topic's
// partition_key rule must supply missing keys, or if some messages are left out.
func (p planner) addBatch(data []byte) error {
	index, err := verifyBatch(data)
	if err != nil {
		return errNotABatch(err)
	}
	applyRule, maxBodyBytes := p.topic.Rule.IsSet(), p.topic.Topic.Config.MaxMessageBytes
	if f := p.req.peer; f != nil && f.Dedup == nil { // the sender has applied both when it encoded the batch
		applyRule, maxBodyBytes = false, batch.MaxBodyBytes
	}
	if applyRule && anyKeyless(index) || p.Repeatable && mixesKeyless(index) || slices.Contains(p.only, false) {
		messages, err := decodeMessages(data)
		if err != nil {
			return err
		}
		if p.Repeatable {
			p.moveKeylessToFront(messages)
		}
		return p.addMessages(messages)
	}
	p.results = make([]messageResult, index.Count())
	p.object = data
	p.addEncoded(index.Header(), 0, p.validateIndex(index, 0, maxBodyBytes, nil))
	return nil
}

// verifyBatch is like batch.Verify, and also returns the index, so that it is parsed only once.
func verifyBatch(data []byte) (*batch.Index, error) {
	r, err := batch.Open(data)
	if err != nil {
		return nil, err
	}
	var rec batch.Record
	for r.Next(&rec) {
		continue // Next verifies the body
	}
	return r.Index(), r.Err()
}

// validateIndex validates the records of a batch from its index alone. firstPos is the position of the batch's first
// record among the request's messages. upload is nil unless the batch was uploaded.
func (p planner) validateIndex(index *batch.Index, firstPos int, maxBodyBytes int64, upload *Reference) []plannedMessage {
	messages := make([]plannedMessage, index.Count())
	for i, e := range index.Entries() {
		pos := firstPos + i
		messages[i] = plannedMessage{slot: e.Slot, key: record.HashKey(e.Key), size: e.BodyLen, pos: pos}
		t, warnings, err := p.resolveTiming(e.Delay, e.HasDelay, e.TTL)
		switch {
		case err != nil:
			err = p.refuse(err)
		case e.BodyLen > maxBodyBytes:
			err = p.refuse(queue.TooLarge("body", maxBodyBytes, e.BodyLen))
		case len(e.Key) > 0 && e.Slot != queue.SlotOf(e.Key):
			err = queue.Invalid("slot", nil, "is not the hash of the record's key")
		case e.CreatedDelta != 0:
			err = queue.Invalid("created_delta", 0, "may be set by the compactor only")
		case upload != nil:
			err = cmp.Or(p.checkDedupID(&e.Record), p.checkUploadedKey(upload, &e.Record))
		default:
			err = p.checkDedupID(&e.Record)
		}
		if err != nil {
			p.results[pos].err = withIndex("messages", i, err)
			continue
		}
		messages[i].timing = t
		p.accept(pos, t, warnings)
		p.setDedupID(pos, &e.Record, nil)
	}
	return messages
}

func anyKeyless(index *batch.Index) bool {
	for _, e := range index.Entries() {
		if len(e.Key) == 0 {
			return true
		}
	}
	return false
}

// decodeMessages returns the records of a batch as individual messages.
func decodeMessages(data []byte) ([]Message, error) {
	r, err := batch.Open(data)
	if err != nil {
		return nil, err
	}
	messages := make([]Message, 0, r.Index().Count())
	var rec batch.Record
	for r.Next(&rec) {
		messages = append(messages, Message{
			Key: rec.Key, Body: slices.Clone(rec.Body), Headers: rec.Headers.Map(),
			Delay: rec.Delay, HasDelay: rec.HasDelay, TTL: rec.TTL, DedupID: string(rec.DedupID), slot: rec.Slot, hasSlot: true,
		})
	}
	return messages, r.Err()
}

// withIndex prefixes the field that err names with its place in the request, as in "messages[3].body".
func withIndex(list string, i int, err error) error {
	e, ok := errors.AsType[*queue.Error](err)
	if !ok || e.Field == "" {
		return err
	}
	indexed := *e
	indexed.Field = list + "[" + strconv.Itoa(i) + "]." + e.Field
	return &indexed
}

func errOutOfRange(field string, limit time.Duration) error {
	return queue.Invalid(field, limit.Seconds(), "must be from 0 to %s seconds", queue.Plain(limit.Seconds()))
}

func errNotABatch(cause error) error {
	return queue.Invalid("body", nil, "is not a valid encoded batch: %v", cause)
}
