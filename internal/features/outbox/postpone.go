package outbox

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/quota"
)

const (
	minPostponement = 100 * time.Millisecond
	maxPostponement = 5 * time.Second
	// slowFailureFactor keeps a topic that fails slowly, again and again, from taking most of the drain's time.
	slowFailureFactor = 5
)

// postponements holds the names of topics that have failed for a temporary reason. Their rows stay in the outbox, and are
// left out of batches for a while.
type postponements map[string]postponement

type postponement struct {
	until time.Time
	pause time.Duration
	cause error
	// topic is nil if it could not be opened.
	topic *catalog.Map
}

// add postpones all names of a topic until the same time, which keeps the order between them.
func (p postponements) add(topic *catalog.Map, names []string, began, now time.Time, cause error) {
	took := min(now.Sub(began), callTimeout)
	pause := max(minPostponement, 2*took)
	if last, ok := p[names[0]]; ok {
		pause = max(min(2*last.pause, maxPostponement), slowFailureFactor*took)
	}
	for _, name := range names {
		p[name] = postponement{until: now.Add(pause), pause: pause, cause: cause, topic: topic}
	}
}

// names returns the names to skip. It forgets those that have had no rows since their pause ended.
func (p postponements) names(now time.Time) (skip []string) {
	for name, entry := range p {
		if now.Before(entry.until) {
			skip = append(skip, name)
		} else if now.Sub(entry.until) > time.Minute {
			delete(p, name)
		}
	}
	return skip
}

// fullTopics returns, under each of their names, the topics that have refused rows for lack of space.
func (p postponements) fullTopics() map[string]*catalog.Map {
	full := make(map[string]*catalog.Map)
	for postponed, entry := range p {
		if entry.topic == nil || !quota.IsFull(entry.cause) {
			continue
		}
		for _, name := range append([]string{postponed, entry.topic.Name}, entry.topic.Topic.Links...) {
			full[name] = entry.topic
		}
	}
	return full
}

// err describes one of the postponed topics, or returns nil.
func (p postponements) err() error {
	if len(p) == 0 {
		return nil
	}
	name := slices.Min(slices.Collect(maps.Keys(p)))
	return fmt.Errorf("rows for the topic %q are waiting: %w", name, p[name].cause)
}
