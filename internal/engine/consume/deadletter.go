package consume

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The headers that a dead letter carries besides its own.
const (
	// HeaderReason is what the consumer gave as reason when it released the message the last
	// time, or one of the Reason constants.
	HeaderReason = queue.HeaderDeadReason
	// HeaderSourceTopic and HeaderSourceID are the topic that the message was in, and its id there.
	HeaderSourceTopic = queue.HeaderDeadSourceTopic
	HeaderSourceID    = queue.HeaderDeadSourceID
	// HeaderSubscription is the subscription that failed on it, HeaderAttempts how often it was
	// delivered there.
	HeaderSubscription = queue.HeaderDeadSubscription
	HeaderAttempts     = queue.HeaderDeadAttempts
	// HeaderMoved is when it was moved, in queue.TimeLayout.
	HeaderMoved = queue.HeaderDeadMoved
)

// The reasons of dead letters for which the consumer gave none.
const (
	ReasonMaxDeliveries = "max_deliveries"
	ReasonRejected      = "rejected"
)

const (
	// maxLetters bounds the messages that one transaction moves: all may go to one segment, and
	// a tail has room for this many once it was rolled.
	maxLetters = queue.MaxCommitRefs
	// maxMoves bounds the transactions per cursor that a claim makes before it claims.
	maxMoves = 4
	// deferral is how long a message stays hidden that could not be moved.
	deferral = time.Minute
)

// letter is a message on its way to the dead-letter topic.
type letter struct {
	loc      segment.Located
	off      queue.Offset
	attempts uint32
	reason   string
	// copied says that its ref in the dead-letter topic has bytes of its own.
	copied bool
	// redriven says that it is on its way out of that topic; addressee is then as Destination.Subscription.
	redriven  bool
	addressee string
}

// record is the number of its record in its batch.
func (l *letter) record() uint32 {
	return l.loc.Ref.First + uint32(l.off-l.loc.Offset)
}

// letters makes a letter of each message selected.
func (s *selection) letters(attempts uint32, reason string) (out []letter) {
	for _, r := range s.runs {
		for off := r.Lo; off < r.Hi; off++ {
			out = append(out, letter{loc: r.loc, off: off, attempts: attempts, reason: reason})
		}
	}
	return out
}

// source is where letters come from.
type source struct {
	m   *topics.Map
	sub *record.Subscription
	seg *record.Segment
	// cursor is the key of the record that has them.
	cursor meta.Key
	view   *view
}

// deadLetterDue moves messages that are due but were delivered too often to the dead-letter topic. It returns the cursor
// after it, or, with an error, the newest one seen.
func (s *Service) deadLetterDue(ctx context.Context, c *call, of *candidate) (*record.Cursor, error) {
	if of.cur == nil || !c.sub.DeadLetters() {
		return of.cur, nil
	}
	moves := 0
	cur, err := s.move(ctx, source{c.m, c.sub, of.seg, of.cur.Key(), of.view}, of.cur, func(cur *record.Cursor, most int) (meta.Op, []letter, error) {
		if moves++; moves > maxMoves {
			return nil, nil, nil
		}
		return c.letters(ctx, of.view, cur, most)
	})
	if queue.Is(err, queue.KindNotFound) || queue.Is(err, queue.KindSealed) || queue.Is(err, queue.KindTooLarge) {
		return s.postpone(ctx, c, cur, err)
	}
	return cur, err
}

// letters gives up to most messages that are due and were delivered too often, and the update that ends them; nil if
// there are none. Those that have expired are done without being moved.
func (c *call) letters(ctx context.Context, v *view, cur *record.Cursor, most int) (meta.Op, []letter, error) {
	u := record.ClaimUpdate{Subscription: cur.Subscription, Segment: cur.Segment, Leaf: cur.Leaf, From: cur.Next, To: cur.Next}
	k := newScan(v, c.now, limits{messages: most})
	for _, d := range spentOf(c.sub, cur, c.now) {
		one := &selection{due: &d, limit: d.count}
		for _, r := range d.ranges {
			if _, err := k.through(ctx, one, r); err != nil {
				return nil, nil, err
			}
		}
	}
	// Aged-out messages end in an update without letters, which counts them. The next update moves the others.
	if slices.ContainsFunc(k.selections, func(one *selection) bool { return len(v.agedIn(one.gone)) > 0 }) {
		k.selections = slices.DeleteFunc(k.selections, func(one *selection) bool { return len(one.gone) == 0 })
		for _, one := range k.selections {
			one.runs = nil
		}
	}
	var letters []letter
	for _, one := range k.selections {
		one.apply(&u)
		for i := range one.runs {
			u.Done = append(u.Done, one.runs[i].OffsetRange)
		}
		letters = append(letters, one.letters(one.due.attempts, cmp.Or(one.due.back().Reason, ReasonMaxDeliveries))...)
	}
	if len(k.selections) == 0 {
		return nil, nil, nil
	}
	return u, letters, nil
}

// spentOf lists the due entries of a cursor whose messages were delivered too often.
func spentOf(sub *record.Subscription, cur *record.Cursor, now queue.Millis) []due {
	list, _ := dueOf(sub, cur, now)
	return slices.DeleteFunc(list, func(d due) bool { return !sub.Exhausted(d.attempts) })
}

// postpone hides messages that cannot be moved for a while, so that not every claim tries again.
func (s *Service) postpone(ctx context.Context, c *call, cur *record.Cursor, cause error) (*record.Cursor, error) {
	u := record.ClaimUpdate{Subscription: cur.Subscription, Segment: cur.Segment, Leaf: cur.Leaf, From: cur.Next, To: cur.Next}
	messages := 0
	for _, d := range spentOf(c.sub, cur, c.now) {
		d.use(&u)
		for _, r := range d.ranges {
			back := d.back()
			back.OffsetRange, back.NotBefore = r, c.now.Add(deferral)
			u.AddRetries = append(u.AddRetries, back)
		}
		messages += d.count
	}
	res, err := s.Meta.Apply(ctx, u)
	if refused, ok := meta.AsConditionFailed(err); ok {
		if now := cursorIn(refused); now != nil {
			return now, nil
		}
	}
	if err != nil {
		return cur, err
	}
	s.Logger.LogAttrs(ctx, slog.LevelWarn, "messages cannot be moved to the dead-letter topic; trying again later",
		slog.String("topic", c.m.Name), slog.String("subscription", c.sub.Name),
		slog.String("dead_letter_topic", c.sub.DeadLetterTopic), slog.Int("messages", messages), slog.Any("error", cause))
	next, _ := res.Item.Record.(*record.Cursor)
	return next, nil
}

// move moves messages to the dead-letter topic, one transaction after another. next gives at most so many of them, and
// the op that ends them in the cursor; nil when there are no more. move returns the newest cursor seen.
func (s *Service) move(ctx context.Context, from source, cur *record.Cursor, next func(*record.Cursor, int) (meta.Op, []letter, error)) (*record.Cursor, error) {
	most := maxLetters
	for refusals := 0; refusals < maxTries; {
		end, letters, err := next(cur, most)
		if err != nil || end == nil {
			return cur, err
		}
		after, err := s.post(ctx, from, end, letters)
		refused, isRefused := meta.AsConditionFailed(err)
		switch {
		case err == nil:
			cur = after
			s.Finished(from.sub, 0, len(letters))
			if s.DeadLettered != nil && len(letters) > 0 {
				s.DeadLettered(len(letters))
			}
		case errors.Is(err, errMoved):
			refusals++
		case isRefused:
			refusals++
			if cur = cursorIn(refused); cur == nil {
				return nil, nil
			}
		case queue.Is(err, queue.KindTooLarge) && most > 1:
			most = 1 // their headers are too large to stand together in a head
		default:
			return cur, err
		}
	}
	return cur, nil
}

// endWithoutLetters applies an op that moves no message to the dead-letter topic, and returns the cursor after it.
func (s *Service) endWithoutLetters(ctx context.Context, from source, end meta.Op) (*record.Cursor, error) {
	u, ok := end.(record.ClaimUpdate)
	if !ok {
		res, err := s.Meta.Apply(ctx, end)
		cur, _ := res.Item.Record.(*record.Cursor)
		return cur, err
	}
	cur, err := s.applyUpdate(ctx, from, &u)
	if errors.Is(err, errAgeChanged) {
		return s.cursor(ctx, from.cursor)
	}
	return cur, err
}

// post appends letters to the dead-letter topic and carries out end, which ends them in their cursor, in one
// transaction; without letters end alone. It returns the cursor after it.
//
// end comes first: if the letters were moved already, by an earlier try whose answer was lost or by another process,
// its refusal (*meta.ConditionFailed) is the one reported. It also makes the move happen only once: after the first try that
// is carried out end's condition no longer holds.
func (s *Service) post(ctx context.Context, from source, end meta.Op, letters []letter) (*record.Cursor, error) {
	if len(letters) == 0 {
		return s.endWithoutLetters(ctx, from, end)
	}
	dead, err := deadTopic(s.Topics.DeadLetterTopic(ctx, from.m, from.sub))
	if err != nil {
		return nil, err
	}
	at := s.Clock.Millis()
	unknown := false // an earlier try may have moved them
	for try := range maxTries {
		var appends, bytes []meta.Op
		if appends, bytes, err = s.address(ctx, from, letters, dead, at); err != nil {
			return nil, err
		}
		ops := slices.Concat([]meta.Op{end}, appends, bytes)
		ops = append(ops, checks(letters, ops)...)
		var results []meta.Result
		if results, err = s.Meta.Transact(ctx, ops); err == nil {
			s.Log.AfterAppend(ctx, results[1:1+len(appends)])
			s.Hub.Signal(dead.ID())
			cur, _ := results[0].Item.Record.(*record.Cursor)
			return cur, nil
		}
		refused, isRefused := meta.AsConditionFailed(err)
		var cur *record.Cursor
		switch {
		case isRefused && refused.Index == 0:
			cur = cursorIn(refused)
		case queue.Is(err, queue.KindOutcomeUnknown):
			unknown = true
			cur, _ = s.reread(ctx, from.cursor)
		}
		if cur != nil && !slices.ContainsFunc(letters, func(l letter) bool { return !cur.IsDone(l.off) }) {
			// Only this call could end them: by an earlier try, or because the store's client sent the request twice.
			s.Hub.Signal(dead.ID())
			return cur, nil
		}
		switch {
		case isRefused && refused.Index == 0:
			return nil, err
		case isRefused && refused.Index > len(appends):
			return nil, s.moved(from, letters, refused)
		case isRefused:
			var failed error
			if dead, at, failed = s.readdress(ctx, from, dead, refused, at); failed != nil {
				return nil, failed
			}
			err = notAppended(dead, refused)
		case !queue.Retryable(err), queue.Is(err, queue.KindCanceled), !pause(ctx, try):
			return nil, queue.Unsure(err, unknown)
		}
	}
	return nil, queue.Unsure(err, unknown)
}

// errMoved says that the bytes of letters are no longer where they were read: the refs are read again.
var errMoved = errors.New("the messages were moved by a compactor")

// checks make sure that the source still owns the objects that letters share with it (docs/internals/decisions/0007). A head to
// which the same transaction appends needs no check, as the append has conditions of its own.
func checks(letters []letter, ops []meta.Op) (out []meta.Op) {
	targets := make(map[meta.Key]bool)
	for _, op := range ops {
		targets[op.Target()] = true
	}
	for i := range letters {
		if check := letters[i].loc.Check(); !letters[i].copied && !targets[check.Target()] {
			targets[check.Target()] = true
			out = append(out, check)
		}
	}
	return out
}

// moved forgets where the letters were read.
func (s *Service) moved(from source, letters []letter, r *meta.ConditionFailed) error {
	for i := range letters {
		s.Log.Forget(from.seg.ID, letters[i].off)
	}
	from.view.reset()
	return &queue.Error{
		Op: "move dead letter", Subject: string(from.seg.ID), Kind: queue.KindUnavailable,
		Message: r.Error(), Err: errMoved,
	}
}

// deadTopic checks the dead-letter topic; Sealed if it takes no messages.
func deadTopic(m *topics.Map, err error) (*topics.Map, error) {
	if err != nil {
		return nil, err
	}
	if m.Topic.SealedOrFenced() || len(m.Open) == 0 {
		return nil, &queue.Error{Op: "move dead letter", Subject: m.Name, Kind: queue.KindSealed, Message: "the dead-letter topic is sealed or fenced"}
	}
	return m, nil
}

// readdress deals with an append that was refused, and says what to try again with.
func (s *Service) readdress(ctx context.Context, from source, dead *topics.Map, r *meta.ConditionFailed, at queue.Millis) (*topics.Map, queue.Millis, error) {
	switch r.Reason {
	case meta.ReasonTailFull:
		if head, ok := r.Current.Record.(*record.Head); ok {
			if err := s.Log.Roll(ctx, head); err != nil && !queue.Retryable(err) {
				return dead, at, err
			}
		}
		return dead, at, nil
	case meta.ReasonSealed, meta.ReasonEpoch, meta.ReasonFenceEpoch, meta.ReasonAbsent:
		next, err := deadTopic(s.Topics.Refresh(ctx, dead))
		if queue.Is(err, queue.KindNotFound) { // another may have its name
			next, err = deadTopic(s.Topics.DeadLetterTopic(ctx, from.m, from.sub))
		}
		return next, at, err
	case meta.ReasonDuplicate:
		// The cursor still had the message, so this is no repetition of our own request: it was moved under the
		// same headers before, in the same millisecond, and its subscription has been moved back since.
		return dead, at + 1, nil
	default:
		return dead, at, notAppended(dead, r)
	}
}

// notAppended is the error for letters that the dead-letter topic refuses. It hides the refusal, which callers would take
// for one of their own op.
func notAppended(dead *topics.Map, r *meta.ConditionFailed) error {
	return &queue.Error{Op: "move dead letter", Subject: dead.Name, Kind: queue.KindThrottled, Message: r.Error()}
}

// address makes the ops that append letters to the dead-letter topic, one for each segment there, and those that ensure that
// their bytes stay.
func (s *Service) address(ctx context.Context, from source, letters []letter, dead *topics.Map, at queue.Millis) (appends, bytes []meta.Op, err error) {
	refs, slots := make([]record.Ref, len(letters)), make([]queue.Slot, len(letters))
	for i := range letters {
		if refs[i], slots[i], err = s.letterRef(ctx, from, &letters[i], dead, at); err != nil {
			return nil, nil, err
		}
	}
	if bytes, err = s.copyExpiring(ctx, letters, refs, dead, at); err != nil {
		return nil, nil, err
	}
	bytes = append(bytes, s.share(letters, refs, at)...)
	index := make(map[queue.SegmentID]int)
	for i, slot := range slots {
		seg := dead.Route(slot)
		j, ok := index[seg.ID]
		if !ok {
			j = len(appends)
			index[seg.ID] = j
			appends = append(appends, record.Append{Segment: seg.ID, Epoch: seg.Epoch, FenceEpoch: dead.Topic.FenceEpoch, At: at})
		}
		a, _ := appends[j].(record.Append)
		a.Refs = append(a.Refs, refs[i])
		a.Buckets[seg.Range.LoadBucket(slot)]++
		appends[j] = a
	}
	return appends, bytes, nil
}

// share makes the ops that keep the objects that letters share with their source: one reference for all letters of an
// object. A reference can own a record only once, so further copies of a message get further ones.
func (s *Service) share(letters []letter, refs []record.Ref, at queue.Millis) (references []meta.Op) {
	type object struct {
		key    string
		inline bool
		nth    int
	}
	objects, copies := make([]object, len(refs)), make(map[record.Run]int)
	shared := make(map[object]*record.ObjectReference)
	ids := make(map[object]record.RefID)
	for i := range refs {
		if letters[i].copied {
			continue
		}
		rec := record.Run{Object: refs[i].Object, Pos: refs[i].Pos, First: refs[i].First}
		copies[rec]++
		of := object{refs[i].Object, refs[i].Inline, copies[rec]}
		if objects[i] = of; shared[of] == nil {
			ids[of] = s.IDs.Nonce()
			shared[of] = &record.ObjectReference{Object: of.key, Inline: of.inline, ID: ids[of].String(), Created: at}
			references = append(references, meta.Put{Record: shared[of], If: meta.Absent(), Version: meta.NewVersion(s.IDs)})
		}
		shared[of].Total++
	}
	for i, of := range objects {
		if !letters[i].copied {
			refs[i].Reference, refs[i].Total = ids[of], shared[of].Total
		}
	}
	return references
}

// copyExpiring copies the messages of letters whose payload records expire by the rule of their source. The op puts all of
// them in one record, which lives by the rule of the dead-letter topic; there is none if nothing is copied. What cannot be
// read is not copied.
func (s *Service) copyExpiring(ctx context.Context, letters []letter, refs []record.Ref, dead *topics.Map, at queue.Millis) ([]meta.Op, error) {
	id := record.PayloadID(at, s.IDs.ID())
	if age := dead.Topic.Config.Times().Age; age > 0 && !s.Payloads.Disabled {
		id = record.ExpiringPayloadID(at, age, s.IDs.ID())
	}
	payload := &record.Payload{ID: id}
	var total uint32
	for i := range refs {
		letters[i].copied = false
		if refs[i].GoneAt() == 0 {
			continue
		}
		data, err := s.Log.Copy(ctx, payload.Data, &refs[i])
		if unreadable(err) {
			continue
		}
		if err != nil {
			return nil, err
		}
		payload.Data, letters[i].copied = data, true
		total++
	}
	if total == 0 {
		return nil, nil
	}
	for i := range refs {
		if letters[i].copied {
			refs[i].Object, refs[i].Total, refs[i].Reference = id, total, record.RefID{}
		}
	}
	return []meta.Op{meta.Put{Record: payload, If: meta.Absent(), Version: meta.NewVersion(s.IDs)}}, nil
}

// letterRef makes a letter's ref: the same bytes with more headers.
func (s *Service) letterRef(ctx context.Context, from source, l *letter, dead *topics.Map, at queue.Millis) (record.Ref, queue.Slot, error) {
	recs, err := from.view.records(ctx, l.loc, record.OffsetRange{Lo: l.off, Hi: l.off + 1})
	if err != nil {
		return record.Ref{}, 0, err
	}
	r := *l.loc.Ref
	r.First = l.record()
	r.Bytes /= int64(r.Count)
	r.Count = 1
	// The slot of a message whose batch is unreadable is not known, but its segment's are.
	slot := queue.Slot(from.seg.Range.Lo)
	if recs != nil {
		slot, r.Bytes = recs[0].slot, recs[0].bytes
	}
	// It became visible in its new topic now, and lives by that topic's rule: with Min and
	// Max equal, a record's own ttl no longer counts.
	r.Visible, r.DefaultTTL, r.MinExpires, r.MaxExpires = at, 0, 0, 0
	if ttl := dead.Topic.Config.DefaultTTL; ttl > 0 {
		r.MinExpires, r.MaxExpires = at.Add(ttl), at.Add(ttl)
	}
	if r.Headers = l.labels(from, at); l.redriven {
		r.ID, r.Created = s.IDs.Nonce(), at // a new message: its segment may still know the first append by the old id
	}
	return r, slot, nil
}
