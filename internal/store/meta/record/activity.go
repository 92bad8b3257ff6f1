package record

import (
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Activity is an entry of the activity index, which tells the background tasks what needs their attention. Package activity
// describes the protocol.
type Activity struct {
	// Subject is a topic's ID, or the reserved name of work that belongs to no topic.
	Subject queue.TopicID `json:"subject"`
	// Name is a current or former name of the topic, or empty if the writer knew none.
	Name string `json:"name,omitempty"`
	// Due is when the subject needs its next visit.
	Due queue.Millis `json:"due"`
	// Writes to the subject may begin from Since until Until without another change of this record.
	Since queue.Millis `json:"since,omitempty"`
	Until queue.Millis `json:"until,omitempty"`
	// AffectsOthersUntil is like Until, for the writes that can keep other topics from appending to this one.
	AffectsOthersUntil queue.Millis `json:"affects_others_until,omitempty"`
}

// ActivityPK is the partition of the activity index.
const ActivityPK = "activity"

// ActivityKey returns the key of a subject's entry.
func ActivityKey(subject queue.TopicID) meta.Key {
	return meta.Key{PK: ActivityPK, SK: string(subject)}
}

// Key implements meta.Record.
func (a *Activity) Key() meta.Key { return ActivityKey(a.Subject) }

// Kind implements meta.Record.
func (a *Activity) Kind() meta.Kind { return meta.KindActivity }
