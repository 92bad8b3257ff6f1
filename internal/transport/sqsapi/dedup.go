package sqsapi

import (
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A FIFO queue stores two times among its attributes, in Unix milliseconds. Clients can neither set nor see them.
const (
	// attrDedupSince is the time before which deduplication IDs no longer count, because their messages were purged.
	attrDedupSince = "spillway:dedup-since"
	// attrScopeChanged is when DeduplicationScope last changed.
	attrScopeChanged = "spillway:dedup-scope-changed"
)

// timeAttribute is 0 if the attribute is not set.
func (q sqsQueue) timeAttribute(name string) queue.Millis {
	text := q.attribute(name)
	if text == "" {
		return 0
	}
	at, _ := strconv.ParseInt(text, 10, 64) // setTime wrote it
	return queue.Millis(at)
}

func setTime(k *record.SQSQueue, name string, at queue.Millis) {
	k.Attributes[name] = strconv.FormatInt(int64(at), 10)
}

// scopeJustChanged reports whether IDs that were used under the other DeduplicationScope may still be within their window.
func (q sqsQueue) scopeJustChanged(now queue.Millis) bool {
	changed := q.timeAttribute(attrScopeChanged)
	return changed != 0 && now < changed.Add(q.m.Topic.Config.DedupWindow+noticeTime)
}

// forgetDedupIDs returns the change of a subscription after which the IDs of all sends up to now no longer count. It waits for the
// next millisecond, so that the caller's next send is not among them.
func (a *API) forgetDedupIDs() func(*topics.SubscriptionConfig) error {
	since := a.Clock.Millis() + 1
	time.Sleep(time.Millisecond)
	return func(c *topics.SubscriptionConfig) error {
		return editKept(c, func(k *record.SQSQueue) error {
			setTime(k, attrDedupSince, since)
			return nil
		})
	}
}
