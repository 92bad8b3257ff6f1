package record

import "github.com/spillway-mq/spillway/pkg/queue"

// WakeScope tells the store's listeners which long polls an update of a cursor can concern. It is not stored. An update
// without it still wakes them, but more often than necessary and at a higher cost.
type WakeScope struct {
	Topic queue.TopicID
	// Independent means that no poll waits for messages to be finished: they block no others, and the topic has no end.
	Independent bool
}

// WakeScope returns the scope for updates of the subscription's cursors. t is its topic.
func (s *Subscription) WakeScope(t *Topic) WakeScope {
	return WakeScope{Topic: t.ID, Independent: !s.TracksKeys() && t.State != TopicSealed}
}
