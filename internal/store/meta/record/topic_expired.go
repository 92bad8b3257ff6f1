package record

import (
	"encoding/json"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// rememberExpiredDelayedFor is how long after the last loss an ExpiredDelayed applies.
const rememberExpiredDelayedFor = 24 * time.Hour

// ExpiredDelayed describes the delayed messages that promotions have recently dropped because their time to live had ended.
// They never reach a segment, so nothing else shows the loss. Only diagnosis reads it.
type ExpiredDelayed struct {
	// Messages is a lower bound of their number.
	Messages uint64 `json:"messages"`
	// Last is when a promotion stored this value, and Since is when the episode of losses began that lasted until then.
	Last  queue.Millis `json:"last"`
	Since queue.Millis `json:"since"`
}

// ExpiredDelayed returns the stored value, or zero if it is missing, malformed or outdated, or comes from a wrong clock.
func (t *Topic) ExpiredDelayed(now queue.Millis) (x ExpiredDelayed) {
	stored := t.Advisory.Get(expiredDelayedTag)
	if stored == "" || json.Unmarshal([]byte(stored), &x) != nil {
		return ExpiredDelayed{}
	}
	if x.Last <= now.Add(-rememberExpiredDelayedFor) || x.Last > now.Add(queue.ClockSlack) {
		return ExpiredDelayed{}
	}
	return x
}

// AddExpiredDelayed adds messages that were dropped at now.
func (t *Topic) AddExpiredDelayed(messages uint64, now queue.Millis) error {
	x := t.ExpiredDelayed(now)
	encoded, err := json.Marshal(ExpiredDelayed{Messages: x.Messages + messages, Last: now, Since: EpisodeStart(x.Since, x.Last, now)})
	if err != nil {
		return err
	}
	t.Advisory, err = t.Advisory.With(expiredDelayedTag, string(encoded))
	return err
}
