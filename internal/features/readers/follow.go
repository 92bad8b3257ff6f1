package readers

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/longpoll"
	"github.com/spillway-mq/spillway/internal/features/history"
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
	// Histories has the tokens of the finished segments. A segment whose end was read on another primary stays pending.
	Histories Histories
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
// A reader must also call Follow when a read reports a change of the primary. The result then lacks the segments that were
// lost, and has finished segments again if their ends have to be read anew.
//
// Errors: NotFound with CodeTopicNotFound; CodeTopicReplaced; Invalid; Unavailable.
func (s *Service) Follow(ctx context.Context, req FollowRequest) (FollowResult, error) {
	if err := req.Histories.validate(); err != nil {
		return FollowResult{}, err
	}
	barrier := s.History.Barrier() // the start and the segments may not be replicated yet
	p, seen, err := s.resume(ctx, &req)
	if err != nil {
		return FollowResult{}, err
	}
	finished := make(map[queue.SegmentID]bool, len(req.Finished))
	for _, id := range req.Finished {
		finished[id] = !s.History.Stale(req.Histories[id])
	}
	if err := p.advance(ctx, finished); err != nil {
		return FollowResult{}, err
	}
	if seen, err = p.takeSnapshot(ctx, seen); err != nil {
		return FollowResult{}, err
	}
	if err := barrier.Wait(ctx); err != nil {
		return FollowResult{}, err
	}
	out := FollowResult{Topic: p.Topic}
	for _, seg := range p.ready() {
		out.Segments = append(out.Segments, Grant{
			SegmentLease: record.SegmentLease{Segment: seg.ID, Offset: seg.Offset},
			Closed:       closed(p.m, seg.ID),
			History:      cmp.Or(seen.Segments[seg.ID].History, seen.Issuer),
		})
	}
	out.Cursor, err = formatCursor(&p.ReaderGroup, seen)
	return out, err
}

func (s *Service) resume(ctx context.Context, req *FollowRequest) (*progress, snapshot, error) {
	if req.Cursor == "" {
		m, err := s.Catalog.Reload(ctx, req.Topic) // not cached, for the same reason as in Join
		if err != nil {
			return nil, snapshot{}, err
		}
		p := s.newProgress(req.Topic, m, &record.ReaderGroup{Topic: m.ID()})
		if err = p.begin(ctx, req.Start); err == nil && req.Start.Kind == topics.StartMessage {
			err = requireExactStart(ctx, p.m, req.Start.Message)
		}
		return p, snapshot{}, err
	}
	stored, seen := parseCursor(req.Cursor)
	if stored == nil {
		return nil, snapshot{}, queue.Invalid("cursor", nil, "is not a cursor that this request returned")
	}
	m, err := s.open(ctx, Topic{req.Topic, stored.Topic})
	if err != nil {
		return nil, snapshot{}, err
	}
	p := s.newProgress(req.Topic, m, stored)
	if s.History.Stale(seen.Issuer) {
		err = p.rollBack(ctx, seen)
	} else {
		err = p.catchUp(ctx)
	}
	return p, seen, err
}

// requireExactStart fails unless a message's ID determines a position in all segments. That holds if its segment has all slots,
// because every other segment then precedes or succeeds it.
func requireExactStart(ctx context.Context, m *catalog.Map, id queue.MessageID) error {
	seg, err := m.Find(ctx, id.Segment)
	if err != nil || seg != nil && seg.Range == queue.Ring() {
		return err
	}
	return queue.Invalid("start", nil, "is a message ID, which does not say how far the topic's other segments were read, so the read "+
		"could skip messages; to resume, start at the position of the last message, or else at a time")
}

// formatCursor joins the topic's ID, the group's record and the snapshot, if there is one, with dots. Applications
// store cursors as part of their read positions, so later versions must keep accepting this format.
func formatCursor(g *record.ReaderGroup, seen snapshot) (string, error) {
	rec, err := record.Encode(nil, &meta.Item{Record: g})
	cursor := string(g.Topic) + "." + base64.RawURLEncoding.EncodeToString(rec)
	if err != nil || seen.Issuer == "" {
		return cursor, err
	}
	data, err := json.Marshal(seen)
	return cursor + "." + base64.RawURLEncoding.EncodeToString(data), err
}

// parseCursor decodes a cursor. It returns a nil group if the cursor is invalid.
func parseCursor(cursor string) (_ *record.ReaderGroup, seen snapshot) {
	topic, text, _ := strings.Cut(cursor, ".")
	text, snapshotText, hasSnapshot := strings.Cut(text, ".")
	rec, err := base64.RawURLEncoding.DecodeString(text)
	if err != nil || len(rec) > meta.MaxRecordBytes {
		return nil, seen
	}
	item, err := record.Decode(record.ReaderGroupKey(queue.TopicID(topic), ""), rec)
	g, ok := item.Record.(*record.ReaderGroup)
	if err != nil || !ok || queue.ValidateToken("cursor", g.After, queue.MaxNameBytes) != nil {
		return nil, seen
	}
	if !hasSnapshot {
		return g, seen
	}
	data, err := base64.RawURLEncoding.DecodeString(snapshotText)
	if err == nil {
		err = json.Unmarshal(data, &seen)
	}
	if err != nil || !seen.valid() {
		return nil, seen
	}
	return g, seen
}

// Position is an offset with the token that came with it, if any.
type Position struct {
	Offset  queue.Offset
	History history.Token
}

// SegmentUpdate reports that a segment has grown, has been closed, or has to be read for another reason.
type SegmentUpdate struct {
	Segment queue.SegmentID
	// End is the segment's next offset. It is 0 if the segment is Closed, which means that it gets no more messages.
	End    queue.Offset
	Closed bool
	// PrimaryChanged is set, instead of End and Closed, if the position is from another primary. A read translates it.
	PrimaryChanged bool
}

// minPollGapPerSegment, times the number of segments, is the minimum time between two reads even if signals arrive,
// since they may all concern other readers.
const minPollGapPerSegment = 200 * time.Microsecond

// Poll waits until some of the segments have grown beyond the given offsets or are closed, and returns those. It
// replaces one long poll per segment. Each check costs one store call per hundred segments. A segment that the topic
// does not have counts as closed. The result only prompts a read, so Poll does not wait for a standby.
//
// Errors: NotFound with CodeTopicNotFound; CodeTopicReplaced; Invalid, also for an offset past the end that has no token;
// Unavailable; Canceled.
func (s *Service) Poll(ctx context.Context, t Topic, positions map[queue.SegmentID]Position, wait time.Duration) ([]SegmentUpdate, error) {
	if err := queue.Within("wait", wait, 0, queue.MaxWait); err != nil {
		return nil, err
	}
	for _, at := range positions {
		if err := at.History.Validate(); err != nil {
			return nil, err
		}
	}
	timer := longpoll.NewTimer(ctx, s.Clock, s.Hub, wait)
	for {
		timer.Subscribe(anySegment(t.ID))
		updates, err := s.checkSegments(ctx, t, positions)
		again := err == nil && len(updates) == 0 && !timer.Expired()
		if again {
			timer.Pause(ctx, time.Duration(max(1, len(positions)))*minPollGapPerSegment)
			timer.Sleep(ctx, 0, len(positions))
		}
		timer.Unsubscribe()
		if ctx.Err() != nil && err == nil {
			return nil, meta.Canceled(ctx, "serve reader")
		}
		if !again {
			return updates, err
		}
	}
}

// anySegment is the notify.Topic of a poll that subscribes before it has the topic's map.
type anySegment queue.TopicID

func (t anySegment) ID() queue.TopicID { return queue.TopicID(t) }

func (anySegment) HasSegment(queue.SegmentID) bool { return true }

func (s *Service) checkSegments(ctx context.Context, t Topic, positions map[queue.SegmentID]Position) (updates []SegmentUpdate, _ error) {
	barrier := s.History.Barrier()
	ids := slices.Sorted(maps.Keys(positions))
	m, err := s.open(ctx, t)
	if err == nil && slices.ContainsFunc(ids, func(id queue.SegmentID) bool { return m.Segment(id) == nil }) {
		m, err = s.reload(ctx, t)
	}
	if err != nil {
		return nil, err
	}
	var open []*record.Segment
	for _, id := range ids {
		switch {
		case s.History.Stale(positions[id].History):
			updates = append(updates, SegmentUpdate{Segment: id, PrimaryChanged: true})
		case closed(m, id):
			updates = append(updates, SegmentUpdate{Segment: id, Closed: true})
		default:
			open = append(open, m.Segment(id))
		}
	}
	heads, err := s.Catalog.Heads(ctx, m, open)
	if err != nil {
		return nil, err
	}
	for i, h := range heads {
		id := open[i].ID
		switch at := positions[id]; {
		case h.Sealed:
			updates = append(updates, SegmentUpdate{Segment: id, Closed: true})
		case h.Next > at.Offset:
			updates = append(updates, SegmentUpdate{Segment: id, End: h.Next})
		case h.Next < at.Offset && at.History == "" && !s.History.MayHaveFailedOver():
			// After a restore, a reader that waited here would skip the messages up to its offset. After a failover, the offset
			// may be a harmless End from an earlier poll. The barrier rules out that this is a former primary.
			if err := barrier.Wait(ctx); err != nil {
				return nil, err
			}
			return nil, queue.Invalid("offset", uint64(h.Next), "%d is past the end of segment %s, %d, perhaps after a restore", at.Offset, id, h.Next)
		}
	}
	return updates, nil
}
