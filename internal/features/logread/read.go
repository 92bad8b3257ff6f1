package logread

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/longpoll"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file reads messages without claiming them: Peek, Message and Records. None of them changes a topic or a cursor.

// maxPeekSegments limits the segments that one peek reads.
const maxPeekSegments = 1000

// maxPeekedUploadBytes is the size of the largest upload that a peek returns inline.
const maxPeekedUploadBytes = 1 << 20

// Peek returns visible messages that have not expired, whatever subscriptions have done with them. Segments come in the
// order of the topic's map, and each segment's messages in offset order. A message whose payload is unreadable is
// skipped and logged.
//
// Errors: NotFound with CodeTopicNotFound or CodeSegmentNotFound; Invalid for the limit, the budget or the cursor.
func (s *Service) Peek(ctx context.Context, req PeekRequest) (Peeked, error) {
	limit, err := logview.PageLimit(req.Limit)
	if err != nil {
		return Peeked{}, err
	}
	m, err := s.Catalog.Open(ctx, req.Topic)
	if err != nil {
		return Peeked{}, err
	}
	sc := s.newReadScanner(nil, limit, req.BodyBytes)
	if req.Subscription != "" {
		_, sub, err := s.Views.OpenSubscription(ctx, req.Topic, req.Subscription)
		if err != nil {
			return Peeked{}, err
		}
		sc.Filter = sub.Filter.Headers
	}
	if req.Search != nil {
		return s.searchPeek(ctx, m, &req, sc.Filter)
	}
	segs, from, more, err := s.segmentsToPeek(ctx, m, &req)
	if err != nil {
		return Peeked{}, err
	}
	var page Peeked
	for i, seg := range segs {
		if more && i+1 == len(segs) {
			page.Next = queue.MessageID{Segment: seg.ID}.String()
			return page, nil
		}
		sc.View = s.Views.NewView(m, seg, sc.Now)
		if req.Subscription != "" {
			sc.View.ForReader(req.Subscription)
		}
		if err := sc.View.LoadHead(ctx); err != nil {
			return Peeked{}, err
		}
		if from == 0 && req.From != 0 {
			if from, err = s.firstVisibleSince(ctx, sc.View.Head, req.From); err != nil {
				return Peeked{}, err
			}
		}
		res, err := s.readFrom(ctx, sc, from, peekedForm(req.BodyBytes))
		if err != nil {
			return Peeked{}, err
		}
		from = 0
		page.Deliveries = append(page.Deliveries, res.deliveries...)
		if res.next < sc.View.Head.Next {
			page.Next = queue.MessageID{Segment: seg.ID, Offset: res.next}.String()
			return page, nil
		}
		if sc.MessagesLeft <= 0 && i+1 < len(segs) {
			page.Next = queue.MessageID{Segment: segs[i+1].ID}.String()
			return page, nil
		}
	}
	return page, nil
}

// segmentsToPeek returns the segments that a peek reads, and the offset at which it starts in the first. If more is
// set, the last segment is not to be read; it is where the next page starts.
func (s *Service) segmentsToPeek(
	ctx context.Context, m *catalog.Map, req *PeekRequest,
) (segs []*record.Segment, from queue.Offset, more bool, _ error) {
	var first *record.Segment
	if req.Segment != "" {
		var err error
		if first, err = s.Views.FindSegment(ctx, m, req.Segment); err != nil {
			return nil, 0, false, err
		}
		if first == nil {
			return nil, 0, false, segmentNotFound(req.Segment)
		}
		from = req.Offset
	}
	if req.Cursor != "" {
		id, err := queue.ParseMessageID(req.Cursor)
		if err != nil {
			return nil, 0, false, queue.Invalid("cursor", nil, "is not a cursor returned by a list request")
		}
		if first, err = m.Find(ctx, id.Segment); err != nil {
			return nil, 0, false, err
		}
		if first == nil || req.Segment != "" && first.ID != req.Segment {
			return nil, 0, false, queue.Invalid("cursor", nil, "refers to a segment that the topic does not have")
		}
		from = id.Offset
	}
	if req.Segment != "" {
		return []*record.Segment{first}, from, false, nil
	}
	if m.HasAllSegments() {
		return m.Segments[max(0, slices.Index(m.Segments, first)):], from, false, nil
	}
	after := ""
	if first != nil {
		after = catalog.SortKey(first)
		segs = append(segs, first)
	}
	rest, err := m.List(ctx, after, maxPeekSegments, false)
	return append(segs, rest...), from, len(rest) == maxPeekSegments, err
}

// firstVisibleSince returns the offset of the first ref that became visible at t or later, or the end of the segment.
func (s *Service) firstVisibleSince(ctx context.Context, head *record.Head, t queue.Millis) (queue.Offset, error) {
	for loc, err := range s.Log.Since(ctx, head, t) {
		if err != nil || loc.Ref.VisibleAt() >= t {
			return loc.Offset, err
		}
	}
	return head.Next, nil
}

// Message reads one message of a topic.
//
// Errors: NotFound with CodeTopicNotFound, or with CodeMessageNotFound if the message does not exist, has expired or
// was truncated; Corrupt if its bytes are damaged or missing.
func (s *Service) Message(ctx context.Context, topic string, id queue.MessageID) (logview.Delivery, error) {
	m, err := s.Catalog.Open(ctx, topic)
	if err != nil {
		return logview.Delivery{}, err
	}
	return s.newGetter(m, bodyForm{}).Get(ctx, id)
}

// MessagePrefix is like Message, but returns bodies as Peek does. bodyBytes has the same meaning as in PeekRequest.
func (s *Service) MessagePrefix(ctx context.Context, topic string, id queue.MessageID, bodyBytes *int) (logview.Delivery, error) {
	m, err := s.Catalog.Open(ctx, topic)
	if err != nil {
		return logview.Delivery{}, err
	}
	return s.newGetter(m, peekedForm(bodyBytes)).Get(ctx, id)
}

// Records reads a segment as a log, starting at an offset. At the end of the log it waits for a message. At the end of
// a sealed segment it reports that, and which segments follow. It returns the messages before a damaged one; a read
// that starts at the damaged message fails, so that the reader can decide to skip it.
//
// Errors: NotFound with CodeTopicNotFound or CodeSegmentNotFound; Invalid for an offset past the end; Corrupt;
// Unavailable if a synchronous standby does not confirm the messages; Canceled.
func (s *Service) Records(ctx context.Context, req RecordsRequest) (Records, error) {
	limit, err := logview.PageLimit(req.Limit)
	if err != nil {
		return Records{}, err
	}
	if err := cmp.Or(longpoll.ValidateWait(req.Wait), req.History.Validate()); err != nil {
		return Records{}, err
	}
	if s.History.Stale(req.History) {
		return s.resume(ctx, &req)
	}
	wait := longpoll.NewTimer(ctx, s.Clock, s.Hub, req.Wait)
	for {
		m, err := s.Catalog.Open(ctx, req.Topic)
		if err != nil {
			return Records{}, err
		}
		wait.Subscribe(m)
		page, err := s.readRecords(ctx, m, &req, limit)
		if err != nil || len(page.Deliveries) > 0 || page.End || page.Next > req.Offset || wait.Expired() {
			wait.Unsubscribe()
			return page, err
		}
		wait.Sleep(ctx, 0, 1)
		wait.Unsubscribe()
		if err := meta.Canceled(ctx, "read records"); err != nil {
			return Records{}, err
		}
	}
}

// readRecords is one poll of Records.
func (s *Service) readRecords(ctx context.Context, m *catalog.Map, req *RecordsRequest, limit int) (Records, error) {
	barrier := s.History.Barrier()
	seg, err := s.Views.FindSegment(ctx, m, req.Segment)
	if err != nil {
		return Records{}, err
	}
	if seg == nil {
		return Records{}, rejectPosition(ctx, barrier, segmentNotFound(req.Segment))
	}
	v := s.Views.NewView(m, seg, s.Clock.Millis())
	if !req.IncludeRedriven {
		v.ForReader("")
	}
	if err := v.LoadHead(ctx); err != nil {
		return Records{}, err
	}
	if req.Offset > v.Head.Next {
		return Records{}, rejectPosition(ctx, barrier, queue.Invalid("offset", uint64(v.Head.Next), "is past the end of the segment, %d", v.Head.Next))
	}
	res, err := s.readFrom(ctx, s.newReadScanner(v, limit, req.BodyBytes), req.Offset, bodyForm{prefix: req.BodyBytes})
	if err != nil {
		return Records{}, err
	}
	if len(res.unreadable) > 0 {
		res.next = res.unreadable[0].Lo
		res.deliveries = slices.DeleteFunc(res.deliveries, func(d logview.Delivery) bool { return d.Offset >= res.next })
		if len(res.deliveries) == 0 {
			return Records{}, logview.Damaged(queue.MessageID{Segment: seg.ID, Offset: res.next})
		}
	}
	page := Records{Deliveries: res.deliveries, Next: res.next, End: v.Head.Sealed && res.next >= v.Head.Next}
	if page.Dropped, err = v.CountDropped(ctx, req.Offset, rangeset.Intersect(res.discarded, []record.OffsetRange{{Hi: res.next}})); err != nil {
		return Records{}, err
	}
	if page.End {
		if page.Successors, err = s.successors(ctx, m, seg); err != nil {
			return Records{}, err
		}
	}
	switch {
	case page.End, page.Dropped > 0: // a failover can also take back a seal or a truncation
		err = barrier.Wait(ctx)
	case page.Next > req.Offset:
		err = s.History.AwaitDurable(ctx, barrier, v.Head, page.Next)
	}
	if err != nil {
		return Records{}, err
	}
	if s.History.CanFailOver() {
		page.History = s.History.TokenOf(v.Head)
	}
	return page, nil
}

// rejectPosition returns an error that makes a reader stop or skip a segment, but only after the barrier. A former primary
// can still serve reads, and lacks what the reader has since read from its successor.
func rejectPosition(ctx context.Context, barrier meta.Barrier, reason error) error {
	if err := barrier.Wait(ctx); err != nil {
		return err
	}
	return reason
}

// resume returns the empty page that translates a position from another primary into one on this primary.
func (s *Service) resume(ctx context.Context, req *RecordsRequest) (Records, error) {
	m, err := s.Catalog.Open(ctx, req.Topic)
	if err != nil {
		return Records{}, err
	}
	seg, err := s.Views.FindSegment(ctx, m, req.Segment)
	if err != nil {
		return Records{}, err
	}
	if seg == nil { // not an error, because readers take CodeSegmentNotFound for the work of retention
		return Records{History: s.History.TokenOf(nil), PrimaryChanged: true}, nil
	}
	v := s.Views.NewView(m, seg, s.Clock.Millis())
	if err := v.LoadHead(ctx); err != nil {
		return Records{}, err
	}
	return Records{Next: s.History.Resume(v.Head, req.History, req.Offset), History: s.History.TokenOf(v.Head), PrimaryChanged: true}, nil
}

// successors returns the successors of a segment whose head is sealed. It refreshes a map that does not show the seal
// yet.
func (s *Service) successors(ctx context.Context, m *catalog.Map, seg *record.Segment) ([]queue.SegmentID, error) {
	if seg.Sealed != 0 || logview.IsSealed(m) {
		return seg.Successors, nil
	}
	m, err := s.Catalog.Refresh(ctx, m)
	if err != nil {
		return nil, err
	}
	seg, err = m.Find(ctx, seg.ID)
	if seg == nil {
		return nil, err
	}
	return seg.Successors, nil
}

// newReadScanner returns a scanner for reading without a claim.
func (s *Service) newReadScanner(v *logview.View, limit int, bodyBytes *int) *cursors.Scanner {
	sc := cursors.NewScanner(v, s.Clock.Millis(), cursors.Budget{
		MessagesLeft: limit, BytesLeft: min(queue.DefaultClaimBytes, s.Views.MaxInlineBytes), LimitsBytes: true,
	})
	sc.MaxCharge = maxCharge(bodyBytes)
	sc.ChargesRefHeaders = true // the stack traces of a full page of dead letters would exceed Lambda's response limit
	return sc
}

// bodyForm says how a read returns bodies. Those that exceed a response come by reference in any case.
type bodyForm struct {
	// prefix is as PeekRequest.BodyBytes.
	prefix *int
	// uploadsByReference gives a URL to each body of at least minUploadBytes that is an object of its own.
	uploadsByReference bool
	minUploadBytes     int64
	// ownJobIDs is as logview.Delivery.HasOwnJobID.
	ownJobIDs bool
}

// in returns the form for the messages of a topic.
func (f bodyForm) in(m *catalog.Map) bodyForm {
	f.ownJobIDs = logview.AssignsJobIDs(m.Topic)
	return f
}

// peekedForm keeps a listing from moving files. A small upload stays inline, because its download would cost a request.
func peekedForm(bodyBytes *int) bodyForm {
	return bodyForm{prefix: bodyBytes, uploadsByReference: true, minUploadBytes: maxPeekedUploadBytes + 1}
}

func (f bodyForm) isReference(ref *record.Ref) bool {
	return f.uploadsByReference && f.prefix == nil && ref.Kind == record.RefPayload && !ref.Inline && ref.Len >= f.minUploadBytes
}

// readResult is the result of readFrom.
type readResult struct {
	deliveries []logview.Delivery
	// next is where to continue. It is past discarded messages, and at most the end of the segment.
	next queue.Offset
	// unreadable are the messages whose payload cannot be read.
	unreadable []record.OffsetRange
	// discarded are the messages that have expired, were dropped or do not match the filter.
	discarded []record.OffsetRange
}

// readFrom reads messages starting at an offset, within the scanner's budget. The scanner's view must have its head
// loaded.
func (s *Service) readFrom(ctx context.Context, sc *cursors.Scanner, from queue.Offset, form bodyForm) (readResult, error) {
	sel := &cursors.Selection{Limit: sc.MessagesLeft}
	next, err := sc.ScanRange(ctx, sel, record.OffsetRange{Lo: max(from, sc.View.Start), Hi: sc.View.Head.Next})
	if err != nil {
		return readResult{}, err
	}
	fetches, err := s.fetchRuns(ctx, sel.Runs, form.in(sc.View.Map))
	if err != nil {
		return readResult{}, err
	}
	res := readResult{next: next, discarded: sel.Discarded}
	for _, f := range fetches {
		res.deliveries, res.unreadable = append(res.deliveries, f.Deliveries...), append(res.unreadable, f.Unreadable...)
	}
	return res, nil
}

// fetchRuns reads the bodies of runs without a claim. It fails unless each run was read or is permanently unreadable.
func (s *Service) fetchRuns(ctx context.Context, runs []logview.Run, form bodyForm) ([]*logview.Fetch, error) {
	fetches := make([]*logview.Fetch, len(runs))
	for i := range fetches {
		runs[i].BodyBytes = form.prefix
		fetches[i] = &logview.Fetch{Run: &runs[i], ByReference: form.isReference(runs[i].Loc.Ref)}
	}
	if err := s.Views.FetchAll(ctx, fetches, false); err != nil {
		return nil, err
	}
	for _, f := range fetches {
		if f.Err != nil {
			return nil, f.Err
		}
		for i := range f.Deliveries {
			f.Deliveries[i].Segment, f.Deliveries[i].HasOwnJobID = f.Run.Segment, form.ownJobIDs
		}
	}
	return fetches, nil
}

func segmentNotFound(id queue.SegmentID) error {
	return &queue.Error{
		Op: "open segment", Subject: string(id), Kind: queue.KindNotFound, Code: queue.CodeSegmentNotFound,
		Message: "the topic has no such segment",
	}
}

// maxCharge returns the most that one body counts towards the size of a page, or 0 if it counts in full.
func maxCharge(bodyBytes *int) int64 {
	if bodyBytes == nil {
		return 0
	}
	return int64(max(*bodyBytes, segment.MinPrefixCost))
}
