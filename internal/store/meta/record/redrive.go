package record

import (
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Redrive moves the messages that a subscription has not finished to other topics. Each of its transactions puts it anew, on
// condition of its version (docs/internals/decisions/0043).
type Redrive struct {
	Topic queue.TopicID `json:"topic"`
	// ID rises with Created.
	ID string `json:"id"`
	// Name is the topic's at the start.
	Name string `json:"name"`
	RedriveConfig
	SubscriptionID queue.SubscriptionID `json:"subscription_id"`
	ToID           queue.TopicID        `json:"to_id,omitempty"`
	// Scope is that of the token that started it.
	Scope Scope `json:"scope,omitempty"`

	// Epoch and Ends are where the topic ended at the start. Ends has the segments that were open, until they are passed.
	Epoch queue.Epoch                      `json:"epoch"`
	Ends  map[queue.SegmentID]queue.Offset `json:"ends,omitempty"`
	// After is the ArchiveSK of the last segment that was passed. In Segment it has come to Offset.
	After   string          `json:"after,omitempty"`
	Segment queue.SegmentID `json:"segment,omitempty"`
	Offset  queue.Offset    `json:"offset,omitempty"`
	// Due is when the rate allows the next step.
	Due queue.Millis `json:"due,omitempty"`

	State RedriveState `json:"state"`
	// Total were unfinished at the start. Unmatched stay because of the filter, Skipped for another reason.
	Total     uint64 `json:"total"`
	Moved     uint64 `json:"moved,omitempty"`
	Unmatched uint64 `json:"unmatched,omitempty"`
	Skipped   uint64 `json:"skipped,omitempty"`
	// Reason is why it failed, or else why the last message was skipped. Cause is the code of the last such reason, other than a
	// consumer that held the message.
	Cause    queue.Code   `json:"cause,omitempty"`
	Reason   string       `json:"reason,omitempty"`
	Created  queue.Millis `json:"created"`
	Modified queue.Millis `json:"modified"`
}

// RedriveConfig is what a redrive is asked to do.
type RedriveConfig struct {
	// Subscription is the one that messages are taken from.
	Subscription string `json:"subscription"`
	// To is the topic that gets them; if empty, each goes back to the subscription that gave it up.
	To     string        `json:"to,omitempty"`
	Filter RedriveFilter `json:"filter"`
	// Rate bounds the messages moved a second; 0 is no bound.
	Rate int `json:"rate,omitempty"`
}

// RedriveFilter selects the messages that meet all of its fields that are set.
type RedriveFilter struct {
	// [StartOffset, Until) is when they came into the topic.
	From    queue.Millis       `json:"from,omitempty"`
	Until   queue.Millis       `json:"until,omitempty"`
	Reason  string             `json:"reason,omitempty"`
	Key     []byte             `json:"key,omitempty"`
	Headers queue.HeaderFilter `json:"headers,omitempty"`
}

// RedriveState is the life of a redrive.
type RedriveState string

// The states of a redrive. All but the first are final.
const (
	RedriveRunning  RedriveState = "running"
	RedriveDone     RedriveState = "done"
	RedriveCanceled RedriveState = "canceled"
	RedriveFailed   RedriveState = "failed"
)

// RedriveTTL is for how long a redrive is kept after its end.
const RedriveTTL = 14 * 24 * time.Hour

// RedrivePK is the partition of a topic's redrives.
func RedrivePK(topic queue.TopicID) string { return "redrive/" + string(topic) }

// RedriveKey is the key of a redrive.
func RedriveKey(topic queue.TopicID, id string) meta.Key { return meta.Key{RedrivePK(topic), id} }

// Key implements Record.
func (r *Redrive) Key() meta.Key { return RedriveKey(r.Topic, r.ID) }

// Kind implements Record.
func (r *Redrive) Kind() meta.Kind { return meta.KindRedrive }

// ExpiresAt implements Expiring.
func (r *Redrive) ExpiresAt() queue.Millis {
	if r.State == RedriveRunning {
		return 0
	}
	return r.Modified.Add(RedriveTTL)
}

// Remaining is about how many messages it has not come to.
func (r *Redrive) Remaining() uint64 {
	if r.State == RedriveDone {
		return 0
	}
	return r.Total - min(r.Total, r.Moved+r.Unmatched+r.Skipped)
}

// Request is the record that exists while r runs.
func (r *Redrive) Request() *RedriveRequest {
	return &RedriveRequest{Topic: r.Topic, Subscription: r.Subscription, ID: r.ID}
}

// RedriveRequest names the one redrive that is running from a subscription. It lies among the rebalance requests, so the leader
// needs no further query to learn that there is none.
type RedriveRequest struct {
	Topic        queue.TopicID `json:"topic"`
	Subscription string        `json:"subscription"`
	ID           string        `json:"id"`
}

// RedriveRequests is the range of all of them.
func RedriveRequests() meta.Range {
	return meta.Range{PK: RebalancePK, From: "redrive/", To: "redrive0"}
}

// Key implements Record.
func (r *RedriveRequest) Key() meta.Key {
	return meta.Key{RebalancePK, RedrivePK(r.Topic) + "/" + r.Subscription}
}

// Kind implements Record.
func (r *RedriveRequest) Kind() meta.Kind { return meta.KindRedriveRequest }
