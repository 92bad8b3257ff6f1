package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// pollGap is the minimum time between the starts of two polls. releaseGap is the minimum time between two releases
	// of segments while there is other work. The cost of both requests grows with the number of segments, so segmentGap
	// is added per segment.
	pollGap    = 10 * time.Millisecond
	releaseGap = 100 * time.Millisecond
	segmentGap = 200 * time.Microsecond
)

// errAtEnd ends a session because of StopAtEnd.
var errAtEnd = errors.New("all messages were read")

// heldSegment is the state of a segment that is assigned to the reader.
type heldSegment struct {
	id    queue.SegmentID
	epoch queue.Epoch
	// next is the first unhandled offset. droppedBefore is as in wire.Checkpoint. ending is set when the
	// segment is finished or is being handed over. Only these three fields are shared with a readTask's goroutine.
	next, droppedBefore atomic.Uint64
	ending              atomic.Bool
	// graceEnds is set until the first successful read, if the reader starts at the oldest messages. See startGrace.
	graceEnds time.Time
	// stored is the last checkpoint. end and closed are the last known state of the segment.
	stored, end queue.Offset
	closed      bool
	// queued is set while the segment waits for a readTask, and busy while it has one.
	queued, busy bool
	// history belongs to next. A readTask does not update it while it advances next, because both are from the same primary.
	history string
	// stale is set if history is from another primary, so that a read has to validate the position.
	stale bool
}

func (seg *heldSegment) offset() queue.Offset { return queue.Offset(seg.next.Load()) }

// retryState tracks the consecutive failures of one kind of request.
type retryState struct {
	outage
	retry time.Time
}

// readSession is the part of Reader.Run during which the topic and the group membership stay the same. One goroutine
// owns its state and sends the group requests. Read tasks and the poll run on their own goroutines, and finish by
// sending a callback to events.
type readSession struct {
	*Reader
	from   Position
	handle func(context.Context, *Received) error

	topicID queue.TopicID // empty until the first response
	cursor  string        // used without a group
	member  *membership   // nil without a group
	term    *term
	rejoin  rejoinState

	segments map[queue.SegmentID]*heldSegment
	ready    []*heldSegment // segments that wait for a readTask
	ended    []*heldSegment // segments that are ending and not busy
	running  int
	events   chan func()
	// stopPoll is set while a poll is in flight. With StopAtEnd, caughtUp says that a poll has found nothing since the
	// last sync.
	stopPoll context.CancelFunc
	caughtUp bool
	// resync is set from a change of the primary until the next grants, because the held segments may have been lost.
	resync bool

	synced, polled      time.Time
	syncs, polls, reads retryState
	// wake is when the next timed action is due, or zero if there is none.
	wake time.Time

	stop context.CancelCauseFunc
	// failure is the first error of the handler or of Flush. err is the first other reason to stop.
	failure, err error
	// connected is set once a request has succeeded. A proxy's error page then no longer suggests a wrong address.
	connected bool
}

func newReadSession(r *Reader, from Position, handle func(context.Context, *Received) error) *readSession {
	s := &readSession{Reader: r, from: from, handle: handle, segments: make(map[queue.SegmentID]*heldSegment), events: make(chan func())}
	if r.o.Group != "" {
		s.member = &membership{name: r.o.Member + "-" + r.c.ids.ID(), interval: r.o.Lease / heartbeatsPerLease}
	}
	return s
}

// run reads until the session ends. restart reports whether a new session must follow.
func (s *readSession) run(ctx context.Context) (restart bool, _ error) {
	ctx, s.stop = context.WithCancelCause(ctx)
	defer s.stop(nil)
	for ctx.Err() == nil {
		s.wake = time.Time{}
		s.sync(ctx)
		s.startTasks()
		s.startPoll(ctx)
		s.await(ctx.Done())
	}
	for s.running > 0 || s.stopPoll != nil {
		s.wake = (time.Time{})
		if s.joined() {
			s.sync(ctx) // keep the lease while a slow handler finishes
		}
		s.await(nil)
	}
	s.term.end()
	var leaveErr error
	if s.joined() {
		leaveErr = s.leave(ctx)
	}
	if s.failure != nil {
		return false, errors.Join(s.failure, leaveErr)
	}
	if s.err == nil || errors.Is(s.err, errAtEnd) {
		return false, leaveErr
	}
	return queue.Is(s.err, queue.KindFenced) || errors.Is(s.err, ErrTopicReplaced), s.err
}

func (s *readSession) end(err error) {
	s.err = cmp.Or(s.err, err)
	if queue.Is(err, queue.KindFenced) {
		err = ErrLeaseLost
	}
	s.stop(err)
}

// due reports whether all the given times have passed. If not, it schedules await to return at the latest of them.
func (s *readSession) due(times ...time.Time) bool {
	at := slices.MaxFunc(times, time.Time.Compare)
	if !time.Now().Before(at) {
		return true
	}
	if s.wake.IsZero() || at.Before(s.wake) {
		s.wake = at
	}
	return false
}

func (s *readSession) await(done <-chan struct{}) {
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

// recordResult updates state with the result of a request made under ctx, and reports whether the request succeeded. It
// ends the session on a permanent error or after OutageTimeout.
func (s *readSession) recordResult(ctx context.Context, state *retryState, err error) bool {
	if err == nil {
		*state = retryState{}
		s.connected = true
		return true
	}
	if ctx.Err() != nil {
		return false
	}
	now := time.Now()
	if isWaitRefused(err) {
		*state = retryState{retry: now.Add(s.c.retryDelay(1, err))}
		return false
	}
	state.record()
	state.retry = now.Add(s.c.retryDelay(state.failures, err))
	transient := retryable(err, true) || s.connected && isExternal(err)
	if !transient || s.o.OutageTimeout > 0 && now.Sub(state.since) >= s.o.OutageTimeout {
		s.end(err)
	} else {
		s.o.OnError(err)
	}
	return false
}

func (s *readSession) idle() bool { return s.running+len(s.ready) == 0 }

func (s *readSession) gap(minimum time.Duration) time.Duration {
	return minimum + time.Duration(len(s.segments))*segmentGap
}

// post sends a request to a path below the topic. It makes one attempt unless the request asks for more.
func (s *readSession) post(ctx context.Context, r *request, path ...string) error {
	r.method, r.path, r.attempts = http.MethodPost, topicPath(s.topic, path...), cmp.Or(r.attempts, 1)
	return s.c.onTopic(ctx, s.topic, r)
}

// sync reports finished segments and positions to the server and fetches the assigned segments, if that is due.
func (s *readSession) sync(ctx context.Context) {
	if !s.due(s.syncs.retry) {
		return
	}
	urgent := s.topicID == "" || s.resync || s.syncs.failures > 0 || len(s.ended) > 0 && (s.idle() || s.due(s.synced.Add(s.gap(releaseGap))))
	switch m := s.member; {
	case m == nil && urgent:
		s.follow(ctx)
	case m == nil:
		return
	case urgent || s.due(s.synced.Add(m.interval)):
		s.heartbeat(ctx)
	case s.due(m.checkpointed.Add(s.o.CheckpointInterval)):
		s.checkpoint(ctx)
	default:
		return
	}
	s.wake = time.Now() // loop again to find the next due action
}

func (s *readSession) follow(ctx context.Context) {
	in, out := &wire.FollowRequest{Cursor: s.cursor, Histories: make(map[queue.SegmentID]string)}, new(wire.FollowAnswer)
	first := s.cursor == ""
	var saved readPosition
	if first && s.from.Saved != "" {
		saved, _ = parseReadPosition(s.from.Saved) // NewReader has validated it
		in.Cursor = saved.cursor
	} else if first {
		in.Start = &s.from
	}
	for _, seg := range s.ended {
		in.Finished = append(in.Finished, seg.id)
		if seg.history != "" {
			in.Histories[seg.id] = seg.history
		}
	}
	err := s.post(ctx, &request{op: "follow topic", in: in, out: out}, "follow")
	if saved.cursor != "" {
		err = explainForeignPosition(err)
	}
	if s.recordResult(ctx, &s.syncs, err) {
		s.resume(saved, out.Segments)
		s.progress.replan(out, first)
		s.topicID, s.cursor, s.term = out.TopicID, out.Cursor, &term{ctx: ctx}
		s.applyGrants(out.Segments, out.Sealed)
		s.reopenEnded()
	}
}

// applyGrants replaces the held segments with the server's complete list. Only a failover removes a segment that the
// reader has not released.
func (s *readSession) applyGrants(grants []wire.SegmentGrant, sealed bool) {
	segments := make(map[queue.SegmentID]*heldSegment, len(grants))
	for _, g := range grants {
		seg := s.segments[g.Segment]
		if seg == nil || seg.epoch != g.Epoch {
			seg = &heldSegment{id: g.Segment, epoch: g.Epoch, end: g.Offset, closed: g.Closed, history: g.History, graceEnds: s.graceEnds()}
			seg.next.Store(uint64(g.Offset))
			s.enqueue(seg)
			if !seg.closed && s.stopPoll != nil {
				s.stopPoll() // the running poll does not include this segment
			}
		}
		seg.stored, segments[seg.id] = g.Offset, seg
	}
	s.revokeOthers(segments)
	s.resync = false
	s.ended = slices.DeleteFunc(s.ended, func(seg *heldSegment) bool { return segments[seg.id] != seg })
	s.segments, s.synced, s.caughtUp = segments, time.Now(), false
	if sealed {
		s.end(ErrEndOfTopic)
	}
}

// enqueue queues a segment for a readTask if it has something to read.
func (s *readSession) enqueue(seg *heldSegment) {
	if !seg.queued && !seg.busy && !seg.ending.Load() && (seg.closed || seg.stale || seg.offset() < seg.end) {
		seg.queued, s.ready = true, append(s.ready, seg)
	}
}

func (s *readSession) startTasks() {
	for len(s.ready) > 0 && !s.resync && s.running < s.o.Parallelism && s.term.valid() && s.due(s.reads.retry) {
		seg := s.ready[0]
		s.ready, s.running, seg.queued, seg.busy = s.ready[1:], s.running+1, false, true
		task := &readTask{heldSegment: seg, term: s.term, topicID: s.topicID, inGrace: time.Now().Before(seg.graceEnds)}
		go func() {
			s.runTask(task)
			s.events <- func() { s.finishTask(task) }
		}()
	}
}

// readTask reads one page of a segment and passes its messages to the handler.
type readTask struct {
	*heldSegment
	term    *term
	topicID queue.TopicID
	// page is nil if the read failed.
	page *Records
	// err is the error of the read, and failure that of the handler or of Flush. empty says that there was nothing to
	// read. damaged says that err concerns the next message only.
	err, failure   error
	empty, damaged bool
	// dropped describes messages that the read found dropped. It is not reported if inGrace is set.
	dropped *DroppedError
	inGrace bool
}

func (s *readSession) runTask(task *readTask) {
	ctx, next := task.term.ctx, task.offset()
	page, err := s.c.records(ctx, s.topic, RecordsOptions{
		Segment: task.id, Offset: next, History: task.history, Limit: s.o.MaxMessages, TopicID: task.topicID,
	}, 1)
	task.err = err
	if err != nil {
		task.damaged = s.o.SkipDamaged && s.failedOnMessage(task)
		return
	}
	task.page = page
	task.empty = page.NextOffset <= next && !page.EndOfSegment
	next = task.skipDropped(page)
	handled := 0
	for _, m := range page.Messages {
		// If a message expired while it waited in the page, stop here. The next task reads from this offset, and the
		// server decides whether to skip the message.
		if task.ending.Load() || !task.term.valid() || handled > 0 && page.hasExpired(m) {
			break
		}
		task.err = m.Err
		if task.err != nil {
			next = m.ID.Offset
			break
		}
		after := wire.SegmentOffset{Segment: task.id, Offset: m.ID.Offset + 1, History: page.History}
		m.position = s.progress.current().with(after)
		if err := s.callHandler(ctx, m); err != nil {
			if ctx.Err() == nil {
				task.failure = err
			}
			break
		}
		handled, next = handled+1, m.ID.Offset+1
		if s.o.Flush == nil {
			task.next.Store(uint64(next))
			s.progress.advance(after)
		}
	}
	if s.o.Flush != nil && handled > 0 {
		if err := s.o.Flush(); err != nil {
			task.err, task.failure = nil, cmp.Or(task.failure, err)
			return
		}
	}
	if handled == len(page.Messages) {
		next = max(next, page.NextOffset) // skip expired and truncated messages
		task.ending.CompareAndSwap(false, page.EndOfSegment)
	}
	task.next.Store(uint64(next))
	task.damaged = task.err != nil
}

// failedOnMessage reports whether the read failed on one damaged message rather than on a damaged segment. It probes
// with an offset past the end, which the server can reject as invalid only if the segment itself is intact.
func (s *readSession) failedOnMessage(task *readTask) bool {
	if response, ok := errors.AsType[*APIError](task.err); !ok || response.Code != queue.CodeCorrupt {
		return false
	}
	_, err := s.c.ReadRecords(task.term.ctx, s.topic, RecordsOptions{Segment: task.id, Offset: queue.MaxOffset, TopicID: task.topicID})
	return errors.Is(err, ErrInvalidArgument)
}

func (s *readSession) finishTask(task *readTask) {
	s.running, task.busy = s.running-1, false
	if task.failure != nil {
		s.failure = cmp.Or(s.failure, task.failure)
		s.stop(task.failure)
	}
	if s.segments[task.id] != task.heldSegment {
		return // revoked
	}
	if task.page != nil {
		s.applyHistory(task.heldSegment, task.page)
	}
	if errors.Is(task.err, ErrSegmentNotFound) {
		task.dropped = &DroppedError{Segment: task.id, Offset: task.offset()}
	}
	if task.dropped != nil && !task.inGrace {
		s.o.OnError(task.dropped)
	}
	if task.err == nil {
		task.graceEnds = time.Time{}
	}
	switch {
	case task.failure != nil:
	case errors.Is(task.err, ErrSegmentNotFound): // retention removed the segment
		task.ending.Store(true)
	case s.o.SkipDamaged && task.damaged:
		s.o.OnError(task.err)
		task.next.Add(1)
	case s.recordResult(task.term.ctx, &s.reads, task.err) && task.empty:
		task.closed, task.end = false, task.offset() // until a poll reports more
	}
	s.progress.advance(wire.SegmentOffset{Segment: task.id, Offset: task.offset(), History: task.history})
	s.enqueue(task.heldSegment)
	if task.ending.Load() {
		s.ended = append(s.ended, task.heldSegment)
	}
}

// startPoll starts a poll of all open segments if one of them has nothing to read.
func (s *readSession) startPoll(ctx context.Context) {
	wait, wanted := queue.MaxWait, len(s.segments) > s.running+len(s.ready)+len(s.ended)
	if s.o.StopAtEnd {
		wait, wanted = 0, s.topicID != "" && s.idle() && len(s.ended) == 0 && !s.caughtUp
	}
	if !wanted || s.resync || s.stopPoll != nil || ctx.Err() != nil || !s.due(s.polls.retry, s.polled.Add(s.gap(pollGap))) {
		return
	}
	in, out := &wire.PollRequest{TopicID: s.topicID, Wait: wait.Seconds()}, new(wire.PollAnswer)
	for _, seg := range s.segments {
		if !seg.closed && !seg.ending.Load() {
			in.Segments = append(in.Segments, wire.SegmentOffset{Segment: seg.id, Offset: max(seg.end, seg.offset()), History: seg.history})
		}
	}
	polling, stop := context.WithCancel(ctx)
	s.stopPoll, s.polled = stop, time.Now()
	go func() {
		var err error
		if len(in.Segments) > 0 {
			err = s.post(polling, &request{op: "poll segments", in: in, out: out, wait: wait}, "poll")
		}
		s.events <- func() {
			defer stop()
			s.stopPoll = nil
			if polling.Err() == nil && s.recordResult(polling, &s.polls, err) {
				s.applyPoll(ctx, out.Segments)
			}
		}
	}()
}

func (s *readSession) applyPoll(ctx context.Context, updates []wire.SegmentNews) {
	for _, n := range updates {
		if seg := s.segments[n.Segment]; seg != nil {
			seg.end, seg.closed = max(seg.end, n.End), seg.closed || n.Closed
			seg.stale = seg.stale || n.PrimaryChanged
			s.enqueue(seg)
		}
	}
	s.caughtUp = s.o.StopAtEnd && s.idle() && len(s.ended) == 0
	if s.caughtUp && (s.member == nil || s.groupAtEnd(ctx)) {
		s.end(errAtEnd)
	}
}

// DroppedError is passed to ReaderOptions.OnError when truncation, a purge or retention dropped messages before the
// reader reached them. The reader continues with the first remaining message.
type DroppedError struct {
	// Segment and Offset are the reader's position when it noticed the loss.
	Segment queue.SegmentID
	Offset  queue.Offset
	// Count is the number of dropped messages. It is 0 if the number is unknown because retention removed the whole
	// segment.
	Count uint64
}

// Error implements error.
func (e *DroppedError) Error() string {
	if e.Count == 0 {
		return fmt.Sprintf("retention removed segment %s; any messages from offset %d on were dropped before they were read", e.Segment, e.Offset)
	}
	return fmt.Sprintf("truncation, a purge or retention dropped %d of segment %s's messages from offset %d on before they were read",
		e.Count, e.Segment, e.Offset)
}

// logLosses returns the default OnError of a reader. It logs dropped messages and rewinds, so that a loss never goes unnoticed.
func logLosses(logger *slog.Logger, topic string) func(error) {
	return func(err error) {
		if dropped, ok := errors.AsType[*DroppedError](err); ok {
			logger.Warn("spillway: a reader has missed messages", "topic", topic, "error", dropped)
		}
		if rewound, ok := errors.AsType[*RewoundError](err); ok {
			logger.Warn("spillway: a restore or a failover has rewound a reader", "topic", topic, "error", rewound)
		}
		if recreated, ok := errors.AsType[*GroupRecreatedError](err); ok {
			logger.Warn("spillway: a reader group may have missed messages", "topic", topic, "error", recreated)
		}
	}
}

// skipDropped advances the segment's position past the dropped messages that precede page, and returns the new
// position. The loss is therefore reported only once, even if the rest of the task fails.
func (task *readTask) skipDropped(page *Records) queue.Offset {
	from := task.offset()
	if page.Dropped == 0 {
		return from
	}
	first := page.NextOffset
	if len(page.Messages) > 0 {
		first = page.Messages[0].ID.Offset
	}
	task.dropped = &DroppedError{Segment: task.id, Offset: from, Count: page.Dropped}
	task.droppedBefore.Store(uint64(from) + page.Dropped)
	task.next.Store(uint64(first))
	return first
}

// startGrace is the time after startup during which a reader without a group does not report messages that its first
// read of a segment finds dropped. Retention removes the oldest messages continuously, so such a reader would otherwise
// report a loss on most starts.
const startGrace = 5 * time.Second

// graceEnds returns the end of startGrace for a newly assigned segment, or zero if no grace period applies.
func (s *readSession) graceEnds() time.Time {
	if s.member != nil || !s.synced.IsZero() || s.from.Cut != nil || s.from.Saved != "" || s.from.Word == Latest {
		return time.Time{}
	}
	return time.Now().Add(startGrace)
}

// callHandler calls the handler, and removes the file of the message's body afterwards.
func (s *readSession) callHandler(ctx context.Context, m *Received) error {
	defer s.c.removeFileOf(m)
	return s.handle(ctx, m)
}
