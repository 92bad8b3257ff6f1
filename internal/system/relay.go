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

// applyHint acts on a hint from another process. It invalidates the cache before it wakes long polls, so that they see
// the change.
func (s *System) applyHint(h notify.Hint) {
	switch topic := queue.TopicID(h.Subject); h.Kind {
	case notify.KindMessages:
		s.Hub.SignalLocal(topic)
	case notify.KindTopic:
		s.Topics.InvalidateID(topic)
		s.Overview.TopicChanged(topic)
		s.Triggers.Waker.OnRemoteChange(topic)
		s.Hub.SignalLocal(topic)
	case notify.KindName:
		s.Topics.Invalidate(h.Subject)
		s.Overview.NamesChanged()
	case notify.KindGap:
		s.Topics.InvalidateAll()
		s.Hub.SignalAllLocal()
	}
}

// changeListener publishes a hint for each write to a record that the topic cache depends on.
func changeListener(relay notify.Relay) meta.Listener {
	return meta.Listener{AfterWrite: func(w meta.Write) {
		if !w.MayHaveCommitted() {
			return
		}
		for op := range w.Ops() {
			var key meta.Key
			switch op.(type) {
			case meta.Put, meta.Delete:
				key = op.Target()
			default: // a check changes nothing, and the other ops write heads and cursors
				continue
			}
			if topic, ok := record.TopicOfPK(key.PK); ok {
				relay.Publish(notify.Hint{Kind: notify.KindTopic, Subject: string(topic)})
			} else if key.PK == record.NamespacePK {
				relay.Publish(notify.Hint{Kind: notify.KindName, Subject: key.SK})
			}
		}
	}}
}
