package client

import (
	"context"
	"encoding/base64"
	"errors"
	"iter"
	"net/http"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// PeekOptions are the optional arguments of Peek. The zero value starts with the oldest message of each segment.
type PeekOptions struct {
	// Segment and Offset start at a given position in one segment.
	Segment queue.SegmentID
	Offset  queue.Offset
	// From starts with the messages created at or after that time.
	From time.Time
	// IncludeDelayed also returns messages that are not visible yet.
	IncludeDelayed bool
	// Subscription returns only messages that match the subscription's filter, whether or not they were consumed. A
	// page may then be empty without being the last.
	Subscription string
	// Key searches for the messages with this key. It need not be valid UTF-8.
	Key string
	// HeaderName searches for the messages in which this header has the value HeaderValue.
	HeaderName, HeaderValue string
	// Text searches the first wire.MaxBodyBytes of each body for this text, ignoring case. It implies NewestFirst.
	Text string
	// NewestFirst starts with the newest message, and ends at From or Offset. Budget applies as in a search.
	NewestFirst bool
	// Budget is how many messages one page of a search may examine, up to wire.MaxSearchBudget. A page of a search may
	// be empty without being the last. Default: wire.DefaultSearchBudget.
	Budget int
	// BodyBytes, if not nil, returns every body inline and truncated to this length, 0 to wire.MaxBodyBytes.
	BodyBytes *int
	// Limit is the maximum number of messages per page, 1 to queue.MaxPageSize. Default: the server's.
	Limit int
	// Cursor is the NextCursor of the previous Page.
	Cursor string
}

// Page is one page of a message listing.
type Page struct {
	Messages []*Received
	// NextCursor continues the listing. It is empty on the last page.
	NextCursor string
	// Examined counts the messages that a search has compared for this page.
	Examined uint64
}

// Peek returns messages without claiming them.
func (c *Client) Peek(ctx context.Context, topic string, o PeekOptions) (*Page, error) {
	q := queryOf("subscription", o.Subscription, "text", o.Text, "budget", formatCount(o.Budget), "body_bytes", formatOptional(o.BodyBytes))
	if o.Segment != "" {
		q.Set("segment", string(o.Segment))
		if o.Offset > 0 { // the server rejects an offset combined with From
			q.Set("offset", strconv.FormatUint(uint64(o.Offset), 10))
		}
	}
	if !o.From.IsZero() {
		q.Set("from", queue.MillisOf(o.From).String())
	}
	if !utf8.ValidString(o.Key) {
		q.Set("key_base64", base64.StdEncoding.EncodeToString([]byte(o.Key)))
	} else if o.Key != "" {
		q.Set("key", o.Key)
	}
	if o.HeaderName != "" {
		q.Set("header", o.HeaderName+":"+o.HeaderValue)
	}
	if o.NewestFirst {
		q.Set("newest_first", "true")
	}
	if o.IncludeDelayed {
		q.Set("include_delayed", "true")
	}
	return c.messagePage(ctx, topic, &request{op: "peek", path: topicPath(topic, "messages"), query: q}, o.Limit, o.Cursor)
}

// PeekAll iterates over all messages that Peek would return page by page. o.Limit is the size of a page.
func (c *Client) PeekAll(ctx context.Context, topic string, o PeekOptions) iter.Seq2[*Received, error] {
	return allMessages(o.Cursor, func(cursor string) (*Page, error) {
		o.Cursor = cursor
		return c.Peek(ctx, topic, o)
	})
}

func allMessages(cursor string, read func(cursor string) (*Page, error)) iter.Seq2[*Received, error] {
	return func(yield func(*Received, error) bool) {
		for range maxPages {
			page, err := read(cursor)
			if err != nil {
				yield(nil, err)
				return
			}
			for _, m := range page.Messages {
				if !yield(m, nil) {
					return
				}
			}
			cursor = page.NextCursor
			if cursor == "" {
				return
			}
		}
	}
}

// messagePage reads one page of messages. A page of delayed messages has the same fields.
func (c *Client) messagePage(ctx context.Context, topic string, r *request, limit int, cursor string) (*Page, error) {
	if limit > 0 {
		r.query.Set("limit", strconv.Itoa(limit))
	}
	if cursor != "" {
		r.query.Set("cursor", cursor)
	}
	var response wire.MessageList
	r.method, r.out = http.MethodGet, &response
	if err := c.onTopic(ctx, topic, r); err != nil {
		return nil, err
	}
	list, err := receivedList(c, topic, r.op, response.Messages)
	if err != nil {
		return nil, err
	}
	return &Page{Messages: list, NextCursor: response.NextCursor, Examined: response.Examined}, nil
}

// GetMessage returns one message. The error is ErrMessageNotFound if it does not exist or has expired.
func (c *Client) GetMessage(ctx context.Context, topic string, id MessageID) (*Received, error) {
	return c.GetJobMessage(ctx, topic, id.String())
}

// GetJobMessage is GetMessage for an ID as text, which may also be a Job.ID. In a job queue, it then returns the job's message, even after a
// delay or a retry. In the queue's dead-letter topic, it returns the job's dead letter.
func (c *Client) GetJobMessage(ctx context.Context, topic, id string) (*Received, error) {
	return c.oneMessage(ctx, topic, &request{op: "get message", method: http.MethodGet, path: topicPath(topic, "messages", id)})
}

// PreviewMessage is like GetMessage, but returns the body inline and truncated to bodyBytes, 0 to wire.MaxBodyBytes.
func (c *Client) PreviewMessage(ctx context.Context, topic string, id MessageID, bodyBytes int) (*Received, error) {
	return c.oneMessage(ctx, topic, &request{
		op: "get message", method: http.MethodGet, path: topicPath(topic, "messages", id.String()),
		query: queryOf("body_bytes", strconv.Itoa(bodyBytes)),
	})
}

// oneMessage sends a request whose response is a single message.
func (c *Client) oneMessage(ctx context.Context, topic string, r *request) (*Received, error) {
	var response wire.Message
	r.out = &response
	if err := c.onTopic(ctx, topic, r); err != nil {
		return nil, err
	}
	return receivedOfJSON(c, topic, r.op, &response)
}

// RecordsOptions select the part of a segment that ReadRecords reads.
type RecordsOptions struct {
	Segment queue.SegmentID
	// Offset is the first offset to read.
	Offset queue.Offset
	// History is the Records.History that came with Offset, if any.
	History string
	// Limit is the maximum number of records, 1 to queue.MaxPageSize. Default: the server's.
	Limit int
	// Wait is how long to wait for a record at the end of the segment, 0 to queue.MaxWait.
	Wait time.Duration
	// TopicID, if set, is the topic that Offset belongs to. The error is ErrTopicReplaced if the name now refers to
	// another topic.
	TopicID queue.TopicID
	// IncludeRedriven also returns the messages that were redriven to a single subscription, which readers of the log
	// skip.
	IncludeRedriven bool
	// BodyBytes is as in PeekOptions.
	BodyBytes *int
}

// Records is a part of a segment, in order of offset.
type Records struct {
	Messages []*Received
	// NextOffset is the offset for the next read. It also advances past expired records.
	NextOffset queue.Offset
	// EndOfSegment reports that the segment is sealed and that NextOffset is its end. Reading continues in Successors.
	// If there are no successors, the topic is sealed.
	EndOfSegment bool
	Successors   []queue.SegmentID
	// Dropped is how many messages from the requested offset on were dropped by truncation, a purge or retention.
	Dropped uint64
	// History is an opaque value that identifies the messages before NextOffset, so that a read can detect a restore or a
	// failover that has lost them. Keep it with the offset, and pass both to the next read. Servers on DynamoDB do not set it.
	History string
	// PrimaryChanged is set if the storage was restored, has failed over or has restarted since the request's History was
	// issued. There are no messages then. If NextOffset is below the requested offset, the messages in between were lost.
	// After a failover, new messages get their IDs.
	PrimaryChanged bool

	clockOffset time.Duration
}

// ReadRecords reads a segment as a log. It claims no messages and does not move subscriptions. Use a Reader to read a
// whole topic.
func (c *Client) ReadRecords(ctx context.Context, topic string, o RecordsOptions) (*Records, error) {
	return c.records(ctx, topic, o, 0)
}

func (c *Client) records(ctx context.Context, topic string, o RecordsOptions, attempts int) (*Records, error) {
	q := queryOf("offset", strconv.FormatUint(uint64(o.Offset), 10), "topic_id", string(o.TopicID), "history", o.History,
		"body_bytes", formatOptional(o.BodyBytes))
	if o.Limit > 0 {
		q.Set("limit", strconv.Itoa(o.Limit))
	}
	if o.Wait > 0 {
		q.Set("wait", formatSeconds(o.Wait))
	}
	if o.IncludeRedriven {
		q.Set("include_redriven", "true")
	}
	r := &request{
		op: "read records", method: http.MethodGet, path: topicPath(topic, "segments", string(o.Segment), "records"),
		query: q, wait: o.Wait, attempts: attempts,
	}
	if o.BodyBytes != nil {
		return c.recordsAsJSON(ctx, topic, r)
	}
	out := new(Records)
	r.accept, r.read = wire.MediaTypeBatch, func(resp *http.Response) error { return c.readRecords(ctx, topic, resp, out) }
	if err := c.onTopic(ctx, topic, r); err != nil {
		return nil, err
	}
	return out, nil
}

// recordsAsJSON reads records in the JSON format, because frames cannot carry truncated bodies.
func (c *Client) recordsAsJSON(ctx context.Context, topic string, r *request) (*Records, error) {
	var response wire.RecordList
	r.out = &response
	if err := c.onTopic(ctx, topic, r); err != nil {
		return nil, err
	}
	list, err := receivedList(c, topic, r.op, response.Records)
	if err != nil {
		return nil, err
	}
	return &Records{
		Messages: list, NextOffset: response.NextOffset, EndOfSegment: response.EndOfSegment, Successors: response.Successors,
		Dropped: response.Dropped, History: response.History, PrimaryChanged: response.PrimaryChanged,
	}, nil
}

func formatSeconds(d time.Duration) string {
	return strconv.FormatFloat(d.Seconds(), 'f', -1, 64)
}

// readRecords decodes the headers and the frames of a records response.
func (c *Client) readRecords(ctx context.Context, topic string, resp *http.Response, out *Records) error {
	*out = Records{}
	next, err := strconv.ParseUint(resp.Header.Get(wire.HeaderNextOffset), 10, 64)
	if err != nil || next > uint64(queue.MaxOffset)+1 {
		return malformed("read records", errors.New("no "+wire.HeaderNextOffset+" header"))
	}
	out.NextOffset, out.clockOffset = queue.Offset(next), clockOffset(resp)
	out.Dropped, _ = strconv.ParseUint(resp.Header.Get(wire.HeaderDropped), 10, 64) // absent if there are none
	out.EndOfSegment = resp.Header.Get(wire.HeaderEndOfSegment) == "true"
	out.History = resp.Header.Get(wire.HeaderHistory)
	out.PrimaryChanged = resp.Header.Get(wire.HeaderPrimaryChanged) == "true"
	for id := range strings.SplitSeq(resp.Header.Get(wire.HeaderSuccessors), ",") {
		id = strings.TrimSpace(id)
		if id != "" {
			out.Successors = append(out.Successors, queue.SegmentID(id))
		}
	}
	f := frameCollector{origin: &origin{client: c, topic: topic}, limit: queue.MaxBatchRecords, op: "read records"}
	err = f.readAll(ctx, resp.Body)
	out.Messages = f.messages
	return err
}

// ListDelayed iterates over a topic's delayed messages, by visible time.
func (c *Client) ListDelayed(ctx context.Context, topic string) iter.Seq2[*Received, error] {
	return c.listDelayed(ctx, topic, nil)
}

// ListDelayedPreviews is like ListDelayed, but returns each body truncated to bodyBytes, 0 to wire.MaxBodyBytes.
func (c *Client) ListDelayedPreviews(ctx context.Context, topic string, bodyBytes int) iter.Seq2[*Received, error] {
	return c.listDelayed(ctx, topic, &bodyBytes)
}

func (c *Client) listDelayed(ctx context.Context, topic string, bodyBytes *int) iter.Seq2[*Received, error] {
	return allMessages("", func(cursor string) (*Page, error) {
		r := &request{op: "list delayed", path: topicPath(topic, "delayed"), query: queryOf("body_bytes", formatOptional(bodyBytes))}
		return c.messagePage(ctx, topic, r, queue.DefaultPageSize, cursor)
	})
}

// DelayedEdit describes changes to a delayed message. Nil fields are left unchanged.
type DelayedEdit struct {
	// Body replaces the body if it is not nil. It may be empty.
	Body []byte
	// Headers replace all headers if they are not nil.
	Headers map[string]string
	// Delay counts from the message's creation, up to the topic's max_delay. 0 means now, and any other delay must not
	// have passed.
	Delay *time.Duration
	// DeliverAt, unless zero, is the new visible time instead, at most the topic's max_delay from now. A time in the past
	// means now. With either field, the edit is rejected if the message would expire first.
	DeliverAt time.Time
	// IfVersion, unless nil, is the Version of the message as it was read. If the message has changed since, the error is
	// ErrPreconditionFailed.
	IfVersion *string
}

// EditDelayed changes a message that is not visible yet, and returns it without its body. The error is
// ErrAlreadyPromoted if the message is already visible. The message keeps its place in its key's order, unless its time changes.
func (c *Client) EditDelayed(ctx context.Context, topic, id string, edit DelayedEdit) (*Received, error) {
	patch := wire.DelayedPatch{Headers: edit.Headers, DeliverAt: formatDeliverAt(edit.DeliverAt), IfVersion: edit.IfVersion}
	if edit.Body != nil {
		patch.BodyBase64 = wire.Text(base64.StdEncoding.EncodeToString(edit.Body))
	}
	if edit.Delay != nil {
		patch.Delay = Seconds(*edit.Delay)
	}
	var response wire.Message
	r := &request{op: "edit delayed", method: http.MethodPatch, path: topicPath(topic, "delayed", id), in: &patch, out: &response, idempotent: true}
	if err := c.change(ctx, topic, r); err != nil {
		return nil, err
	}
	return receivedOfJSON(c, topic, r.op, &response)
}

// CancelDelayed removes a message that is not visible yet. The error is ErrAlreadyPromoted if the message is already
// visible, and ErrDelayedNotFound if another call has removed it. The client's retries get the result of the attempt that took effect.
func (c *Client) CancelDelayed(ctx context.Context, topic, id string) error {
	return c.cancel(ctx, topic, &request{op: "cancel delayed", method: http.MethodDelete, path: topicPath(topic, "delayed", id)})
}

// GetDelayed returns one delayed message. The error is ErrAlreadyPromoted if the message is already visible.
func (c *Client) GetDelayed(ctx context.Context, topic, id string) (*Received, error) {
	return c.oneMessage(ctx, topic, &request{op: "get delayed", method: http.MethodGet, path: topicPath(topic, "delayed", id)})
}

// PreviewDelayed is like GetDelayed, but returns the body truncated to bodyBytes, 0 to wire.MaxBodyBytes.
func (c *Client) PreviewDelayed(ctx context.Context, topic, id string, bodyBytes int) (*Received, error) {
	return c.oneMessage(ctx, topic, &request{
		op: "get delayed", method: http.MethodGet, path: topicPath(topic, "delayed", id), query: queryOf("body_bytes", strconv.Itoa(bodyBytes)),
	})
}
