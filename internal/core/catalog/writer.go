package catalog

import (
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// CheckWriter returns nil if the topic accepts messages from a writer with the given fencing token ("" for none).
//
// Errors: Sealed; Fenced, with the current fence epoch.
func (m *Map) CheckWriter(op, token string) error {
	t, reason := m.Topic, "the token is not that of the topic's exclusive writer"
	switch {
	case t.State != record.TopicOpen:
		return &queue.Error{Op: op, Subject: m.Name, Kind: queue.KindSealed, Code: queue.CodeTopicSealed, Message: "the topic is sealed"}
	case t.FencingTokenHash == t.HashFencingToken(token):
		return nil
	case token == "":
		reason = "the topic has an exclusive writer, but the request has no token"
	case !t.Fenced():
		reason = "the request has a token, but the topic has no fence"
	}
	return &queue.Error{
		Op: op, Subject: m.Name, Kind: queue.KindFenced, Code: queue.CodeFenced, Current: &queue.Current{Epoch: t.FenceEpoch},
		Message: fmt.Sprintf("%s (epoch %d)", reason, t.FenceEpoch),
	}
}

// MapLease is how long after a Map was read a producer may trust it to write delayed entries. On a topic that has
// ever delayed, a seal or fence waits that long before it completes. This is needed because no head can reject an
// entry of the delayed index. A producer that has written one using an older Map reads the topic again. MapLease
// exceeds the cache TTL, so that this is rare.
const MapLease = CacheTTL + time.Second

// Leased reports whether the Map is younger than MapLease by both the wall clock and the monotonic clock. The wall
// clock may be set, and the monotonic clock may stop while a machine is suspended.
func (m *Map) Leased(now time.Time) bool {
	age, wall := now.Sub(m.readAt), now.Round(0).Sub(m.readAt)
	return min(age, wall) >= 0 && max(age, wall) < MapLease
}
