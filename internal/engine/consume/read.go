package consume

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Peek shows visible messages that have not expired, whatever subscriptions have done with them.
// Segments come in the order of the topic's map, a segment's messages in the order of their offsets. A
// message whose payload cannot be read is passed over and logged. Nothing is written.
//
// Errors: NotFound with CodeTopicNotFound or CodeSegmentNotFound; Invalid for limit or cursor.
func (s *Service) Peek(ctx context.Context, req PeekRequest) (Peeked, error) {
	limit, err := pageLimit(req.Limit)
	if err != nil {
		return Peeked{}, err
	}
	m, err := s.Topics.Open(ctx, req.Topic)
	if err != nil {
		return Peeked{}, err
	}
	segs, at, more, err := s.peekFrom(ctx, m, &req)
	if err != nil {
		return Peeked{}, err
	}
	k := s.newRead(nil, limit)
	if req.Subscription != "" {
		_, sub, err := s.subscription(ctx, req.Topic, req.Subscription)
		if err != nil {
			return Peeked{}, err
		}
		k.filter = sub.Filter.Headers
	}
	var out Peeked
	for i, seg := range segs {
		if more && i+1 == len(segs) {
			out.Next = queue.MessageID{Segment: seg.ID}.String()
			return out, nil
		}
		if k.view = s.view(m, seg, k.now); req.Subscription != "" {
			k.view.as(req.Subscription)
		}
		if err := k.view.load(ctx); err != nil {
			return Peeked{}, err
		}
		if at == 0 && req.From != 0 {
			if at, err = s.firstVisible(ctx, k.view.head, req.From); err != nil {
				return Peeked{}, err
			}
		}
		got, err := s.readFrom(ctx, k, at)
		if err != nil {
			return Peeked{}, err
		}
		at = 0
		out.Deliveries = append(out.Deliveries, got.out...)
		if got.next < k.view.head.Next {
			out.Next = queue.MessageID{Segment: seg.ID, Offset: got.next}.String()
			return out, nil
		}
		if k.messages <= 0 && i+1 < len(segs) {
			out.Next = queue.MessageID{Segment: segs[i+1].ID}.String()
			return out, nil
		}
	}
	return out, nil
}

// peekFrom says which segments a peek reads, and from which offset on the first of them. With more the last is only where the
// next peek continues.
func (s *Service) peekFrom(ctx context.Context, m *topics.Map, req *PeekRequest) (segs []*record.Segment, at queue.Offset, more bool, _ error) {
	var first *record.Segment
	if req.Segment != "" {
		var err error
		if first, err = s.segment(ctx, m, req.Segment); err != nil {
			return nil, 0, false, err
		}
		if first == nil {
			return nil, 0, false, noSegment(req.Segment)
		}
		at = req.Offset
	}
	if req.Cursor != "" {
		id, err := queue.ParseMessageID(req.Cursor)
		if err != nil {
			return nil, 0, false, queue.Invalid("cursor", nil, "is not one that this call has given")
		}
		if first, err = m.Find(ctx, id.Segment); err != nil {
			return nil, 0, false, err
		}
		if first == nil || req.Segment != "" && first.ID != req.Segment {
			return nil, 0, false, queue.Invalid("cursor", nil, "leads to a segment that the topic does not have")
		}
		at = id.Offset
	}
	if req.Segment != "" {
		return []*record.Segment{first}, at, false, nil
	}
	if m.HasAllSegments() {
		return m.Segments[max(0, slices.Index(m.Segments, first)):], at, false, nil
	}
	after := ""
	if first != nil {
		after = topics.SortKey(first)
		segs = append(segs, first)
	}
	rest, err := m.List(ctx, after, peekSegments, false)
	return append(segs, rest...), at, len(rest) == peekSegments, err
}

// peekSegments bounds the segments that one peek looks through.
const peekSegments = 1000

func noSegment(id queue.SegmentID) error {
	return &queue.Error{
		Op: "open segment", Subject: string(id), Kind: queue.KindNotFound, Code: queue.CodeSegmentNotFound,
		Message: "the topic has no such segment",
	}
}

func pageLimit(limit int) (int, error) {
	switch {
	case limit == 0:
		return queue.DefaultPageSize, nil
	case limit < 1 || limit > queue.MaxPageSize:
		return 0, queue.Invalid("limit", queue.MaxPageSize, "must be 1 to %d, not %d", queue.MaxPageSize, limit)
	}
	return limit, nil
}

// got is the result of a read.
type got struct {
	out []Delivery
	// next is where to continue: after expired messages, at most at the end of the segment.
	next queue.Offset
	// bad are messages whose payload cannot be read.
	bad []record.OffsetRange
	// gone are messages that have expired or were dropped.
	gone []record.OffsetRange
}

// newRead makes a scan for reading without a claim.
func (s *Service) newRead(v *view, limit int) *scan {
	return newScan(v, s.Clock.Millis(), limits{messages: limit, bytes: min(queue.DefaultClaimBytes, s.MaxInlineBytes), bounded: true})
}

// readFrom reads messages from an offset on; the segment's head has been read.
func (s *Service) readFrom(ctx context.Context, k *scan, from queue.Offset) (got, error) {
	one := &selection{limit: k.messages}
	next, err := k.through(ctx, one, record.OffsetRange{Lo: max(from, k.view.start), Hi: k.view.head.Next})
	if err != nil {
		return got{}, err
	}
	all := make([]*fetched, len(one.runs))
	for i := range all {
		all[i] = &fetched{run: &one.runs[i]}
	}
	if err := s.fetchAll(ctx, all, false); err != nil {
		return got{}, err
	}
	g := got{next: next, gone: one.gone}
	for _, f := range all {
		if f.err != nil {
			return got{}, f.err
		}
		g.bad = append(g.bad, f.bad...)
		for _, d := range f.out {
			d.Segment = k.view.id
			g.out = append(g.out, d)
		}
	}
	return g, nil
}

// firstVisible finds the first ref that became visible at t or later.
func (s *Service) firstVisible(ctx context.Context, head *record.Head, t queue.Millis) (queue.Offset, error) {
	for loc, err := range s.Log.Since(ctx, head, t) {
		if err != nil || loc.Ref.VisibleAt() >= t {
			return loc.Offset, err
		}
	}
	return head.Next, nil
}

// Message reads one message of a topic.
//
// Errors: NotFound with CodeTopicNotFound, or CodeMessageNotFound if there is no such message or it
// has expired or been truncated; Corrupt if its bytes are damaged or gone.
func (s *Service) Message(ctx context.Context, topic string, id queue.MessageID) (Delivery, error) {
	m, err := s.Topics.Open(ctx, topic)
	if err != nil {
		return Delivery{}, err
	}
	seg, err := s.segment(ctx, m, id.Segment)
	if err != nil {
		return Delivery{}, err
	}
	absent := &queue.Error{
		Op: "read message", Subject: id.String(), Kind: queue.KindNotFound, Code: queue.CodeMessageNotFound,
		Message: "there is no such message, or it has expired or been truncated",
	}
	if seg == nil {
		return Delivery{}, absent
	}
	v := s.view(m, seg, s.Clock.Millis())
	if err := v.load(ctx); err != nil {
		return Delivery{}, err
	}
	if id.Offset < v.start || id.Offset >= v.head.Next {
		return Delivery{}, absent
	}
	g, err := s.readFrom(ctx, s.newRead(v, 1), id.Offset)
	switch {
	case err != nil:
		return Delivery{}, err
	case len(g.bad) > 0:
		return Delivery{}, damaged(id)
	case len(g.out) != 1 || g.out[0].Offset != id.Offset:
		return Delivery{}, absent
	}
	return g.out[0], nil
}

func damaged(id queue.MessageID) error {
	return &queue.Error{
		Op: "read message", Subject: id.String(), Kind: queue.KindCorrupt,
		Message: "the message's bytes are damaged or gone",
	}
}

// Records reads a segment as a log, from an offset on. At the end of the log it waits for a first
// message; at the end of a sealed segment it says so, and which segments follow. It returns the messages before a
// damaged one; reading from the damaged one is an error, so that a reader can skip it.
//
// Errors: NotFound with CodeTopicNotFound or CodeSegmentNotFound; Invalid for an offset past the end;
// Corrupt; Canceled.
func (s *Service) Records(ctx context.Context, req RecordsRequest) (Records, error) {
	limit, err := pageLimit(req.Limit)
	if err != nil {
		return Records{}, err
	}
	if req.Wait < 0 || req.Wait > queue.MaxWait {
		return Records{}, queue.Invalid("wait", queue.MaxWait.Seconds(), "must be 0 to %s seconds", queue.Plain(queue.MaxWait.Seconds()))
	}
	p := s.newPoll(ctx, req.Wait)
	for {
		m, err := s.Topics.Open(ctx, req.Topic)
		if err != nil {
			return Records{}, err
		}
		signal, leave := s.Hub.Wait(m.ID())
		out, err := s.readRecords(ctx, m, &req, limit)
		if err != nil || len(out.Deliveries) > 0 || out.End || out.Next > req.Offset || p.over() {
			leave()
			return out, err
		}
		p.sleep(ctx, signal, 0, 1)
		leave()
		if ctx.Err() != nil {
			return Records{}, canceled(ctx, "read records")
		}
	}
}

func (s *Service) readRecords(ctx context.Context, m *topics.Map, req *RecordsRequest, limit int) (Records, error) {
	seg, err := s.segment(ctx, m, req.Segment)
	if err != nil {
		return Records{}, err
	}
	if seg == nil {
		return Records{}, noSegment(req.Segment)
	}
	v := s.view(m, seg, s.Clock.Millis())
	if !req.IncludeRedriven {
		v.as("")
	}
	if err := v.load(ctx); err != nil {
		return Records{}, err
	}
	if req.Offset > v.head.Next {
		return Records{}, queue.Invalid("offset", uint64(v.head.Next), "is past the end of the segment, %d", v.head.Next)
	}
	g, err := s.readFrom(ctx, s.newRead(v, limit), req.Offset)
	if err != nil {
		return Records{}, err
	}
	if len(g.bad) > 0 {
		g.next = g.bad[0].Lo
		g.out = slices.DeleteFunc(g.out, func(d Delivery) bool { return d.Offset >= g.next })
		if len(g.out) == 0 {
			return Records{}, damaged(queue.MessageID{Segment: seg.ID, Offset: g.next})
		}
	}
	out := Records{Deliveries: g.out, Next: g.next, End: v.head.Sealed && g.next >= v.head.Next}
	if out.Dropped, err = v.droppedUnread(ctx, req.Offset, within(g.gone, []record.OffsetRange{{Hi: g.next}})); err != nil {
		return Records{}, err
	}
	if out.End {
		if out.Successors, err = s.successors(ctx, m, seg); err != nil {
			return Records{}, err
		}
	}
	return out, nil
}

// successors are those of a sealed segment. A map that does not know of the sealing is old.
func (s *Service) successors(ctx context.Context, m *topics.Map, seg *record.Segment) ([]queue.SegmentID, error) {
	if seg.Sealed != 0 || isSealed(m) {
		return seg.Successors, nil
	}
	m, err := s.Topics.Refresh(ctx, m)
	if err != nil {
		return nil, err
	}
	if seg, err = m.Find(ctx, seg.ID); seg == nil {
		return nil, err
	}
	return seg.Successors, nil
}
