package backlog

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// examineLoss adds the messages to Status.Dropped that have reached the retention age, but that neither a claim nor the
// compactor has counted yet. It reads nothing unless unfinished messages have reached that age.
func (e *Examination) examineLoss(ctx context.Context, m *catalog.Map) error {
	p := &e.Progress
	for _, c := range e.segments {
		var waiting []record.OffsetRange
		for _, r := range c.ranges {
			if r.state != stateInFlight && r.Lo < min(r.Hi, c.view.Start) { // a consumer can still finish what it holds
				waiting = append(waiting, r.OffsetRange)
			}
		}
		aged, err := c.view.CountAged(ctx, c.firstStored, rangeset.Union(waiting), e.sub.Filter.Headers)
		if err != nil {
			return err
		}
		p.Aged += aged
	}
	e.Status.Dropped += p.Aged
	if e.Status.Dropped == 0 {
		return nil
	}
	for _, c := range e.segments {
		if c.err != nil {
			continue
		}
		at, err := c.view.LastAgedAt(ctx, c.firstStored)
		if err != nil {
			return err
		}
		p.noteDrop(at, record.DropAge, m.Topic.Config.Retention.Age)
	}
	if p.LastDrop == 0 { // only a claim can have counted the messages
		p.LastDrop, p.NewestDropped = p.LastClaim, p.LastClaim
	}
	// Lowering the retention age drops messages at once, and earlier drops may have followed another age.
	p.LastDrop, p.NewestDropped = max(p.LastDrop, m.Topic.Modified), max(p.NewestDropped, m.Topic.Modified)
	return nil
}

// noteDrop records that the topic has dropped messages at the given time.
func (p *Progress) noteDrop(at queue.Millis, reason record.DropReason, retentionAge time.Duration) {
	p.LastDrop = max(p.LastDrop, at)
	switch reason {
	case record.DropConsumed, record.DropExpired: // Status.Dropped does not count these
	case record.DropAge:
		p.NewestDropped = max(p.NewestDropped, at.Add(-retentionAge))
	case record.DropBytes, record.DropTruncated:
		p.NewestDropped = max(p.NewestDropped, at)
	}
}

// CountRetained counts a topic's stored messages, without those that have reached the retention age and only wait for the
// compactor. It reads nothing for a topic without a retention age.
func (s *Service) CountRetained(ctx context.Context, st *topics.Status) (uint64, error) {
	messages := st.Messages
	for i, head := range st.Heads() {
		v := s.Views.NewView(st.Map, st.Segments[i], s.Clock.Millis())
		v.Head = head
		v.Start = head.Start
		if !v.MayHaveAged() {
			continue
		}
		if err := v.SkipAged(ctx); err != nil && !queue.Is(err, queue.KindCorrupt) {
			return 0, err
		}
		messages -= min(messages, uint64(v.Start-head.Start))
	}
	return messages, nil
}
