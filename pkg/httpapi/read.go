package httpapi

import (
	"cmp"
	"net/http"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/pkg/consume"
	"github.com/spillway-mq/spillway/pkg/consume/framing"
	"github.com/spillway-mq/spillway/pkg/delay"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/meta"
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
	var out []wire.Message
	cursor, inDelayed := strings.CutPrefix(req.Cursor, delayedCursor)
	if inDelayed && !withDelayed {
		return queue.Invalid("cursor", nil, "comes from a listing with include_delayed=true")
	}
	if !inDelayed {
		page, err := s.Reading.Peek(c.reading(), req)
		if err != nil {
			return err
		}
		for i := range page.Deliveries {
			f := s.frameOf(c.Request, &page.Deliveries[i])
			framing.Each(f, func(d wire.Delivered, err error) { out = append(out, messageOf(f, &d, err)) })
		}
		if page.Next != "" {
			return s.writeJSON(c.w, http.StatusOK, wire.MessageList{Messages: noNil(out), NextCursor: opaque(page.Next)})
		}
		cursor = ""
	}
	next := ""
	if withDelayed {
		if out, next, err = s.peekDelayed(c, &req, cursor, out); err != nil {
			return err
		}
	}
	return s.writeJSON(c.w, http.StatusOK, wire.MessageList{Messages: noNil(out), NextCursor: opaque(next)})
}

// peekDelayed continues with the delayed messages after all visible ones.
func (s *server) peekDelayed(c *call, req *consume.PeekRequest, cursor string, out []wire.Message) ([]wire.Message, string, error) {
	room := c.limit - len(out)
	if room <= 0 {
		// Look for one message, to return a cursor only if there are any.
		page, _, err := s.Delayed.List(c.Context(), c.topic, delay.Listing{Limit: 1})
		if err != nil || len(page) == 0 {
			return out, "", err
		}
		return out, delayedCursor, nil
	}
	page, next, err := s.Delayed.List(c.Context(), c.topic, delay.Listing{Cursor: cursor, Limit: room, Bodies: true})
	if err != nil {
		return nil, "", err
	}
	for i := range page {
		if page[i].Visible >= req.From {
			out = append(out, delayedMessage(&page[i], true))
		}
	}
	if next != "" {
		next = delayedCursor + next
	}
	return out, next, nil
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
	var out wire.Message
	f := s.frameOf(c.Request, &found)
	framing.Each(f, func(d wire.Delivered, err error) { out = messageOf(f, &d, err) })
	return s.writeJSON(c.w, http.StatusOK, out)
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
	frames := s.frames(c.Request, page.Deliveries)
	var err error
	if wantsFrames(c.Request) {
		h := c.w.Header()
		h.Set(wire.HeaderNextOffset, next)
		h.Set(wire.HeaderEndOfSegment, strconv.FormatBool(page.End))
		h.Set(wire.HeaderSuccessors, strings.Join(ids, ","))
		_, err = s.sendFrames(c.w, frames, listing{whole: true})
	} else {
		list := "[]"
		if len(ids) > 0 {
			list = `["` + strings.Join(ids, `","`) + `"]` // ids need no escapes
		}
		_, err = s.sendMessages(c.w, frames, listing{
			field: "records",
			more:  `,"next_offset":` + next + `,"end_of_segment":` + strconv.FormatBool(page.End) + `,"successors":` + list,
			whole: true,
		})
	}
	if err != nil && !queue.Is(err, queue.KindTooLarge) {
		return &queue.Error{Op: "answer records", Kind: queue.KindCanceled, Err: err}
	}
	return err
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
func (s *server) writeSubscription(c *call, status int, sub *meta.Subscription) error {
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
