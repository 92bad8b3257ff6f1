package system

import (
	"context"
	"sync"

	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// StartRelay runs Deps.Relay, if there is one, until stop is called.
func (s *System) StartRelay() (stop func()) {
	if s.Hub.Relay == nil {
		return func() {}
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { s.Hub.Relay.Run(ctx, s.applyHint) })
	return func() {
		cancel()
		running.Wait()
	}
}

// applyHint acts on a hint from another process.
func (s *System) applyHint(h notify.Hint) {
	if h.Kind == notify.KindMessages {
		s.Consume.NoteRemoteWrite(queue.TopicID(h.Subject))
		s.Hub.ReportWaiters(queue.TopicID(h.Subject))
	}
	s.wakePolls(h)
	switch topic := queue.TopicID(h.Subject); h.Kind {
	case notify.KindTopic:
		s.Overview.TopicChanged(topic)
		s.Triggers.Waker.OnRemoteChange(topic)
	case notify.KindName:
		s.Overview.NamesChanged()
	case notify.KindHandover, notify.KindGap, notify.KindReliable, notify.KindUnreliable:
		select {
		case s.handovers <- struct{}{}:
		default: // a signal is already pending, or nobody wants one
		}
	case notify.KindRollCall:
		if s.onRollCall != nil {
			s.onRollCall()
		}
	}
}

// wakePolls wakes the long polls of this process that a hint concerns. It invalidates the cache first, so that they see the
// change.
func (s *System) wakePolls(h notify.Hint) {
	switch topic := queue.TopicID(h.Subject); h.Kind {
	case notify.KindMessages:
		s.Hub.SignalLocal(topic)
	case notify.KindSegment:
		s.Hub.SignalSegment(queue.SegmentID(h.Subject))
	case notify.KindTopic:
		s.Topics.InvalidateID(topic)
		s.Hub.SignalChange(topic)
	case notify.KindName:
		var previous queue.TopicID
		if m := s.Topics.LastKnown(h.Subject); m != nil {
			previous = m.ID()
		}
		s.Topics.Invalidate(h.Subject)
		s.Hub.SignalChange(previous)
	case notify.KindReliable, notify.KindUnreliable:
		s.Hub.SetReliable(h.Kind == notify.KindReliable)
		fallthrough
	case notify.KindGap:
		s.Topics.InvalidateAll()
		s.Hub.SignalAllLocal()
	}
}

// announce passes a hint about a write of this process to the long polls of all processes.
func (s *System) announce(h notify.Hint) {
	s.wakePolls(h)
	if s.Hub.Relay != nil {
		s.Hub.Relay.Publish(h)
	}
}

// hintListener announces the writes that a sleeping long poll must learn of, and that no service signals itself.
func (s *System) hintListener() meta.Listener {
	repeater := notify.NewRepeater(s.announce, s.Hub.Closed())
	return meta.Listener{AfterWrite: func(w meta.Write) {
		if !w.MayHaveCommitted() {
			return
		}
		unknown := w.Err != nil
		for op := range w.Ops() {
			h, ok := s.hintFor(op)
			if ok {
				s.announce(h)
			} else if unknown {
				h, ok = segmentHint(op)
			}
			if ok && unknown {
				repeater.Add(h)
			}
		}
	}}
}

// hintFor returns the hint for a write of a record that the topic cache depends on, or of a delayed entry.
func (s *System) hintFor(op meta.Op) (_ notify.Hint, ok bool) {
	switch op := op.(type) {
	case meta.Put:
		if entry, delayed := op.Record.(*record.Delayed); delayed {
			// The polls that are asleep now have ended by the time that a later entry is due.
			return notify.Hint{Kind: notify.KindMessages, Subject: string(entry.Topic)}, entry.Visible.Sub(s.clock.Millis()) <= queue.MaxWait
		}
	case meta.Delete:
	default: // a check changes nothing, and the other ops write heads and cursors
		return notify.Hint{}, false
	}
	key := op.Target()
	if topic, ok := record.TopicOfPK(key.PK); ok {
		return notify.Hint{Kind: notify.KindTopic, Subject: string(topic)}, true
	}
	return notify.Hint{Kind: notify.KindName, Subject: key.SK}, key.PK == record.NamespacePK
}

// segmentHint returns the hint for a write of a head or a cursor.
func segmentHint(op meta.Op) (_ notify.Hint, ok bool) {
	var segment queue.SegmentID
	switch op := op.(type) {
	case record.Append:
		segment = op.Segment
	case record.ClaimUpdate:
		segment = op.Segment
	case record.AckUpdate:
		segment = op.Segment
	}
	return notify.Hint{Kind: notify.KindSegment, Subject: string(segment)}, segment != ""
}
