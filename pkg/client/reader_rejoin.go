package client

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// GroupRecreatedError is passed to ReaderOptions.OnError when a restore, or a failover to an asynchronous PostgreSQL standby,
// has lost the reader's group, and another member has created it again. The group then begins at that member's Start, so with
// Latest it skips the messages that were sent in between. The reader continues in the new group.
type GroupRecreatedError struct {
	Group string
	// Unread has the first offset that this member has not read, in each segment that it held.
	Unread map[queue.SegmentID]queue.Offset
}

// Error implements error.
func (e *GroupRecreatedError) Error() string {
	text := fmt.Sprintf("a restore or a failover lost reader group %s, and another member created it again at its own start position, "+
		"so the group may have skipped messages", e.Group)
	var ids []string
	for _, id := range slices.Sorted(maps.Keys(e.Unread)) {
		ids = append(ids, queue.MessageID{Segment: id, Offset: e.Unread[id]}.String())
	}
	if len(ids) == 0 {
		return text
	}
	return text + "; this member would have continued at " + strings.Join(ids, ", ")
}

// creatorEpoch is the epoch of the member whose join has created the group.
const creatorEpoch = 1

// rejoinState is what a fenced member passes on to its next session, in order to report what a failover has done meanwhile.
// It stays empty if the server issues no histories.
type rejoinState struct {
	// unverified are the positions of earlier sessions. reportRewinds moves them to unread.
	unverified []RecordsOptions
	unread     map[queue.SegmentID]queue.Offset
	// created identifies the group, and is 0 if unknown. history identifies the last primary that is known to have had it.
	created wire.Time
	history string
}

// stateForRejoin must be called after the session has ended.
func (s *readSession) stateForRejoin() rejoinState {
	if !queue.Is(s.err, queue.KindFenced) {
		return rejoinState{}
	}
	state := s.rejoin
	state.unread = make(map[queue.SegmentID]queue.Offset)
	for _, id := range slices.Sorted(maps.Keys(s.segments)) {
		if seg := s.segments[id]; seg.history != "" {
			state.unverified = append(state.unverified, RecordsOptions{
				TopicID: s.topicID, Segment: id, Offset: seg.offset(), History: seg.history, Limit: 1,
			})
		}
	}
	return state
}

// reportRewinds reports the positions of earlier sessions that a failover has taken back. No ordinary read would, because
// the member continues from the group's checkpoints. It runs before the join, so that it delays no heartbeat.
func (s *readSession) reportRewinds(ctx context.Context) error {
	for len(s.rejoin.unverified) > 0 {
		at := s.rejoin.unverified[0]
		page, err := s.c.records(ctx, s.topic, at, 1)
		// A permanent error, such as for a removed segment, must not keep the member out of its group.
		if err != nil && (ctx.Err() != nil || retryable(err, true) || isExternal(err)) {
			return err
		}
		if err == nil && page.PrimaryChanged && page.NextOffset < at.Offset {
			s.o.OnError(&RewoundError{Segment: at.Segment, From: at.Offset, To: page.NextOffset})
			at.Offset = page.NextOffset
		}
		s.rejoin.unread[at.Segment] = at.Offset
		s.rejoin.unverified = s.rejoin.unverified[1:]
	}
	return nil
}

// identifyGroup notes which group the member has joined, and reports if that replaces one that a failover has lost. It
// makes one request per membership. If that fails, it is repeated after the next heartbeat.
func (s *readSession) identifyGroup(ctx context.Context) {
	m, known := s.member, &s.rejoin
	if known.history == "" || m.identified {
		known.history = m.history
	}
	if m.history == "" || m.identified {
		return
	}
	g, err := s.groupStatus(ctx)
	if err != nil {
		return
	}
	if m.history != known.history && g.CreatedAt != known.created && m.epoch != creatorEpoch {
		s.o.OnError(&GroupRecreatedError{Group: s.o.Group, Unread: known.unread})
	}
	s.rejoin = rejoinState{created: g.CreatedAt, history: m.history}
	m.identified = true
}
