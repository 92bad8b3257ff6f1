package client

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// pollGap passes between the beginnings of two polls, and releaseGap between two releases while there is other work. Both
	// calls cost by the segment, so segmentGap is added for each.
	pollGap    = 10 * time.Millisecond
	releaseGap = 100 * time.Millisecond
	segmentGap = 200 * time.Microsecond
)

// errAtEnd ends a reading with StopAtEnd.
var errAtEnd = errors.New("all messages were read")

// track is a segment that a reader holds.
type track struct {
	id    queue.SegmentID
	epoch queue.Epoch
	// next is the first offset that was not handled. ending says that the segment is finished or handed over, which is final.
	// droppedBefore is as in wire.Checkpoint. Only these three are shared with a turn.
	next, droppedBefore atomic.Uint64
	ending              atomic.Bool
	// graceEnds is set until the first read of a reader that starts with the oldest messages; see startGrace.
	graceEnds time.Time
	// stored is the checkpoint; end and closed are what is known of the segment.
	stored, end queue.Offset
	closed      bool
	// queued: it waits for a turn; busy: it has one.
	queued, busy bool
}

func (t *track) offset() queue.Offset { return queue.Offset(t.next.Load()) }

// setback is how one kind of call has failed since it last succeeded.
type setback struct {
	failed       int
	since, retry time.Time
}

// reading is a Run for as long as topic and membership stay the same. One goroutine owns it, and talks to the group. Turns and the
// poll have goroutines of their own, each of which ends by sending it what to do.
type reading struct {
	*Reader
	from   Position
	handle func(context.Context, *Received) error

	topicID queue.TopicID // empty until the first answer
	cursor  string        // without a group
	member  *membership   // with one
	term    *term

	tracks map[queue.SegmentID]*track
	line   []*track // queued
	ended  []*track // ending, and not busy
	turns  int
	events chan func()
	// stopPoll is set while a poll is under way. quiet says, with StopAtEnd, that one has found nothing since the last sync.
	stopPoll context.CancelFunc
	quiet    bool

	synced, polled      time.Time
	syncs, polls, reads setback
	// wake is when the next thing is due; zero if nothing is.
	wake time.Time

	stop context.CancelCauseFunc
	// failure is the first error of the handler or Flush; err is the first other reason to stop.
	failure, err error
}

func newReading(r *Reader, from Position, handle func(context.Context, *Received) error) *reading {
	s := &reading{Reader: r, from: from, handle: handle, tracks: make(map[queue.SegmentID]*track), events: make(chan func())}
	if r.o.Group != "" {
		s.member = &membership{name: r.o.Member + "-" + r.c.ids.ID(), pulse: r.o.Lease / beatsPerLease}
	}
	return s
}

// run reads until something ends it; again says that a new reading has to follow.
func (s *reading) run(ctx context.Context) (again bool, _ error) {
	ctx, s.stop = context.WithCancelCause(ctx)
	defer s.stop(nil)
	for ctx.Err() == nil {
		s.wake = time.Time{}
		s.sync(ctx)
		s.startTurns()
		s.startPoll(ctx)
		s.await(ctx.Done())
	}
	for s.turns > 0 || s.stopPoll != nil {
		if s.wake = (time.Time{}); s.joined() {
			s.sync(ctx) // a slow handler keeps its lease
		}
		s.await(nil)
	}
	s.term.end()
	var left error
	if s.joined() {
		left = s.leave(ctx)
	}
	if s.failure != nil {
		return false, errors.Join(s.failure, left)
	}
	if s.err == nil || errors.Is(s.err, errAtEnd) {
		return false, left
	}
	return queue.Is(s.err, queue.KindFenced) || errors.Is(s.err, ErrTopicReplaced), s.err
}

func (s *reading) end(err error) {
	s.err = cmp.Or(s.err, err)
	if queue.Is(err, queue.KindFenced) {
		err = ErrLeaseLost
	}
	s.stop(err)
}

// due reports whether all of the times have come; if not, await returns when they have.
func (s *reading) due(times ...time.Time) bool {
	at := slices.MaxFunc(times, time.Time.Compare)
	if !time.Now().Before(at) {
		return true
	}
	if s.wake.IsZero() || at.Before(s.wake) {
		s.wake = at
	}
	return false
}

func (s *reading) await(done <-chan struct{}) {
	var alarm <-chan time.Time
	if !s.wake.IsZero() {
		alarm = time.After(time.Until(s.wake))
	}
	select {
	case event := <-s.events:
		event()
	case <-alarm:
	case <-done:
	}
}

// outcome takes that of a call under ctx, and reports whether it has succeeded.
func (s *reading) outcome(ctx context.Context, b *setback, err error) bool {
	if err == nil {
		*b = setback{}
		return true
	}
	if ctx.Err() != nil {
		return false
	}
	now := time.Now()
	if b.failed++; b.failed == 1 {
		b.since = now
	}
	b.retry = now.Add(s.c.pause(b.failed, err))
	if !retryable(err, true) || s.o.OutageTimeout > 0 && now.Sub(b.since) >= s.o.OutageTimeout {
		s.end(err)
	} else {
		s.o.OnError(err)
	}
	return false
}

func (s *reading) idle() bool { return s.turns+len(s.line) == 0 }

func (s *reading) gap(least time.Duration) time.Duration {
	return least + time.Duration(len(s.tracks))*segmentGap
}

// post makes one try of a call below the topic.
func (s *reading) post(ctx context.Context, c *call, path ...string) error {
	c.method, c.path, c.attempts = http.MethodPost, topicPath(s.topic, path...), orDefault(c.attempts, 1)
	return s.c.onTopic(ctx, s.topic, c)
}

// sync tells the server of ended segments and positions, and learns what to read, if it is time to.
func (s *reading) sync(ctx context.Context) {
	if !s.due(s.syncs.retry) {
		return
	}
	urgent := s.topicID == "" || s.syncs.failed > 0 || len(s.ended) > 0 && (s.idle() || s.due(s.synced.Add(s.gap(releaseGap))))
	switch m := s.member; {
	case m == nil && urgent:
		s.follow(ctx)
	case m == nil:
		return
	case urgent || s.due(s.synced.Add(m.pulse)):
		s.heartbeat(ctx)
	case s.due(m.checkpointed.Add(s.o.CheckpointInterval)):
		s.checkpoint(ctx)
	default:
		return
	}
	s.wake = time.Now() // to see what is due next
}

func (s *reading) follow(ctx context.Context) {
	in, out := &wire.FollowRequest{Cursor: s.cursor}, new(wire.FollowAnswer)
	if s.cursor == "" {
		in.Start = &s.from
	}
	for _, t := range s.ended {
		in.Finished = append(in.Finished, t.id)
	}
	if s.outcome(ctx, &s.syncs, s.post(ctx, &call{op: "follow topic", in: in, out: out}, "follow")) {
		s.topicID, s.cursor, s.term = out.TopicID, out.Cursor, &term{ctx: ctx}
		s.hold(out.Segments, out.Sealed)
	}
}

// hold takes in all segments that the reader has by now. None goes away unless the reader has asked for it.
func (s *reading) hold(grants []wire.SegmentGrant, sealed bool) {
	tracks := make(map[queue.SegmentID]*track, len(grants))
	for _, g := range grants {
		t := s.tracks[g.Segment]
		if t == nil || t.epoch != g.Epoch {
			t = &track{id: g.Segment, epoch: g.Epoch, end: g.Offset, closed: g.Closed, graceEnds: s.graceEnds()}
			t.next.Store(uint64(g.Offset))
			if s.enqueue(t); !t.closed && s.stopPoll != nil {
				s.stopPoll() // which lacks it
			}
		}
		t.stored, tracks[t.id] = g.Offset, t
	}
	s.ended = slices.DeleteFunc(s.ended, func(t *track) bool { return tracks[t.id] != t })
	s.tracks, s.synced, s.quiet = tracks, time.Now(), false
	if sealed {
		s.end(ErrEndOfTopic)
	}
}

// enqueue has a segment wait for a turn if there is something to read.
func (s *reading) enqueue(t *track) {
	if !t.queued && !t.busy && !t.ending.Load() && (t.closed || t.offset() < t.end) {
		t.queued, s.line = true, append(s.line, t)
	}
}

func (s *reading) startTurns() {
	for len(s.line) > 0 && s.turns < s.o.Parallelism && s.term.valid() && s.due(s.reads.retry) {
		t := s.line[0]
		s.line, s.turns, t.queued, t.busy = s.line[1:], s.turns+1, false, true
		u := &turn{track: t, term: s.term, topicID: s.topicID, inGrace: time.Now().Before(t.graceEnds)}
		go func() {
			s.take(u)
			s.events <- func() { s.taken(u) }
		}()
	}
}

// turn is one read of a segment, with the handling of its messages.
type turn struct {
	*track
	term    *term
	topicID queue.TopicID
	// err is the read's, failure the handler's. empty says that there was nothing to read, damaged that err is that of
	// the next message.
	err, failure   error
	empty, damaged bool
	// dropped tells of messages that the read found dropped. It is not reported if the read began inGrace.
	dropped *DroppedError
	inGrace bool
}

func (s *reading) take(u *turn) {
	ctx, next := u.term.ctx, u.offset()
	page, err := s.c.records(ctx, s.topic, RecordsOptions{Segment: u.id, Offset: next, Limit: s.o.MaxMessages, TopicID: u.topicID}, 1)
	if u.err = err; err != nil {
		u.damaged = s.o.SkipDamaged && s.ofMessage(u)
		return
	}
	u.empty = page.NextOffset <= next && !page.EndOfSegment
	next = u.passDropped(page)
	handled := 0
	for _, m := range page.Messages {
		// After a message has expired in the page, the next turn reads from there, and the server decides.
		if u.ending.Load() || !u.term.valid() || handled > 0 && page.hasExpired(m) {
			break
		}
		if u.err = m.Err; u.err != nil {
			next = m.ID.Offset
			break
		}
		if err := s.handle(ctx, m); err != nil {
			if ctx.Err() == nil {
				u.failure = err
			}
			break
		}
		if handled, next = handled+1, m.ID.Offset+1; s.o.Flush == nil {
			u.next.Store(uint64(next))
		}
	}
	if s.o.Flush != nil && handled > 0 {
		if err := s.o.Flush(); err != nil {
			u.err, u.failure = nil, cmp.Or(u.failure, err)
			return
		}
	}
	if handled == len(page.Messages) {
		next = max(next, page.NextOffset) // past what has expired or was truncated
		u.ending.CompareAndSwap(false, page.EndOfSegment)
	}
	u.next.Store(uint64(next))
	u.damaged = u.err != nil
}

// ofMessage reports whether the read has failed at a damaged message, and not because the whole segment is damaged: then the server
// can still tell that an offset is past its end.
func (s *reading) ofMessage(u *turn) bool {
	if answer, ok := errors.AsType[*APIError](u.err); !ok || answer.Code != queue.CodeCorrupt {
		return false
	}
	_, err := s.c.ReadRecords(u.term.ctx, s.topic, RecordsOptions{Segment: u.id, Offset: queue.MaxOffset, TopicID: u.topicID})
	return errors.Is(err, ErrInvalidArgument)
}

func (s *reading) taken(u *turn) {
	s.turns, u.busy = s.turns-1, false
	if errors.Is(u.err, ErrSegmentNotFound) {
		u.dropped = &DroppedError{Segment: u.id, Offset: u.offset()}
	}
	if u.dropped != nil && !u.inGrace {
		s.o.OnError(u.dropped)
	}
	if u.err == nil {
		u.graceEnds = time.Time{}
	}
	switch {
	case u.failure != nil:
		s.failure = cmp.Or(s.failure, u.failure)
		s.stop(u.failure)
	case errors.Is(u.err, ErrSegmentNotFound): // retention has removed it
		u.ending.Store(true)
	case s.o.SkipDamaged && u.damaged:
		s.o.OnError(u.err)
		u.next.Add(1)
	case s.outcome(u.term.ctx, &s.reads, u.err) && u.empty:
		u.closed, u.end = false, u.offset() // until a poll says otherwise
	}
	if s.enqueue(u.track); u.ending.Load() {
		s.ended = append(s.ended, u.track)
	}
}

// startPoll asks for news of all segments if one of them has nothing to read.
func (s *reading) startPoll(ctx context.Context) {
	wait, wanted := queue.MaxWait, len(s.tracks) > s.turns+len(s.line)+len(s.ended)
	if s.o.StopAtEnd {
		wait, wanted = 0, s.topicID != "" && s.idle() && len(s.ended) == 0 && !s.quiet
	}
	if !wanted || s.stopPoll != nil || ctx.Err() != nil || !s.due(s.polls.retry, s.polled.Add(s.gap(pollGap))) {
		return
	}
	in, out := &wire.PollRequest{TopicID: s.topicID, Wait: wait.Seconds()}, new(wire.PollAnswer)
	for _, t := range s.tracks {
		if !t.closed && !t.ending.Load() {
			in.Segments = append(in.Segments, wire.SegmentOffset{Segment: t.id, Offset: max(t.end, t.offset())})
		}
	}
	polling, stop := context.WithCancel(ctx)
	s.stopPoll, s.polled = stop, time.Now()
	go func() {
		var err error
		if len(in.Segments) > 0 {
			err = s.post(polling, &call{op: "poll segments", in: in, out: out, wait: wait}, "poll")
		}
		s.events <- func() {
			defer stop()
			if s.stopPoll = nil; polling.Err() == nil && s.outcome(polling, &s.polls, err) {
				s.hear(ctx, out.Segments)
			}
		}
	}()
}

func (s *reading) hear(ctx context.Context, news []wire.SegmentNews) {
	for _, n := range news {
		if t := s.tracks[n.Segment]; t != nil {
			t.end, t.closed = max(t.end, n.End), t.closed || n.Closed
			s.enqueue(t)
		}
	}
	if s.quiet = s.o.StopAtEnd && s.idle() && len(s.ended) == 0; s.quiet && (s.member == nil || s.groupAtEnd(ctx)) {
		s.end(errAtEnd)
	}
}
