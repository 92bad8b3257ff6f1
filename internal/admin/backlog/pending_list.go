package backlog

import (
	"cmp"
	"context"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// PendingQuery asks for a page of the messages that are in flight or waiting for a retry.
type PendingQuery struct {
	Topic, Subscription string
	// State, unless empty, restricts the page to PendingInFlight or PendingWaiting.
	State PendingState
	// Limit is 1 to queue.MaxPageSize; 0 means queue.DefaultPageSize.
	Limit int
	// Cursor is the PendingPage.Next of the previous page.
	Cursor string
}

// PendingPage is one page of ListPending. Next is the cursor of the following page, or empty on the last page. A page
// may be empty without being the last.
type PendingPage struct {
	Messages []PendingMessage
	Next     string
}

// ListPending lists the messages that are in flight or waiting for a retry, segment by segment. Within a segment they
// are in offset order, except that a subscription which tracks keys lists the keys that have chains afterwards, one by
// one. A message that moves to a chain between two pages may be on both.
//
// A page reads the cursors of up to 64 segments and up to 1,000 leaves, and the refs and indexes of its messages. With ordering,
// it also reads those of the earlier messages that their consumers hold.
//
// Errors: NotFound for the topic or the subscription; Invalid; the store's.
func (s *Service) ListPending(ctx context.Context, q PendingQuery) (PendingPage, error) {
	limit, err := logview.PageLimit(q.Limit)
	if err := cmp.Or(err, q.State.validateFilter()); err != nil {
		return PendingPage{}, err
	}
	m, sub, err := s.Views.OpenSubscription(ctx, q.Topic, q.Subscription)
	if err != nil {
		return PendingPage{}, err
	}
	if m, sub, err = m.ViewFor(ctx, sub); err != nil {
		return PendingPage{}, err
	}
	var segs []*record.Segment
	found, seen := make(map[queue.SegmentID][]PendingMessage), make(map[queue.MessageID]bool)
	w := pendingWalk{s: s, sub: sub, now: s.Clock.Millis(), messagesLeft: limit, rangesLeft: limit}
	w.selects = func(r *pendingRange) bool { return r.state != PendingReady && (q.State == "" || r.state == q.State) }
	records := make(map[queue.SegmentID][]*record.Cursor)
	w.visit = func(seg *record.Segment, cur *record.Cursor, ranges []pendingRange) error {
		records[seg.ID] = append(records[seg.ID], cur)
		if len(found[seg.ID]) == 0 {
			segs = append(segs, seg)
		}
		for i := range ranges {
			for off := ranges[i].Lo; off < ranges[i].Hi; off++ {
				if msg := ranges[i].message(seg.ID, off); !seen[msg.ID] {
					found[seg.ID], seen[msg.ID] = append(found[seg.ID], msg), true
				}
			}
		}
		return nil
	}
	var page PendingPage
	if page.Next, err = w.run(ctx, m, q.Cursor); err != nil {
		return PendingPage{}, err
	}
	overdue, err := s.Cursors.ReadOverdue(ctx, sub)
	if err != nil {
		return PendingPage{}, err
	}
	for _, seg := range segs {
		v := s.Views.NewView(m, seg, w.now).ForSubscription(sub)
		described, err := describeAll(ctx, v, found[seg.ID])
		for i := 0; i < len(described) && err == nil; i++ {
			if msg := &described[i]; sub.JobQueue && msg.ID.Offset < sub.Cut[seg.ID] { // it runs on after a purge or a seek
				_, err = describe(ctx, s.Views.NewView(m, seg, w.now), msg)
			}
		}
		if err == nil {
			err = explainInFlight(ctx, v, sub, overdue, records[seg.ID], described)
		}
		if err != nil {
			return PendingPage{}, err
		}
		page.Messages = append(page.Messages, described...)
	}
	return page, s.addProgress(ctx, sub, page.Messages, w.now)
}

// addProgress sets the progress of a job queue's jobs.
func (s *Service) addProgress(ctx context.Context, sub *record.Subscription, jobs []PendingMessage, now queue.Millis) error {
	if !sub.JobQueue {
		return nil
	}
	records := cursors.NewJobRecords(sub)
	for i := range jobs {
		records.WantProgress(jobs[i].ID)
	}
	err := s.Cursors.ReadJobRecords(ctx, records)
	for i := range jobs {
		jobs[i].Progress = records.Progress(jobs[i].ID, now)
	}
	return err
}

// describeAll describes messages, and reads the indexes of different refs in parallel. It omits those that no longer
// exist unless they are in flight, as Status does.
func describeAll(ctx context.Context, v *logview.View, msgs []PendingMessage) (described []PendingMessage, _ error) {
	if err := v.LoadHead(ctx); err != nil {
		return nil, err
	}
	var refs []segment.Located
	byRef, exists := make(map[queue.Offset][]int), make([]bool, len(msgs))
	for i := range msgs {
		loc, ok, _, err := v.Locate(ctx, msgs[i].ID.Offset)
		switch {
		case logview.IsUnreadable(err):
			exists[i] = true
		case err != nil:
			return nil, err
		case ok:
			if byRef[loc.Offset] == nil {
				refs = append(refs, loc)
			}
			byRef[loc.Offset] = append(byRef[loc.Offset], i)
		}
	}
	err := parallel.Try(len(refs), func(r int) (err error) {
		own := v.WithRefs(refs[r : r+1])
		for _, i := range byRef[refs[r].Offset] {
			if exists[i], err = describe(ctx, own, &msgs[i]); err != nil {
				return err
			}
		}
		return nil
	})
	for i := range msgs {
		if exists[i] || msgs[i].State == PendingInFlight {
			described = append(described, msgs[i])
		}
	}
	return described, err
}
