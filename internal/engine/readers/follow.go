package readers

import (
	"context"
	"encoding/base64"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// FollowRequest asks which segments a reader without a group may read. The first request sets Start. Later ones set
// Cursor from the previous result, and list the segments that the reader has finished since.
type FollowRequest struct {
	Topic    string
	Start    topics.Start
	Cursor   string
	Finished []queue.SegmentID
}

// FollowResult lists the segments that a reader without a group may read. It is empty once a sealed topic has been read
// to its end.
type FollowResult struct {
	Topic    queue.TopicID
	Segments []Grant
	Cursor   string
}

// Follow guides a reader through a topic's segments. It writes nothing: the cursor encodes the record that a group
// would store.
//
// Errors: NotFound with CodeTopicNotFound; CodeTopicReplaced; Invalid.
func (s *Service) Follow(ctx context.Context, req FollowRequest) (FollowResult, error) {
	p, err := s.resume(ctx, &req)
	if err != nil {
		return FollowResult{}, err
	}
	finished := make(map[queue.SegmentID]bool, len(req.Finished))
	for _, id := range req.Finished {
		finished[id] = true
	}
	if err := p.advance(ctx, finished); err != nil {
		return FollowResult{}, err
	}
	rec, err := record.Encode(nil, &meta.Item{Record: &p.ReaderGroup})
	out := FollowResult{Topic: p.Topic, Cursor: string(p.Topic) + "." + base64.RawURLEncoding.EncodeToString(rec)}
	for _, seg := range p.ready() {
		out.Segments = append(out.Segments, Grant{record.SegmentLease{Segment: seg.ID, Offset: seg.Offset}, closed(p.m, seg.ID)})
	}
	return out, err
}

func (s *Service) resume(ctx context.Context, req *FollowRequest) (*progress, error) {
	if req.Cursor == "" {
		m, err := s.Topics.Reload(ctx, req.Topic) // not cached, for the same reason as in Join
		if err != nil {
			return nil, err
		}
		p := s.newProgress(req.Topic, m, &record.ReaderGroup{Topic: m.ID()})
		err = p.begin(ctx, req.Start)
		return p, err
	}
	stored := parseCursor(req.Cursor)
	if stored == nil {
		return nil, queue.Invalid("cursor", nil, "is not a cursor that this request returned")
	}
	m, err := s.open(ctx, Topic{req.Topic, stored.Topic})
	if err != nil {
		return nil, err
	}
	p := s.newProgress(req.Topic, m, stored)
	err = p.catchUp(ctx)
	return p, err
}

// parseCursor decodes a cursor. It returns nil if the cursor is invalid.
func parseCursor(cursor string) *record.ReaderGroup {
	topic, text, _ := strings.Cut(cursor, ".")
	rec, err := base64.RawURLEncoding.DecodeString(text)
	if err != nil || len(rec) > meta.MaxRecordBytes {
		return nil
	}
	item, err := record.Decode(record.ReaderGroupKey(queue.TopicID(topic), ""), rec)
	g, ok := item.Record.(*record.ReaderGroup)
	if err != nil || !ok || queue.ValidateToken("cursor", g.After, queue.MaxNameBytes) != nil {
		return nil
	}
	return g
}

// SegmentUpdate reports that a segment has grown or has been closed.
type SegmentUpdate struct {
	Segment queue.SegmentID
	// End is the segment's next offset. It is 0 if the segment is Closed, which means that it gets no more messages.
	End    queue.Offset
	Closed bool
}

const (
	// Commits in other processes send no signal, so a poll rereads the heads periodically. The interval grows from
	// firstPollInterval to pollIntervalPerSegment times the number of segments, up to maxPollInterval.
	firstPollInterval      = 100 * time.Millisecond
	pollIntervalPerSegment = 500 * time.Millisecond
	maxPollInterval        = 5 * time.Second
	// minPollGapPerSegment, times the number of segments, is the minimum time between two reads even if signals arrive,
	// since they may all concern other readers.
	minPollGapPerSegment = 200 * time.Microsecond
	// responseMargin is the time before a request's deadline that is reserved for responding.
	responseMargin = 500 * time.Millisecond
)

// Poll waits until some of the segments have grown beyond the given offsets or are closed, and returns those. It
// replaces one long poll per segment. Each check costs one store call per hundred segments. A segment that the topic
// does not have counts as closed.
//
// Errors: NotFound with CodeTopicNotFound; CodeTopicReplaced; Invalid; Canceled.
func (s *Service) Poll(ctx context.Context, t Topic, offsets map[queue.SegmentID]queue.Offset, wait time.Duration) ([]SegmentUpdate, error) {
	if err := queue.Within("wait", wait, 0, queue.MaxWait); err != nil {
		return nil, err
	}
	if deadline, ok := ctx.Deadline(); ok {
		wait = min(wait, time.Until(deadline)-responseMargin)
	}
	end, n := s.Clock().Add(wait), time.Duration(max(1, len(offsets)))
	for interval := firstPollInterval; ; interval = min(2*interval, n*pollIntervalPerSegment, maxPollInterval) {
		signal, unsubscribe := s.Hub.Wait(t.ID)
		updates, err := s.checkSegments(ctx, t, offsets)
		left := end.Sub(s.Clock())
		minGap := min(n*minPollGapPerSegment, left)
		again := err == nil && len(updates) == 0 && left > 0 && s.sleep(ctx, nil, minGap) && s.sleep(ctx, signal, min(interval, left-minGap))
		unsubscribe()
		if ctx.Err() != nil && err == nil {
			return nil, canceled(ctx)
		}
		if !again {
			return updates, err
		}
	}
}

// sleep waits for d or a signal. It returns false if ctx ends or the server shuts down first.
func (s *Service) sleep(ctx context.Context, signal <-chan struct{}, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-signal:
	case <-timer.C:
	case <-s.Hub.Closed():
		return false
	case <-ctx.Done():
		return false
	}
	return true
}

func (s *Service) checkSegments(ctx context.Context, t Topic, offsets map[queue.SegmentID]queue.Offset) (updates []SegmentUpdate, _ error) {
	ids := slices.Sorted(maps.Keys(offsets))
	m, err := s.open(ctx, t)
	if err == nil && slices.ContainsFunc(ids, func(id queue.SegmentID) bool { return m.Segment(id) == nil }) {
		m, err = s.reload(ctx, t)
	}
	if err != nil {
		return nil, err
	}
	var open []*record.Segment
	for _, id := range ids {
		if closed(m, id) {
			updates = append(updates, SegmentUpdate{Segment: id, Closed: true})
		} else {
			open = append(open, m.Segment(id))
		}
	}
	heads, err := s.Topics.Heads(ctx, m, open)
	if err != nil {
		return nil, err
	}
	for i, h := range heads {
		if id := open[i].ID; h.Sealed {
			updates = append(updates, SegmentUpdate{Segment: id, Closed: true})
		} else if h.Next > offsets[id] {
			updates = append(updates, SegmentUpdate{Segment: id, End: h.Next})
		}
	}
	return updates, nil
}
