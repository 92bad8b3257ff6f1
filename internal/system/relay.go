package system

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/longpoll"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/lib/tasks"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// StartRelay runs Deps.Relay, if there is one, until stop is called.
func (s *System) StartRelay() (stop func()) {
	if s.Hub.Relay == nil {
		return func() {}
	}
	return tasks.Start(context.Background(), func(ctx context.Context) { s.Hub.Relay.Run(ctx, s.applyHint) })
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
		s.Catalog.InvalidateID(topic)
		s.Hub.SignalChange(topic)
	case notify.KindName:
		var previous queue.TopicID
		if m := s.Catalog.LastKnown(h.Subject); m != nil {
			previous = m.ID()
		}
		s.Catalog.Invalidate(h.Subject)
		s.Hub.SignalChange(previous)
	case notify.KindReliable, notify.KindUnreliable:
		s.Hub.SetReliable(h.Kind == notify.KindReliable)
		fallthrough
	case notify.KindGap:
		s.Catalog.InvalidateAll()
		s.Hub.SignalAllLocal()
	}
}

// announce passes a hint about a write of this process to the long polls of all processes.
func (s *System) announce(h notify.Hint) {
	s.wakePolls(h)
	s.Hub.Publish(h)
}

// hintListener announces changes of settings and names, and repeats the signals of writes whose outcome is unknown, because they may
// arrive late. If polls never rely on signals, it only wakes those that are waiting for a topic that has changed.
func (s *System) hintListener(pollsRelyOnSignals bool) meta.Listener {
	repeater := notify.NewRepeater(s.announce, s.Hub.Closed())
	return meta.Listener{AfterWrite: func(_ context.Context, w meta.Write) {
		if !w.MayHaveCommitted() {
			return
		}
		repeat := w.Err != nil && pollsRelyOnSignals
		for op := range w.Ops() {
			h, ok := settingsHint(op)
			_, isPut := op.(meta.Put) // a deletion gives no poll a message
			switch {
			case ok && (pollsRelyOnSignals || isPut && h.Kind == notify.KindTopic && s.Hub.Awaited(queue.TopicID(h.Subject))):
				s.announce(h)
			case !ok && repeat:
				h, ok = s.messagesHint(op)
			}
			if ok && repeat {
				repeater.Add(h)
			}
		}
	}}
}

// settingsHint returns the hint for a write of a record that the topic cache depends on.
func settingsHint(op meta.Op) (_ notify.Hint, ok bool) {
	switch op.(type) {
	case meta.Put, meta.Delete:
	default: // a check changes nothing, and the other ops write heads and cursors
		return notify.Hint{}, false
	}
	key := op.Target()
	if topic, ok := record.TopicOfPK(key.PK); ok {
		return notify.Hint{Kind: notify.KindTopic, Subject: string(topic)}, true
	}
	return notify.Hint{Kind: notify.KindName, Subject: key.SK}, key.PK == record.NamespacePK
}

// messagesHint returns the hint to repeat for a write of a delayed entry, a head or a cursor. That includes a plain claim:
// if it arrives late, no request receives its messages, and the polls must learn when it expires.
func (s *System) messagesHint(op meta.Op) (_ notify.Hint, ok bool) {
	var segment queue.SegmentID
	switch op := op.(type) {
	case meta.Put:
		if entry, delayed := op.Record.(*record.Delayed); delayed {
			return notify.Hint{Kind: notify.KindMessages, Subject: string(entry.Topic)}, longpoll.DueSoon(entry.Visible, s.clock)
		}
	case record.Append:
		segment = op.Segment
	case record.ClaimUpdate:
		segment = op.Segment
	case record.AckUpdate:
		segment = op.Segment
	}
	return notify.Hint{Kind: notify.KindSegment, Subject: string(segment)}, segment != ""
}
