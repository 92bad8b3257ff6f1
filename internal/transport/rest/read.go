package rest

import (
	"cmp"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/features/history"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// delayedCursor prefixes a peek's cursor once the listing has reached the delayed messages. No cursor of the service
// starts with it.
const delayedCursor = "delayed:"

func (s *server) peek(c *requestContext) error {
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
	req.Subscription = c.query.text("subscription")
	if withDelayed && req.Subscription != "" {
		return queue.Invalid("include_delayed", nil, "cannot be combined with subscription: a delayed message has not reached one yet")
	}
	if withDelayed && req.Search != nil {
		return queue.Invalid("include_delayed", nil, "cannot be combined with key, header, text, newest_first or budget: delayed messages are not searched")
	}
	cursor, inDelayed := strings.CutPrefix(req.Cursor, delayedCursor)
	if inDelayed && !withDelayed {
		return queue.Invalid("cursor", nil, "comes from a listing with include_delayed=true")
	}
	var page logread.Peeked
	if !inDelayed {
		if page, err = s.sys.LogRead.Peek(c.readContext(), req); err != nil {
			return err
		}
		cursor = ""
	}
	var delayed []wire.Message
	if withDelayed && page.Next == "" {
		if delayed, page.Next, err = s.peekDelayed(c, &req, cursor, page.Deliveries); err != nil {
			return err
		}
	}
	fields := ""
	if req.Search != nil {
		fields = examinedField(page.Examined)
	}
	list := pageEnvelope(fields, page.Next)
	list.resume = func(unsent queue.MessageID) string { return fields + cursorField(page.CursorAt(unsent)) }
	list.trailing = delayed
	return sendError("send messages", s.sendPage(c, page.Deliveries, list))
}

// pageEnvelope returns the envelope of a page of messages. fields are encoded JSON, each with a leading comma, and next
// is the service's cursor.
func pageEnvelope(fields, next string) envelope {
	return envelope{
		field: "messages", extraFields: fields + cursorField(next), mustFit: true,
		resume: func(unsent queue.MessageID) string { return fields + cursorField(unsent.String()) },
	}
}

// examinedField renders the examined field with a leading comma.
func examinedField(examined uint64) string { return `,"examined":` + strconv.FormatUint(examined, 10) }

// cursorField renders the next_cursor field with a leading comma, or nothing at the end of a listing.
func cursorField(next string) string {
	if next == "" {
		return ""
	}
	return string(appendText([]byte(`,"next_cursor":`), encodeCursor(next)))
}

// sendError classifies an error from sending messages: unless the response was too large or found no memory, the client
// has disconnected.
func sendError(op string, err error) error {
	if err != nil && !queue.Is(err, queue.KindTooLarge) && !queue.Is(err, queue.KindThrottled) {
		return &queue.Error{Op: op, Kind: queue.KindCanceled, Err: err}
	}
	return err
}

// mixedPageBytes is the largest total size of visible messages that delayed messages may follow on the same page.
const mixedPageBytes = 1 << 20

// peekDelayed continues with the delayed messages after all visible ones.
func (s *server) peekDelayed(
	c *requestContext, req *logread.PeekRequest, cursor string, visible []logview.Delivery,
) ([]wire.Message, string, error) {
	remaining, bytes := c.limit, int64(0)
	for i := range visible {
		remaining, bytes = remaining-visible[i].Count, bytes+visible[i].Ref.Bytes
	}
	if remaining <= 0 || bytes > mixedPageBytes {
		// The page is full. Return a cursor only if there is a delayed message.
		page, _, err := s.sys.Delay.List(c.Context(), c.topic, delay.ListOptions{Limit: 1, Unexpired: true})
		if err != nil || len(page) == 0 {
			return nil, "", err
		}
		return nil, delayedCursor, nil
	}
	page, next, err := s.sys.Delay.List(c.Context(), c.topic, s.delayedListing(c, cursor, remaining))
	if err != nil {
		return nil, "", err
	}
	if next != "" {
		next = delayedCursor + next
	}
	out, err := s.delayedMessages(c, slices.DeleteFunc(page, func(m delay.Message) bool { return m.Visible < req.From })...)
	return out, next, err
}

func peekRequest(c *requestContext) (logread.PeekRequest, error) {
	q := c.query
	req := logread.PeekRequest{
		Topic: c.topic, Segment: queue.SegmentID(q.text("segment")), Limit: c.limit, Cursor: c.cursor, BodyBytes: c.bodyBytes,
	}
	if q.has("segment") && !queue.ValidID(string(req.Segment)) {
		return req, queue.Invalid("segment", nil, "is not a segment id")
	}
	if q.has("offset") && !q.has("segment") {
		return req, queue.Invalid("segment", nil, "is required with offset")
	}
	offset, err := q.integer("offset", 0, 0, uint64(queue.MaxOffset))
	if err != nil {
		return req, err
	}
	req.Offset = queue.Offset(offset)
	if q.has("from") && q.has("offset") {
		return req, queue.Invalid("from", nil, "cannot be combined with offset")
	}
	if req.From, err = q.time("from"); err != nil {
		return req, err
	}
	req.Search, err = searchOf(c)
	return req, err
}

// searchOf returns the search that a peek asks for, or nil if it has no parameter of a search.
func searchOf(c *requestContext) (_ *logread.Search, err error) {
	q := c.query
	newestFirst, err := q.flag("newest_first")
	if err != nil {
		return nil, err
	}
	if !newestFirst && !slices.ContainsFunc([]string{"key", "key_base64", "header", "text", "budget"}, q.has) {
		return nil, nil
	}
	search := &logread.Search{Header: q.text("header"), Text: q.text("text"), NewestFirst: newestFirst}
	if q.has("text") && (search.Text == "" || !utf8.ValidString(search.Text)) {
		return nil, queue.Invalid("text", nil, "must be UTF-8 and not empty")
	}
	if q.has("text") && q.has("newest_first") && !newestFirst {
		return nil, queue.Invalid("newest_first", nil, "cannot be false with text: bodies are searched from the newest")
	}
	if search.Key, err = q.key(); err != nil {
		return nil, err
	}
	if q.has("header") {
		name, value, ok := strings.Cut(search.Header, ":")
		if !ok || name == "" {
			return nil, queue.Invalid("header", nil, "must have the form NAME:VALUE")
		}
		if err := c.token().authorizeFilter(queue.HeaderFilter{name: {{Equals: &value}}}); err != nil {
			return nil, err
		}
	}
	search.Budget, err = q.budget()
	return search, err
}

func (s *server) getMessage(c *requestContext) error {
	stored := func(id queue.MessageID) error { return s.getStored(c, id) }
	return s.sys.JobQueues.WithMessage(c.Context(), c.topic, c.PathValue("id"), stored, func(id queue.DelayedID) error {
		c.delayed = id
		return s.getDelayed(c)
	})
}

func (s *server) getStored(c *requestContext, id queue.MessageID) error {
	switch download, err := c.wantsDownload(); {
	case err != nil:
		return err
	case download:
		return s.downloadMessage(c, id)
	}
	found, err := s.sys.LogRead.MessagePrefix(c.readContext(), c.topic, id, c.bodyBytes)
	if err != nil {
		return err
	}
	if c.bodyBytes != nil {
		messages, _, err := s.convertPage(c, []logview.Delivery{found})
		if err != nil {
			return err
		}
		return s.writeJSON(c.w, http.StatusOK, messages[0])
	}
	return sendError("send message", s.sendMessage(c.w, s.frameOf(c.Request, &found)))
}

func (s *server) readRecords(c *requestContext) error {
	offset, err := c.query.integer("offset", 0, 0, uint64(queue.MaxOffset))
	if err != nil {
		return err
	}
	wait, err := c.query.seconds("wait", queue.MaxWait)
	if err != nil {
		return err
	}
	req := logread.RecordsRequest{Topic: c.topic, Segment: c.segment, Offset: queue.Offset(offset), Limit: c.limit, Wait: wait}
	req.History = history.Token(c.query.text("history"))
	req.BodyBytes = c.bodyBytes
	if req.BodyBytes != nil && wantsFrames(c.Request) {
		return queue.Invalid("body_bytes", nil, "applies only to JSON responses")
	}
	if req.IncludeRedriven, err = c.query.flag("include_redriven"); err != nil {
		return err
	}
	if err := s.checkTopicID(c); err != nil {
		return err
	}
	var refusal error
	req.Wait, refusal = c.w.memory.admitRead(req.Wait, 1)
	page, err := s.sys.LogRead.Records(c.readContext(), req)
	if err := cmp.Or(s.checkTopicID(c), err); err != nil {
		return err
	}
	if refusal != nil && len(page.Deliveries) == 0 && page.Next == req.Offset && !page.End && !page.PrimaryChanged {
		return refusal
	}
	return s.writeRecords(c, &page)
}

func (s *server) writeRecords(c *requestContext, page *logread.Records) error {
	ids := make([]string, len(page.Successors))
	for i, id := range page.Successors {
		ids[i] = string(id)
	}
	next := strconv.FormatUint(uint64(page.Next), 10)
	dropped := strconv.FormatUint(page.Dropped, 10)
	var err error
	if wantsFrames(c.Request) {
		h := c.w.Header()
		h.Set(wire.HeaderNextOffset, next)
		h.Set(wire.HeaderEndOfSegment, strconv.FormatBool(page.End))
		h.Set(wire.HeaderSuccessors, strings.Join(ids, ","))
		if page.Dropped > 0 {
			h.Set(wire.HeaderDropped, dropped)
		}
		if page.History != "" {
			h.Set(wire.HeaderHistory, string(page.History))
		}
		if page.PrimaryChanged {
			h.Set(wire.HeaderPrimaryChanged, "true")
		}
		_, err = s.sendFrames(c.w, s.frames(c.Request, page.Deliveries), envelope{mustFit: true})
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
			if page.History != "" {
				text += `,"history":"` + string(page.History) + `"` // tokens need no escapes
			}
			if page.PrimaryChanged {
				text += `,"primary_changed":true`
			}
			return text
		}
		err = s.sendPage(c, page.Deliveries, envelope{
			field: "records", extraFields: fields(next, page.End, list), mustFit: true,
			resume: func(unsent queue.MessageID) string {
				return fields(strconv.FormatUint(uint64(unsent.Offset), 10), false, "[]")
			},
		})
	}
	return sendError("send records", err)
}

func (s *server) frames(r *http.Request, deliveries []logview.Delivery) []*wire.Frame {
	out := make([]*wire.Frame, len(deliveries))
	for i := range deliveries {
		out[i] = s.frameOf(r, &deliveries[i])
	}
	return out
}

// key parses the parameters key and key_base64. It returns nil if both are absent.
func (q query) key() ([]byte, error) {
	// The + of base64 that was not escaped as %2B has become a space.
	key, err := keyOf(q.text("key"), strings.ReplaceAll(q.text("key_base64"), " ", "+"))
	if err == nil && len(key) == 0 && (q.has("key") || q.has("key_base64")) {
		return nil, queue.Invalid("key", nil, "must not be empty")
	}
	return key, err
}
