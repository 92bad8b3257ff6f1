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

// FollowRequest asks what a reader without a group may read: first with Start, then with the last Cursor and the segments that it
// has read to their ends since.
type FollowRequest struct {
	Topic    string
	Start    topics.Start
	Cursor   string
	Finished []queue.SegmentID
}

// FollowResult is what a reader without a group may read. If that is nothing, the topic is sealed.
type FollowResult struct {
	Topic    queue.TopicID
	Segments []Grant
	Cursor   string
}

// Follow leads a reader through a topic's segments, and writes nothing: the cursor is the record that a group would have.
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
		m, err := s.Topics.Reload(ctx, req.Topic) // as in Join
		if err != nil {
			return nil, err
		}
		p := s.progress(req.Topic, m, &record.ReaderGroup{Topic: m.ID()})
		err = p.begin(ctx, req.Start)
		return p, err
	}
	stored := parseCursor(req.Cursor)
	if stored == nil {
		return nil, queue.Invalid("cursor", nil, "is not one that this call has given")
	}
	m, err := s.open(ctx, Topic{req.Topic, stored.Topic})
	if err != nil {
		return nil, err
	}
	p := s.progress(req.Topic, m, stored)
	err = p.catchUp(ctx)
	return p, err
}

// parseCursor gives nil for what is none.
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

// SegmentUpdate is a segment that has grown or ended.
type SegmentUpdate struct {
	Segment queue.SegmentID
	// End is its next offset; 0 if it is Closed, and gets no more messages.
	End    queue.Offset
	Closed bool
}

const (
	// Other processes signal nothing, so a poll looks again after a rest that grows from restFirst to restShare for each
	// segment, or restMax.
	restFirst = 100 * time.Millisecond
	restShare = 500 * time.Millisecond
	restMax   = 5 * time.Second
	// restLeast for each segment passes between two looks even if there are signals: they may all be for other readers.
	restLeast = 200 * time.Microsecond
	// answerTime is left to a call with a deadline.
	answerTime = 500 * time.Millisecond
)

// Poll waits until some segments reach beyond their offsets or are closed, and tells of those. One call stands for a long poll
// of each. A look costs a store call for each hundred. A segment that the topic does not have counts as closed.
//
// Errors: NotFound with CodeTopicNotFound; CodeTopicReplaced; Invalid; Canceled.
func (s *Service) Poll(ctx context.Context, t Topic, offsets map[queue.SegmentID]queue.Offset, wait time.Duration) ([]SegmentUpdate, error) {
	if err := queue.Within("wait", wait, 0, queue.MaxWait); err != nil {
		return nil, err
	}
	if deadline, ok := ctx.Deadline(); ok {
		wait = min(wait, time.Until(deadline)-answerTime)
	}
	end, n := s.Clock().Add(wait), time.Duration(max(1, len(offsets)))
	for rest := restFirst; ; rest = min(2*rest, n*restShare, restMax) {
		signal, leave := s.Hub.Wait(t.ID)
		news, err := s.look(ctx, t, offsets)
		left := end.Sub(s.Clock())
		least := min(n*restLeast, left)
		again := err == nil && len(news) == 0 && left > 0 && s.rest(ctx, nil, least) && s.rest(ctx, signal, min(rest, left-least))
		leave()
		if ctx.Err() != nil && err == nil {
			return nil, canceled(ctx)
		}
		if !again {
			return news, err
		}
	}
}

// rest waits for d or a signal; false if the call or the server ends first.
func (s *Service) rest(ctx context.Context, signal <-chan struct{}, d time.Duration) bool {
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

func (s *Service) look(ctx context.Context, t Topic, offsets map[queue.SegmentID]queue.Offset) (news []SegmentUpdate, _ error) {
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
			news = append(news, SegmentUpdate{Segment: id, Closed: true})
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
			news = append(news, SegmentUpdate{Segment: id, Closed: true})
		} else if h.Next > offsets[id] {
			news = append(news, SegmentUpdate{Segment: id, End: h.Next})
		}
	}
	return news, nil
}
