package overview

import "time"

// docs/reference/metrics.md and docs/internals/feature-mechanics.md state the bounds in this file.
const (
	// maxNames bounds the names of topics and links that a listing reads.
	maxNames = 20_000
	// maxSubscriptions bounds the subscriptions of a view.
	maxSubscriptions = 20_000
	// maxDelayed bounds the delayed messages that a check counts in a topic.
	maxDelayed = 10_000
	// refreshTimeout aborts a refresh, and the wait for another caller's refresh.
	refreshTimeout = 5 * time.Second
	// timeoutBackoff is the minimum time until a check that timed out is repeated. Without it, one topic that hangs would
	// use up every refresh.
	timeoutBackoff = time.Minute
	// A view that has not been used for viewTTL is dropped by a refresh of another view, at most every pruneInterval.
	viewTTL       = time.Hour
	pruneInterval = time.Minute

	// concurrency is the number of topics or batches that a refresh reads at a time, unless calls are paid.
	concurrency = 4
	// The services remember something about each topic that they read. Their topic cache, which saves only the repeated reads
	// of a dead-letter topic, is emptied after cachedTopics checks. After checksPerServices they are replaced altogether.
	cachedTopics      = 200
	checksPerServices = 1_000
	// maxUnfinished bounds the views that wait for Cache.Run.
	maxUnfinished = 16
	// auditRows is the number of quiet rows that a refresh checks although they could be confirmed.
	auditRows = 20
	// Topics that are not quiet are checked at a rate of about checksPerSecond, but all are due after maxCheckInterval.
	checksPerSecond  = 100
	maxCheckInterval = 25 * time.Second
	// watchedWithin is the age of its values up to which a topic counts as watched.
	watchedWithin = 2 * time.Minute

	// quietTopicSeries and quietSubscriptionSeries bound the topics and subscriptions that have series without being active.
	quietTopicSeries        = 1_000
	quietSubscriptionSeries = 2_000
	// activeFor is how long a topic keeps its series after its last message or problem, so that an autoscaler sees the
	// backlog reach 0 and stay there.
	activeFor = 15 * time.Minute
)

// limits bound the size of a view and the cost of refreshing it.
type limits struct {
	// subscriptions bounds what the view shows. It shows the first ones by name.
	subscriptions int
	// paid means that store calls cost money. Only then does calls apply.
	paid bool
	// calls and duration are the full budget of a refresh. When either is used up, it starts no further check.
	calls    int
	duration time.Duration
	// refill is how long a budget that was used up takes to become full again. It does not apply to scrapes, whose
	// frequency the operator sets.
	refill time.Duration
	// interval is the minimum time between two checks of a row that is not known to have changed.
	interval time.Duration
	// quietInterval, if calls are paid, is the time in which at most quietTopicSeries quiet topics are checked.
	quietInterval time.Duration
}

func pageLimits(paid bool) limits {
	if paid {
		return limits{subscriptions: maxSubscriptions, paid: true, calls: 500, duration: 3 * time.Second, refill: 20 * time.Second, interval: 15 * time.Second}
	}
	return limits{subscriptions: maxSubscriptions, duration: time.Second, refill: 2 * time.Second, interval: time.Second}
}

func scrapeLimits(paid bool) limits {
	if paid {
		return limits{subscriptions: maxSubscriptions, paid: true, calls: 2_000, duration: 2 * time.Second, interval: time.Minute, quietInterval: time.Minute}
	}
	return limits{subscriptions: maxSubscriptions, duration: 2 * time.Second}
}

// intervals are the minimum times between two reads of a quiet topic's heads, and of its name and settings.
type intervals struct{ heads, settings time.Duration }

// intervals grow with each 1,000 names after the first. Settings take longest to decode, and their changes are usually
// reported. Their limit makes them due at every scrape if that comes once a minute.
func (v *view) intervals() intervals {
	heads := time.Duration(max(0, v.pages-1)) * 2 * time.Second
	return intervals{heads: min(heads, maxCheckInterval), settings: min(3*heads, 50*time.Second)}
}
