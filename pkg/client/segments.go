package client

import (
	"context"
	"iter"
	"net/http"
	"strconv"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The API types of segments.
type (
	// Segment is the status of a segment.
	Segment = wire.Segment
	// SegmentChange describes a split or merge that was performed, or planned by a dry run.
	SegmentChange = wire.SegmentChange
	// Event records a split, a merge or a hot segment.
	Event = wire.Event
)

// Segments iterates over a topic's segments, including sealed ones, in the order of their creation.
func (c *Client) Segments(ctx context.Context, topic string) iter.Seq2[*Segment, error] {
	return c.segments(ctx, topic)
}

// OpenSegments iterates over the segments of a topic that accept messages.
func (c *Client) OpenSegments(ctx context.Context, topic string) iter.Seq2[*Segment, error] {
	return c.segments(ctx, topic, "state", "open")
}

// BusiestSegments iterates over the open segments of a topic in the order of their current load, the highest first. It yields at most
// queue.MaxPageSize.
func (c *Client) BusiestSegments(ctx context.Context, topic string) iter.Seq2[*Segment, error] {
	return c.segments(ctx, topic, "sort", "load", "limit", strconv.Itoa(queue.MaxPageSize))
}

func (c *Client) segments(ctx context.Context, topic string, query ...string) iter.Seq2[*Segment, error] {
	return topicPages(ctx, c, topic, &request{op: "list segments", path: topicPath(topic, "segments"), query: queryOf(query...)},
		func(page *wire.SegmentList) ([]Segment, string) { return page.Segments, page.NextCursor })
}

// SplitOptions are the optional arguments of Split. The zero value makes two parts of equal load.
type SplitOptions struct {
	// Into is the number of parts, 2 to queue.MaxSplit. Alternatively, At lists the slots to split at, in ascending
	// order; each becomes the first slot of a part.
	Into int
	At   []queue.Slot
	// DryRun returns the planned change without making it.
	DryRun bool
}

// Split divides an open segment. The error is ErrSegmentSealed if it has already been split or merged, and
// ErrSegmentBounds if the topic would exceed its maximum number of segments. Split does not retry after
// ErrOutcomeUnknown. List the topic's segments to see whether it took effect; calling it again is safe.
func (c *Client) Split(ctx context.Context, topic string, segment queue.SegmentID, o SplitOptions) (*SegmentChange, error) {
	if !queue.ValidID(string(segment)) {
		return nil, queue.Invalid("segment", nil, "is not a segment id")
	}
	in := &wire.SplitRequest{DryRun: o.DryRun}
	if o.Into != 0 {
		in.Into = &o.Into
	}
	for _, slot := range o.At {
		in.At = append(in.At, int64(slot))
	}
	return c.changeSegments(ctx, topic, &request{op: "split segment", path: topicPath(topic, "segments", string(segment), "split"), in: in})
}

// MergeOptions are the optional arguments of Merge.
type MergeOptions struct {
	// DryRun returns the planned change without making it.
	DryRun bool
}

// Merge joins 2 to queue.MaxSplit adjacent open segments, given in any order. Errors are as for Split;
// ErrSegmentBounds if the topic would have fewer segments than its minimum.
func (c *Client) Merge(ctx context.Context, topic string, segments []queue.SegmentID, o MergeOptions) (*SegmentChange, error) {
	return c.changeSegments(ctx, topic, &request{
		op: "merge segments", path: topicPath(topic, "segments", "merge"),
		in: &wire.MergeRequest{Segments: segments, DryRun: o.DryRun},
	})
}

func (c *Client) changeSegments(ctx context.Context, topic string, r *request) (*SegmentChange, error) {
	out := new(SegmentChange)
	r.method, r.out = http.MethodPost, out
	if _, err := c.doOnTopic(ctx, topic, r); err != nil {
		return nil, err
	}
	return out, nil
}

// Events iterates over splits, merges and hot segments, newest first. An empty topic selects all topics. The server
// keeps at least the last 1,000 events.
func (c *Client) Events(ctx context.Context, topic string) iter.Seq2[*Event, error] {
	first, err := listEvents(topic)
	if err != nil {
		return errorSeq[*Event](err)
	}
	return pages(ctx, c, first, func(page *wire.EventList) ([]Event, string) { return page.Events, page.NextCursor })
}

// LatestEvents returns up to limit events in one request, newest first. limit is 1 to queue.MaxPageSize.
func (c *Client) LatestEvents(ctx context.Context, topic string, limit int) ([]Event, error) {
	r, err := listEvents(topic)
	if err != nil {
		return nil, err
	}
	var page wire.EventList
	r.query.Set("limit", strconv.Itoa(limit))
	r.method, r.out, r.idempotent = http.MethodGet, &page, true
	_, err = c.do(ctx, r)
	return page.Events, err
}

func listEvents(topic string) (*request, error) {
	r := &request{op: "list events", path: "/v1/events", query: queryOf("topic", topic)}
	if topic == "" {
		return r, nil
	}
	return r, queue.ValidateTopicName("topic", topic)
}
