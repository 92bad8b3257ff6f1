package rest

import (
	"cmp"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/delay"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// delayedCursor is the prefix of a peek's cursor once it has reached the delayed messages. No cursor of the use case
// starts with it.
const delayedCursor = "delayed:"

func (s *server) peek(c *call) error {
	withDelayed, err := c.query.flag("include_delayed")
	if err != nil {
		return err
	}
	req, err := peekRequest(c)
	if err != nil {
		return err
	}
	if withDelayed && req.Segment != "" {
		return queue.Invalid("include_delayed", nil, "cannot be combined with segment: a delayed message is not in a segment yet")
	}
	if req.Subscription = c.query.text("subscription"); withDelayed && req.Subscription != "" {
		return queue.Invalid("include_delayed", nil, "cannot be combined with subscription: a delayed message has not reached one yet")
	}
	cursor, inDelayed := strings.CutPrefix(req.Cursor, delayedCursor)
	if inDelayed && !withDelayed {
		return queue.Invalid("cursor", nil, "comes from a listing with include_delayed=true")
	}
	var page consume.Peeked
	if !inDelayed {
		if page, err = s.Reading.Peek(c.reading(), req); err != nil {
			return err
		}
		cursor = ""
	}
	list := listing{field: "messages", whole: true, resume: func(next queue.MessageID) string { return cursorField(next.String()) }}
	if withDelayed && page.Next == "" {
		if list.after, page.Next, err = s.peekDelayed(c, &req, cursor, page.Deliveries); err != nil {
			return err
		}
	}
	list.more = cursorField(page.Next)
	_, err = s.sendMessages(c.w, s.frames(c.Request, page.Deliveries), list)
	return unlessTooLarge("answer peek", err)
}

// cursorField renders the field next_cursor, with a comma before it; nothing at the end of a listing.
func cursorField(next string) string {
	if next == "" {
		return ""
	}
	return string(appendText([]byte(`,"next_cursor":`), opaque(next)))
}

// unlessTooLarge converts an error of sending messages: unless they were too large, the caller has disconnected.
func unlessTooLarge(op string, err error) error {
	if err != nil && !queue.Is(err, queue.KindTooLarge) {
		return &queue.Error{Op: op, Kind: queue.KindCanceled, Err: err}
	}
	return err
}

// mixedPageBytes bounds the bodies of visible messages that delayed ones may follow in the same page.
const mixedPageBytes = 1 << 20

// peekDelayed continues with the delayed messages after all visible ones.
func (s *server) peekDelayed(c *call, req *consume.PeekRequest, cursor string, visible []consume.Delivery) ([]wire.Message, string, error) {
	room, bytes := c.limit, int64(0)
	for i := range visible {
		room, bytes = room-visible[i].Count, bytes+visible[i].Ref.Bytes
	}
	if room <= 0 || bytes > mixedPageBytes {
		// Look for one message, to return a cursor only if there are any.
		page, _, err := s.Delayed.List(c.Context(), c.topic, delay.ListOptions{Limit: 1, Unexpired: true})
		if err != nil || len(page) == 0 {
			return nil, "", err
		}
		return nil, delayedCursor, nil
	}
	page, next, err := s.Delayed.List(c.Context(), c.topic, s.delayedListing(cursor, room))
	if err != nil {
		return nil, "", err
	}
	if next != "" {
		next = delayedCursor + next
	}
	out, err := s.delayedMessages(c, slices.DeleteFunc(page, func(m delay.Message) bool { return m.Visible < req.From })...)
	return out, next, err
}

func peekRequest(c *call) (consume.PeekRequest, error) {
	q := c.query
	req := consume.PeekRequest{Topic: c.topic, Segment: queue.SegmentID(q.text("segment")), Limit: c.limit, Cursor: c.cursor}
	if q.has("segment") && !queue.ValidID(string(req.Segment)) {
		return req, queue.Invalid("segment", nil, "is not a segment id")
	}
	if q.has("offset") && !q.has("segment") {
		return req, queue.Invalid("segment", nil, "is required with offset")
	}
	offset, err := q.whole("offset", 0, 0, uint64(queue.MaxOffset))
	if err != nil {
		return req, err
	}
	req.Offset = queue.Offset(offset)
	if q.has("from") && q.has("offset") {
		return req, queue.Invalid("from", nil, "cannot be combined with offset")
	}
	req.From, err = q.time("from")
	return req, err
}

func (s *server) getMessage(c *call) error {
	found, err := s.Reading.Message(c.reading(), c.topic, c.message)
	if err != nil {
		return err
	}
	return unlessTooLarge("answer message", s.sendMessage(c.w, s.frameOf(c.Request, &found)))
}

func (s *server) readRecords(c *call) error {
	offset, err := c.query.whole("offset", 0, 0, uint64(queue.MaxOffset))
	if err != nil {
		return err
	}
	wait, err := c.query.seconds("wait", queue.MaxWait)
	if err != nil {
		return err
	}
	req := consume.RecordsRequest{Topic: c.topic, Segment: c.segment, Offset: queue.Offset(offset), Limit: c.limit, Wait: wait}
	if req.IncludeRedriven, err = c.query.flag("include_redriven"); err != nil {
		return err
	}
	if err := s.sameTopic(c); err != nil {
		return err
	}
	page, err := s.Reading.Records(c.reading(), req)
	if err := cmp.Or(s.sameTopic(c), err); err != nil {
		return err
	}
	return s.writeRecords(c, &page)
}

func (s *server) writeRecords(c *call, page *consume.Records) error {
	ids := make([]string, len(page.Successors))
	for i, id := range page.Successors {
		ids[i] = string(id)
	}
	next := strconv.FormatUint(uint64(page.Next), 10)
	dropped := strconv.FormatUint(page.Dropped, 10)
	frames := s.frames(c.Request, page.Deliveries)
	var err error
	if wantsFrames(c.Request) {
		h := c.w.Header()
		h.Set(wire.HeaderNextOffset, next)
		h.Set(wire.HeaderEndOfSegment, strconv.FormatBool(page.End))
		h.Set(wire.HeaderSuccessors, strings.Join(ids, ","))
		if page.Dropped > 0 {
			h.Set(wire.HeaderDropped, dropped)
		}
		_, err = s.sendFrames(c.w, frames, listing{whole: true})
	} else {
		list := "[]"
		if len(ids) > 0 {
			list = `["` + strings.Join(ids, `","`) + `"]` // ids need no escapes
		}
		fields := func(next string, end bool, successors string) string {
			text := `,"next_offset":` + next + `,"end_of_segment":` + strconv.FormatBool(end) + `,"successors":` + successors
			if page.Dropped > 0 {
				text += `,"dropped":` + dropped
			}
			return text
		}
		_, err = s.sendMessages(c.w, frames, listing{
			field: "records", more: fields(next, page.End, list), whole: true,
			resume: func(left queue.MessageID) string {
				return fields(strconv.FormatUint(uint64(left.Offset), 10), false, "[]")
			},
		})
	}
	return unlessTooLarge("answer records", err)
}

func (s *server) frames(r *http.Request, deliveries []consume.Delivery) []*wire.Frame {
	out := make([]*wire.Frame, len(deliveries))
	for i := range deliveries {
		out[i] = s.frameOf(r, &deliveries[i])
	}
	return out
}

// afterwards converts an error of reading the status for a response after the change itself has succeeded: it must not say
// that nothing was changed, or that what was just created does not exist.
func afterwards(c *call, err error) error {
	switch {
	case c.Method == http.MethodGet, c.Method == http.MethodHead:
		return err
	case queue.Is(err, queue.KindNotFound):
		return nil // deleted since
	}
	return queue.Unsure(err, true)
}

// writeSubscription sends a subscription with its status.
func (s *server) writeSubscription(c *call, status int, sub *record.Subscription) error {
	st, err := s.Reading.Status(c.Context(), c.topic, sub.Name)
	if err := afterwards(c, err); err != nil {
		return err
	}
	c.w.Header().Set(wire.HeaderETag, c.subscriptionTag(sub))
	out := subscription(c, sub)
	out.Status = &wire.SubscriptionStatus{
		Ready: st.Ready, InFlight: st.InFlight, Delayed: st.Delayed, DroppedUnread: st.Dropped, Unreadable: st.Unreadable, End: st.End,
		Segments: make([]wire.SegmentCursor, len(st.Segments)), ReadyIsUpperBound: st.UpperBound,
	}
	out.Status.TopicPaused = st.TopicPaused
	if out.Status.Trigger, err = s.triggerHealth(c, sub); err != nil {
		return err
	}
	if out.Status.DeadLetterBlocked, err = s.deadLetterBlock(c, sub); err != nil {
		return err
	}
	if st.HasOldest {
		out.Status.OldestAge = wire.Of(st.OldestAge.Seconds())
	}
	for i, seg := range st.Segments {
		out.Status.Segments[i] = wire.SegmentCursor{
			Segment: seg.Segment, Floor: seg.Committed, Next: seg.Next, End: seg.End,
			Ready: seg.Ready, InFlight: seg.InFlight, Delayed: seg.Delayed,
		}
	}
	return s.writeJSON(c.w, status, out)
}
