package backlog

import (
	"cmp"
	"context"
	"math"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/longpoll"
	"github.com/spillway-mq/spillway/internal/core/move"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file is the path of an operator's action, in call order:
//
//	ChangePending    validates the request, and reports what was changed
//	changeAll        walks the cursor records (pending_walk.go)
//	changeByID       groups the IDs by segment, for changeOffsets
//	changeOffsets    finds the cursor records that hold given messages (pending_find.go)
//	changeRecord     updates one cursor record (pending_update.go)

// PendingAction is what an operator does with unfinished messages. The values are those of the HTTP API.
type PendingAction string

// The actions of ChangePending.
const (
	// ActionRelease ends the claim on messages in flight. The delivery does not count, and no backoff applies.
	ActionRelease PendingAction = "release"
	// ActionRetry makes waiting messages due now.
	ActionRetry PendingAction = "retry"
	// ActionSkip marks messages as done, as an ack does. In a job queue, it cancels them.
	ActionSkip PendingAction = "skip"
	// ActionDeadLetter moves messages to the dead-letter topic. A cancelled job that is still in flight only loses its claim.
	ActionDeadLetter PendingAction = "dead_letter"
)

// Finishes reports whether the action makes messages leave the subscription.
func (a PendingAction) Finishes() bool { return a == ActionSkip || a == ActionDeadLetter }

const (
	// MaxPendingIDs limits PendingChange.IDs.
	MaxPendingIDs = 1000
	// maxChangedRanges limits the claim parts and retries that one request for all messages changes, because each may take
	// an update. maxChangedDeadLetters limits its dead letters and cancels, which take a transaction for every few dozen.
	maxChangedRanges      = 250
	maxChangedDeadLetters = 1000
)

// The values of UnchangedMessage.Reason.
const (
	unchangedNotFound    = "the topic has no such message"
	unchangedFinished    = "the subscription has already finished the message, for example by acknowledging or dead-lettering it"
	unchangedNotInFlight = "the message is not in flight"
	unchangedNotWaiting  = "the message is not waiting for a retry"
	unchangedDue         = "the message is already due, and the next claim can take it"
	unchangedGone        = "the message has expired, was truncated or cancelled, or is not meant for this subscription"
	unchangedCancelled   = "the job has already been cancelled"
	unchangedUnreadable  = "the message's location cannot be read, so it can only be skipped"
	unchangedTooFarAhead = "the message is too far ahead of the subscription's position; try again when the consumers are closer to it"
)

// PendingChange is an operator's action on unfinished messages. Either IDs or All is set.
type PendingChange struct {
	Topic, Subscription string
	Action              PendingAction
	// IDs are 1 to MaxPendingIDs messages. ActionSkip and ActionDeadLetter also apply to those that are PendingReady.
	IDs []queue.MessageID
	// All selects the messages that are in flight or waiting, but never those that are PendingReady. One request handles a
	// limited number of them, and Cursor is the PendingChanged.Next of the previous request.
	All    bool
	Cursor string
	// State, unless empty, restricts the action to PendingInFlight or PendingWaiting.
	State PendingState
	// Reason is recorded with dead letters. If it is empty, they get the reason of their last failure, or ReasonOperator.
	Reason string
	// DryRun only counts the messages.
	DryRun bool
}

// PendingChanged is the result of ChangePending.
type PendingChanged struct {
	// Changed counts the messages to which the action was applied.
	Changed uint64
	// Unchanged lists the other IDs of the request, in its order.
	Unchanged []UnchangedMessage
	// Next is set if a request for all messages has to be continued.
	Next string
}

// UnchangedMessage says why an action did not apply to a message.
type UnchangedMessage struct {
	ID     queue.MessageID
	Reason string
}

// ChangePending releases, retries, skips or dead-letters messages without their receipts, also while the subscription
// is paused. It costs a read of the topic, one of each cursor record, and an update for each claim and for the retries
// of each record. With a trigger, it first updates the activity index.
//
// After an error, Changed still counts the messages that may have been changed. Repeating the request is safe.
//
// Errors: NotFound for the topic or the subscription; Invalid, also for ActionDeadLetter without a dead-letter topic;
// Conflict if that topic is unusable; Throttled if consumers keep changing the messages; the store's.
func (s *Service) ChangePending(ctx context.Context, req PendingChange) (PendingChanged, error) {
	if err := req.validate(); err != nil {
		return PendingChanged{}, err
	}
	// A cached map may predate a seek, a split or a new dead-letter setting.
	m, sub, err := s.Views.ReloadSubscription(ctx, req.Topic, req.Subscription)
	if err != nil {
		return PendingChanged{}, err
	}
	if req.Action == ActionDeadLetter {
		if err := s.requireDeadLetterTopic(ctx, m, sub); err != nil {
			return PendingChanged{}, err
		}
	}
	if m, sub, err = m.ViewFor(ctx, sub); err != nil {
		return PendingChanged{}, err
	}
	if !req.DryRun {
		if err := s.remindLeader(ctx, m, sub); err != nil {
			return PendingChanged{}, err
		}
	}
	ctx, flush := longpoll.DeferSignals(ctx)
	defer flush()
	c := &pendingChanger{s: s, req: &req, m: m, sub: sub, segments: make(map[queue.SegmentID]*segmentChange)}
	var res PendingChanged
	if req.All {
		res.Next, err = c.changeAll(ctx)
	} else {
		res.Unchanged, err = c.changeByID(ctx)
	}
	for _, change := range c.segments {
		res.Changed += uint64(rangeset.Len(change.changed()))
	}
	if res.Changed == 0 || req.DryRun {
		return res, err
	}
	if s.PendingChanged != nil {
		s.PendingChanged(m, sub)
	}
	if err == nil { // otherwise the count is uncertain, and a message must not be reported twice
		c.report(int(res.Changed))
	}
	return res, queue.Unsure(err, true)
}

// remindLeader precedes a change of messages. The leader must make up for a trigger's lost wake-up event, and announce the end of a sealed
// job queue whose last jobs are cancelled.
func (s *Service) remindLeader(ctx context.Context, m *catalog.Map, sub *record.Subscription) error {
	if s.RecordActivity == nil || sub.Trigger == nil && (!sub.JobQueue || !logview.IsSealed(m)) {
		return nil
	}
	return s.RecordActivity(ctx, m.ID())
}

func (req *PendingChange) validate() error {
	switch {
	case req.Action != ActionRelease && req.Action != ActionRetry && !req.Action.Finishes():
		return queue.Invalid("action", nil, "must be %s, %s, %s or %s", ActionRelease, ActionRetry, ActionSkip, ActionDeadLetter)
	case req.All && len(req.IDs) > 0:
		return queue.Invalid("ids", nil, "cannot be combined with all")
	case !req.All && (len(req.IDs) == 0 || len(req.IDs) > MaxPendingIDs):
		return queue.Invalid("ids", MaxPendingIDs, "must be 1 to %d message IDs, unless all is set", MaxPendingIDs)
	case !req.All && req.Cursor != "":
		return queue.Invalid("cursor", nil, "requires all")
	case req.Action == ActionRelease && req.State == PendingWaiting:
		return queue.Invalid("state", nil, "only messages in flight can be released; use %s for waiting messages", ActionRetry)
	case req.Action == ActionRetry && req.State == PendingInFlight:
		return queue.Invalid("state", nil, "only waiting messages can be retried; use %s for messages in flight", ActionRelease)
	}
	return cmp.Or(req.State.validateFilter(), cursors.ValidateReason(req.Reason))
}

// requireDeadLetterTopic fails unless the subscription's dead-letter topic accepts messages.
func (s *Service) requireDeadLetterTopic(ctx context.Context, m *catalog.Map, sub *record.Subscription) error {
	if sub.DeadLetterTopic == "" {
		return queue.Invalid("action", nil, "the subscription has no dead-letter topic; set one, or skip the messages")
	}
	_, err := move.RequireWritable(s.Catalog.DeadLetterTopic(ctx, m, sub))
	return explainDeadLetterTopic(sub, err)
}

// explainDeadLetterTopic replaces an error about the dead-letter topic that a caller would attribute to its own topic.
func explainDeadLetterTopic(sub *record.Subscription, err error) error {
	var message string
	switch {
	case queue.Is(err, queue.KindNotFound):
		message = "the dead-letter topic does not exist, or the subscription may no longer use it"
	case queue.Is(err, queue.KindSealed):
		message = "the dead-letter topic is sealed or fenced"
	default:
		return err
	}
	return &queue.Error{Op: "move dead letter", Subject: sub.Name, Kind: queue.KindConflict, Message: message}
}

// pendingChanger carries out one ChangePending.
type pendingChanger struct {
	s        *Service
	req      *PendingChange
	m        *catalog.Map
	sub      *record.Subscription
	segments map[queue.SegmentID]*segmentChange
}

// segmentChange is the progress of a request in one segment.
type segmentChange struct {
	*pendingChanger
	seg  *record.Segment
	view *logview.View
	// unclaimedEnd and initial are set if the request names messages that no claim has reached. They are the end of the
	// segment, and the cursor to create if there is none.
	unclaimedEnd queue.Offset
	initial      *record.Cursor
	// confirmed are the messages whose update took effect. uncertain are those, in their earlier state, whose update may
	// have.
	confirmed []record.OffsetRange
	uncertain []pendingRange
	// stayCancelled are the jobs that lose only their claims, instead of becoming dead letters.
	stayCancelled []record.OffsetRange
	// excluded are the messages that the action cannot handle in any state.
	excluded []record.OffsetRange
	// reasons says why the action did not apply to a message of a request by ID.
	reasons map[queue.Offset]string
}

// in returns the request's progress in a segment.
func (c *pendingChanger) in(seg *record.Segment) *segmentChange {
	if c.segments[seg.ID] == nil {
		view := c.s.Views.NewView(c.m, seg, c.s.Clock.Millis()).ForSubscription(c.sub)
		c.segments[seg.ID] = &segmentChange{pendingChanger: c, seg: seg, view: view, reasons: make(map[queue.Offset]string)}
	}
	return c.segments[seg.ID]
}

// changed returns the messages that count as changed. That includes the uncertain ones, because their update is repeated
// until they have left the state that it changes.
func (c *segmentChange) changed() []record.OffsetRange {
	all := slices.Clone(c.confirmed)
	for i := range c.uncertain {
		all = append(all, c.uncertain[i].OffsetRange)
	}
	return rangeset.Union(all)
}

// unchangedReason returns why the action does not apply to messages, or "" if it does.
func (c *pendingChanger) unchangedReason(r *pendingRange, now queue.Millis) string {
	req := c.req
	switch {
	case r.state != PendingInFlight && (req.Action == ActionRelease || req.State == PendingInFlight):
		return unchangedNotInFlight
	case r.state != PendingWaiting && (req.Action == ActionRetry || req.State == PendingWaiting), r.state == PendingReady && req.All:
		return unchangedNotWaiting
	case req.Action == ActionRetry && r.until <= now:
		return unchangedDue
	}
	return ""
}

// changeAll applies the action to one page of the messages in claims and retries, and returns the next page's cursor.
func (c *pendingChanger) changeAll(ctx context.Context) (next string, _ error) {
	w := pendingWalk{s: c.s, sub: c.sub, now: c.s.Clock.Millis(), messagesLeft: math.MaxInt, rangesLeft: math.MaxInt}
	if !c.req.DryRun {
		w.rangesLeft = maxChangedRanges
		if c.req.Action == ActionDeadLetter || c.cancels() {
			w.messagesLeft = maxChangedDeadLetters
		}
	}
	w.selects = func(r *pendingRange) bool { return c.unchangedReason(r, w.now) == "" }
	w.visit = func(seg *record.Segment, cur *record.Cursor, ranges []pendingRange) error {
		absent, latest, err := c.in(seg).changeRecord(ctx, cur, offsetsOf(ranges))
		if err != nil || len(absent) == 0 || !cursors.MayHaveSplit(cur, latest) {
			return err
		}
		return c.in(seg).changeOffsets(ctx, absent)
	}
	return w.run(ctx, c.m, c.req.Cursor)
}

// changeByID applies the action to the request's IDs, and returns those to which it did not apply.
func (c *pendingChanger) changeByID(ctx context.Context) (unchanged []UnchangedMessage, _ error) {
	var order []queue.SegmentID
	wanted := make(map[queue.SegmentID][]record.OffsetRange)
	for _, id := range c.req.IDs {
		if wanted[id.Segment] == nil {
			order = append(order, id.Segment)
		}
		wanted[id.Segment] = append(wanted[id.Segment], record.OffsetRange{Lo: id.Offset, Hi: id.Offset + 1})
	}
	changed := make(map[queue.SegmentID][]record.OffsetRange)
	for _, id := range order {
		seg, err := c.m.Find(ctx, id)
		if err == nil && seg != nil {
			err = c.in(seg).changeOffsets(ctx, rangeset.Union(wanted[id]))
			changed[id] = c.in(seg).changed()
		}
		if err != nil {
			return nil, err
		}
	}
	seen := make(map[queue.MessageID]bool)
	for _, id := range c.req.IDs {
		if seen[id] || rangeset.Covers(changed[id.Segment], record.OffsetRange{Lo: id.Offset, Hi: id.Offset + 1}) {
			continue
		}
		seen[id] = true
		why := unchangedNotFound
		if change := c.segments[id.Segment]; change != nil {
			why = cmp.Or(change.reasons[id.Offset], unchangedFinished)
		}
		unchanged = append(unchanged, UnchangedMessage{ID: id, Reason: why})
	}
	return unchanged, nil
}

// report tells the service's observers about n changed messages.
func (c *pendingChanger) report(n int) {
	switch c.req.Action {
	case ActionSkip:
		c.s.Finished(c.sub, n, 0)
	case ActionDeadLetter:
		for _, change := range c.segments {
			n -= rangeset.Len(rangeset.Intersect(change.changed(), change.stayCancelled))
		}
		c.s.Mover.ReportDeadLetters(c.sub, n)
	case ActionRelease, ActionRetry:
	}
}
