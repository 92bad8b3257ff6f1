package sim

import (
	"context"
	"fmt"
	"slices"

	"github.com/spillway-mq/spillway/internal/features/history"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/features/readers"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	ruleReaderSkips = "failover: a reader skips"
	ruleGroupSkips  = "failover: a reader group skips"
	readerGroup     = "g"
)

// logReader is a client that reads the source as a log, alone or in a group. It makes one request at a time.
type logReader struct {
	*failovers
	// bare means that the client sends no tokens with its offsets, like those of earlier versions.
	bare bool
	// seen holds the messages that were read, or were gone when their turn came. The members of a group share it.
	seen      map[seenMessage]bool
	positions map[queue.SegmentID]*readPosition
	busy      bool
	// needsSegments means that the next request must ask which segments to read.
	needsSegments bool

	// cursor is for a reader without a group.
	cursor string
	// member is empty for such a reader, and assignment is nil until a member has joined.
	member     string
	assignment *readers.Assignment
}

type seenMessage struct {
	id  queue.MessageID
	uid string
}

type readPosition struct {
	readers.Grant
	ended bool
}

// addReaders adds a reader and a group of two. A synchronous standby must also protect clients without tokens.
func (f *failovers) addReaders() {
	d, seenByGroup := f.w.database, make(map[seenMessage]bool)
	f.readers = []*logReader{{seen: make(map[seenMessage]bool)}, {seen: seenByGroup, member: "a"}, {seen: seenByGroup, member: "b"}}
	for _, r := range f.readers {
		r.failovers = f
		r.bare = d.synchronous && f.w.rng.IntN(3) > 0 || d.bug == noPositionTokens
	}
}

func (r *logReader) token(t history.Token) history.Token {
	if r.bare {
		return ""
	}
	return t
}

// step starts the reader's next request. It returns false if one is in progress.
func (r *logReader) step() bool {
	switch {
	case r.busy:
		return false
	case r.needsSegments || len(r.positions) == 0 || r.w.rng.IntN(6) == 0:
		r.askForSegments()
	default:
		r.read(r.positions[pick(r.workload, sortedKeys(r.positions))])
	}
	return true
}

// readerKey marks the context of a reader's request.
type readerKey struct{}

func (r *logReader) request(what string, do func(context.Context, *system.System) error, then func(*op)) {
	r.busy = true
	r.call(what, func(ctx context.Context, s *system.System) error {
		return do(context.WithValue(ctx, readerKey{}, true), s)
	}, func(o *op) {
		r.busy = false
		// The SDKs stop at such an error. Under a mutation the reader continues, to show what it would skip.
		if queue.Is(o.err, queue.KindInvalid) && r.w.opts.Mutation == nil {
			r.w.violation("failover: a reader stops", "%s fails with %v", o.label, o.err)
		}
		if !o.killed {
			then(o)
		}
	})
}

func (r *logReader) read(at *readPosition) {
	req := logread.RecordsRequest{Topic: r.source.name, Segment: at.Segment, Offset: at.Offset, History: r.token(at.History), Limit: queue.MaxPageSize}
	var page logread.Records
	r.request(fmt.Sprintf("read %s-%d as %q", at.Segment, at.Offset, r.member), func(ctx context.Context, s *system.System) (err error) {
		page, err = s.LogRead.Records(ctx, req)
		return err
	}, func(o *op) {
		switch {
		case o.err == nil:
			r.checkPage(o, at, &page)
			at.Offset, at.History, at.ended = page.Next, page.History, page.End
		case queue.CodeOf(o.err) == queue.CodeSegmentNotFound: // the SDKs assume that retention has removed the segment
			at.ended = true
		}
		r.needsSegments = r.needsSegments || at.ended || page.PrimaryChanged
	})
}

func (r *logReader) checkPage(o *op, at *readPosition, page *logread.Records) {
	r.checkRead(o, page.Deliveries)
	o.summary += fmt.Sprintf(", next %d, end %v, primary changed %v", page.Next, page.End, page.PrimaryChanged)
	for i := range page.Deliveries {
		d := &page.Deliveries[i]
		for j, msg := range r.decode(o, d) {
			r.seen[seenMessage{queue.MessageID{Segment: d.Segment, Offset: d.Offset + queue.Offset(j)}, msg.uid}] = true
		}
	}
	switch {
	case page.Next < at.Offset && r.member == "":
		r.w.count("readers rewound")
	case page.Next < at.Offset:
		r.w.count("members rewound")
	}
	if log := r.w.model.logs[at.Segment]; log != nil {
		// What only a former primary has is lost, and need not be read.
		if missed := r.firstUnseen(log, page.Next); missed != nil && o.inst.server == r.w.database.primary {
			r.w.violation(r.skipRule(), "%s continues at %d, but %s at %s was never read", o.label, page.Next, missed.uid, missed.id)
		}
	}
}

func (r *logReader) skipRule() string {
	if r.member != "" {
		return ruleGroupSkips
	}
	return ruleReaderSkips
}

// firstUnseen returns the first message below end that the reader has yet to get, or nil.
func (r *logReader) firstUnseen(log *segmentLog, end queue.Offset) *seenMessage {
	now := r.w.clients.now().Add(maxSkew)
	for off := range min(end, queue.Offset(len(log.msgs))) {
		msg := seenMessage{queue.MessageID{Segment: log.id, Offset: off}, log.msgs[off].uid}
		if !r.seen[msg] && !r.w.model.mayBeGone(log, off, now) {
			return &msg
		}
		r.seen[msg] = true // a failover may take back the truncation
	}
	return nil
}

func (r *logReader) askForSegments() {
	switch {
	case r.member == "":
		r.follow()
	case r.assignment == nil:
		req := readers.JoinRequest{Topic: r.source.name, Group: readerGroup, Member: r.member, Lease: queue.MaxReaderLease}
		r.askGroup("join", func(ctx context.Context, s *readers.Service) (readers.Assignment, error) { return s.Join(ctx, req) })
	default:
		report := r.report()
		r.askGroup("heartbeat", func(ctx context.Context, s *readers.Service) (readers.Assignment, error) {
			return s.Heartbeat(ctx, report)
		})
	}
}

func (r *logReader) follow() {
	req := readers.FollowRequest{Topic: r.source.name, Cursor: r.cursor, Histories: readers.Histories{}}
	for _, id := range sortedKeys(r.positions) {
		if at := r.positions[id]; at.ended {
			req.Finished = append(req.Finished, id)
			req.Histories[id] = r.token(at.History)
		}
	}
	var result readers.FollowResult
	r.request(fmt.Sprint("follow after ", req.Finished), func(ctx context.Context, s *system.System) (err error) {
		result, err = s.Readers.Follow(ctx, req)
		return err
	}, func(o *op) {
		if o.err == nil {
			r.cursor = result.Cursor
			r.accept(o, result.Segments)
		}
	})
}

// report returns a member's checkpoints. Sometimes it declares the other members expired, so that their segments continue
// from stored checkpoints.
func (r *logReader) report() readers.Report {
	a := r.assignment
	report := readers.Report{
		Topic: readers.Topic{Name: r.source.name, ID: a.Topic}, Group: readerGroup, Member: r.member, Epoch: a.Epoch,
		History: r.token(a.History), Histories: readers.Histories{}, Expired: make(map[string]meta.Version),
	}
	for _, id := range sortedKeys(r.positions) {
		at := r.positions[id]
		report.Histories[id] = r.token(at.History)
		if at.ended {
			report.Release = append(report.Release, at.SegmentLease)
		} else {
			report.Positions = append(report.Positions, at.SegmentLease)
		}
	}
	if r.w.healed.Load() || r.w.rng.IntN(4) == 0 {
		for _, m := range a.Members {
			report.Expired[m.ID] = m.Beat
		}
	}
	return report
}

func (r *logReader) askGroup(verb string, do func(context.Context, *readers.Service) (readers.Assignment, error)) {
	var a readers.Assignment
	r.request(verb+" as "+r.member, func(ctx context.Context, s *system.System) (err error) {
		a, err = do(ctx, s.Readers)
		return err
	}, func(o *op) {
		switch {
		case o.err == nil:
			r.assignment = &a
			r.accept(o, a.Segments)
		case queue.Is(o.err, queue.KindFenced):
			r.w.count("members fenced")
			r.member = o.label // a name that no member has had
			r.assignment, r.positions = nil, nil
		}
	})
}

// accept replaces the reader's segments. It keeps its own position in those that it already had.
func (r *logReader) accept(o *op, grants []readers.Grant) {
	positions := make(map[queue.SegmentID]*readPosition)
	var leases []record.SegmentLease
	for _, g := range grants {
		leases = append(leases, g.SegmentLease)
		if at := r.positions[g.Segment]; at != nil && at.Epoch == g.Epoch {
			g = at.Grant
		}
		positions[g.Segment] = &readPosition{Grant: g}
	}
	r.positions = positions
	r.needsSegments = false
	o.summary = fmt.Sprint(leases)
}

// readRound reads each segment of an idle reader once. serve runs the scheduler after each request.
func (r *logReader) readRound(serve func()) {
	for _, id := range sortedKeys(r.positions) {
		if !r.busy {
			r.read(r.positions[id])
			serve()
		}
	}
	if !r.busy && (r.needsSegments || len(r.positions) == 0 || r.w.healed.Load()) {
		r.askForSegments()
		serve()
	}
}

// readBothPrimaries reads new messages, and then continues at a process that still uses an old primary, as a load balancer
// can make a client do. It returns false if there is no such process.
func (r *logReader) readBothPrimaries() bool {
	w, d := r.w, r.w.database
	current := slices.IndexFunc(w.instances, func(i *instance) bool { return i.server == d.primary })
	old := slices.IndexFunc(w.instances, func(i *instance) bool { return i.server != d.primary && i.server.state == serving && !i.replaced() })
	if current < 0 || old < 0 {
		return false
	}
	defer func() { r.pinned = nil }()
	first := opLabel(w.opCount + 1)
	serve := func() { r.serveFrom(first, false) }
	r.pinned = w.instances[current]
	r.produceAs(pick(r.workload, r.producers))
	serve()
	r.readRound(serve)
	r.pinned = w.instances[old]
	r.readRound(serve)
	w.count("readers that return to an old primary")
	return true
}

// readToEnd checks that the reader gets every message of the source. A member takes over the segments of the others.
func (r *logReader) readToEnd() {
	w := r.w
	for _, id := range w.model.order {
		log := w.model.logs[id]
		for round := 0; log.topic == r.topicID(r.source.name) && w.result.Finding == nil; round++ {
			missed := r.firstUnseen(log, queue.Offset(len(log.msgs)))
			if missed == nil {
				break
			}
			if round > 10+len(w.model.order) {
				w.violation(r.skipRule(), "%s at %s is never read", missed.uid, missed.id)
			}
			r.readRound(w.runUntilIdle)
		}
	}
}
