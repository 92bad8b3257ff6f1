package compact

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A payload record's expiry is fixed when it is written. After a topic's retention age was raised, the retention visit moves the
// payloads that would expire too early into objects (docs/internals/decisions/0049).

const (
	// movePages bounds the pages that one step examines, so that a long segment does not delay older payloads of other segments.
	movePages = 256
	// staleWrites is how long after a raise a payload with the former age may still be committed: writers cache the config, and a
	// retry uses the age of its first attempt.
	staleWrites = queue.CompactAge + queue.ClockSlack
)

// segmentScan is the state of the move in one segment.
type segmentScan struct {
	record.SegmentMove
	// head is as the topic saw it in this visit; the scan ends at its Next.
	head *record.Head
	// reached is when the last examined ref became visible.
	reached queue.Millis
	// rolled: this visit has rolled the tail. stopped: the rest of the segment is left for a later visit.
	rolled, stopped bool
}

func (s *segmentScan) finished() bool { return s.Next >= s.head.Next }

// movePayloads moves the payloads at risk in all segments that the topic reads, oldest first, and records its progress and the
// messages that it cannot save. through is false if the time ran out.
func (v *visit) movePayloads(ctx context.Context, all []*log) (through bool, _ error) {
	if v.topic.AgeRaised == 0 {
		return true, nil
	}
	scans := make([]*segmentScan, len(all))
	for i, l := range all {
		scans[i] = &segmentScan{SegmentMove: v.kept.Move.Resume(v.topic, l.head), head: l.head}
	}
	lostBefore := lostIn(scans)
	var errs []error
	pending := slices.Clone(scans)
	for {
		pending = slices.DeleteFunc(pending, func(s *segmentScan) bool { return s.stopped || s.finished() })
		if len(pending) == 0 || !v.goOn(ctx) {
			break
		}
		oldest := slices.MinFunc(pending, func(a, b *segmentScan) int { return cmp.Compare(a.reached, b.reached) })
		if err := v.moveStep(ctx, oldest); err != nil {
			oldest.stopped, errs = true, append(errs, err) // the other segments have deadlines too
		}
	}
	if lost := lostIn(scans) - lostBefore; lost > 0 {
		v.Logger.LogAttrs(ctx, slog.LevelWarn, "the raised retention age cannot save messages whose payloads have expired",
			slog.String("topic_id", string(v.topic.ID)), slog.Uint64("messages", lost))
		v.comeBack(v.Clock.Millis().Add(record.MoveMargin + 2*queue.ClockSlack)) // to drop them once they are gone
	}
	return len(pending) == 0, errors.Join(append(errs, v.saveMove(ctx, scans))...)
}

func lostIn(scans []*segmentScan) (messages uint64) {
	for _, s := range scans {
		messages += s.Lost.Messages
	}
	return messages
}

// saveMove records the progress. Once all payloads are safe and no lost message is left, it clears the topic's AgeRaised.
func (v *visit) saveMove(ctx context.Context, scans []*segmentScan) error {
	move := record.PayloadMove{AgeRaised: v.topic.AgeRaised, Segments: make(map[queue.SegmentID]record.SegmentMove)}
	move.Done = !slices.ContainsFunc(scans, func(s *segmentScan) bool { return !s.finished() })
	if last := v.topic.AgeRaised.Add(staleWrites); v.now < last && !v.Payloads.Disabled {
		move.Done = false
		v.comeBack(last)
	}
	for _, s := range scans {
		switch {
		case move.Done && s.Lost.Messages > 0:
			move.Segments[s.head.Segment] = record.SegmentMove{Lost: s.Lost}
		case !move.Done && s.Next > s.head.Start:
			move.Segments[s.head.Segment] = s.SegmentMove
		}
	}
	topic, version, kept := *v.topic, v.version, v.kept
	var onTopic meta.Op = meta.Check{Key: topic.Key(), If: meta.At(v.version), Kind: meta.KindTopic}
	switch was := v.kept.Move; {
	case move.Done && len(move.Segments) == 0:
		topic.AgeRaised, version, move = 0, meta.NewVersion(v.IDs), record.PayloadMove{}
		onTopic = meta.Put{Record: &topic, If: meta.At(v.version), Version: version}
	case was.AgeRaised == move.AgeRaised && was.Done == move.Done && maps.Equal(was.Segments, move.Segments):
		return nil
	}
	kept.Move = move
	put := meta.Put{Record: &kept, If: v.found, Version: meta.NewVersion(v.IDs)}
	if _, err := v.Meta.Transact(ctx, []meta.Op{put, onTopic}); err != nil {
		v.busy = true
		return ignoreRefusal(err)
	}
	v.topic, v.version, v.kept, v.found = &topic, version, kept, meta.At(put.Version)
	return nil
}

// movePlan is one step in a segment. Its progress counts only after its payloads were moved.
type movePlan struct {
	segmentScan
	// pages follow each other without gaps, from the first one with a payload at risk on.
	pages  []pageItem
	atRisk []refPosition
	// bytes is what the refs at risk add to the object, records the size of the pages.
	bytes   int64
	records int
}

// refPosition locates a ref in the pages of a plan; first is the offset of its first message.
type refPosition struct {
	page, ref int
	first     queue.Offset
}

// moveStep examines the next pages of a segment, or its tail, and moves their payloads at risk into one object.
func (v *visit) moveStep(ctx context.Context, scan *segmentScan) error {
	ctx, cancel := context.WithTimeout(ctx, record.MoveTimeout)
	defer cancel()
	stored, err := v.Log.Head(ctx, scan.head.Segment)
	if err != nil {
		scan.stopped, v.busy = true, true
		return ignoreMissing(err)
	}
	plan := &movePlan{segmentScan: *scan}
	plan.Next = max(plan.Next, stored.Start)
	inTail := plan.Next >= stored.TailFirst
	if inTail {
		v.planPage(plan, pageItem{page: &record.RefPage{First: stored.TailFirst, Refs: stored.Tail}})
		if len(plan.atRisk) > 0 && !scan.rolled {
			scan.rolled = true // only refs in pages can be replaced
			return v.Log.Roll(ctx, stored)
		}
	} else if err := v.planPages(ctx, plan); err != nil {
		return err
	}
	done := len(plan.atRisk) == 0
	if !done && !inTail {
		if done, err = v.moveLocked(ctx, plan); err != nil {
			return err
		}
	}
	if !done || plan.Next == scan.Next && !plan.stopped {
		scan.stopped, v.busy = true, true // another process is changing the segment
		return nil
	}
	*scan = plan.segmentScan
	return nil
}

// planPages adds pages to a plan until they fill an object.
func (v *visit) planPages(ctx context.Context, plan *movePlan) error {
	examined := 0
	for item, err := range v.pages(ctx, plan.head.Segment, plan.Next, plan.head.Next) {
		if err != nil {
			return err
		}
		if n := len(plan.pages); item.page.First > plan.Next || n > 0 && item.page.First != plan.pages[n-1].page.Next() {
			return nil // a compactor has joined pages meanwhile
		}
		v.planPage(plan, item)
		examined++
		if plan.stopped || examined == movePages || plan.bytes >= v.TargetBytes || len(plan.atRisk) >= v.MaxRefs || plan.records >= maxGroupBytes {
			return nil
		}
	}
	return nil
}

// planPage advances a plan over the refs of a page. It stops at a payload at risk whose writer may still search for its ref.
func (v *visit) planPage(plan *movePlan, item pageItem) {
	now, end := v.Clock.Millis(), item.page.First
	for i := 0; i < len(item.page.Refs) && !plan.finished(); i++ {
		r, first := &item.page.Refs[i], end
		if end += queue.Offset(r.Count); end <= plan.Next {
			continue
		}
		fate := v.Payloads.Status(r, v.topic.Config.Retention, now)
		if movable := r.VisibleAt().Add(v.Age + queue.ClockSlack); fate == record.PayloadAtRisk && now < movable {
			plan.stopped = true
			v.comeBack(movable)
			break
		}
		switch fate {
		case record.PayloadLost:
			plan.Lost.Add(plan.head, first, r)
		case record.PayloadAtRisk:
			plan.atRisk = append(plan.atRisk, refPosition{len(plan.pages), i, first})
			plan.bytes += bytesOf(r)
		}
		plan.Next, plan.reached = end, r.VisibleAt()
	}
	if len(plan.atRisk) > 0 {
		plan.pages, plan.records = append(plan.pages, item), plan.records+item.size
	}
}

// moveLocked carries out a plan under the segment's lease. done is false if another process holds the lease or changed the pages.
func (v *visit) moveLocked(ctx context.Context, plan *movePlan) (done bool, err error) {
	held, err := v.lock(ctx, plan.head.Segment)
	if queue.Is(err, queue.KindConflict) {
		return false, nil
	}
	if err != nil {
		return false, ignoreMissing(err)
	}
	done, err = v.move(ctx, plan)
	return done, cmp.Or(err, ignoreFenced(held.Release(ctx)))
}

func (v *visit) move(ctx context.Context, plan *movePlan) (done bool, err error) {
	c := v.newChange(plan.head.Segment, plan.pages, plan.bytes >= v.TargetBytes)
	refs := make([]*record.Ref, len(plan.atRisk))
	for i, at := range plan.atRisk {
		refs[i] = &c.refs[at.page][at.ref]
	}
	data, err := v.Service.read(ctx, refs)
	if err != nil {
		return false, err
	}
	for i, r := range refs {
		if data[i] == nil { // missing or damaged
			plan.Lost.Add(plan.head, plan.atRisk[i].first, r)
		} else if err := v.place(c, r, data[i]); err != nil {
			return false, err
		}
		data[i] = nil
	}
	report, done, err := v.commit(ctx, c)
	v.done.add(report)
	return done, err
}
