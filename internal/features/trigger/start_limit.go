package trigger

import (
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// startTime is how long a job may take to start before it counts as waiting at its target.
	startTime = time.Second
	// minCheckPause is the time between two raises of the limit while the target starts its jobs.
	minCheckPause = 2 * startTime
	// A lowered limit holds for a quarter of the job timeout, within these bounds.
	minHold, maxHold = 2 * minCheckPause, time.Minute
	// doubtHolds prolongs the hold if a retry has found no room, so that the next one gets the place of a job that ends.
	doubtHolds = 4 * refusedHolds
)

func holdOf(jobTimeout time.Duration) time.Duration { return min(max(jobTimeout/4, minHold), maxHold) }

// startCounts sorts the claims of a count by whether their jobs have started.
type startCounts struct {
	// started, recent and waiting add up to the live claims. A recent job was handed over less than startTime ago.
	started, recent, waiting int
	// overtaken counts the waiting jobs after which another was handed over and has started. They are in nobody's way.
	overtaken int
	// capacity is how many jobs the target has run at once: those that have started, or those that were running when another did.
	capacity int
	missed   consume.MissedJobs
}

// countStarts counts jobs. recorded is when a job was handed over that is known to have started.
func countStarts(jobs map[queue.MessageID]consume.JobClaim, recorded, now queue.Millis) (c startCounts) {
	lastStarted := recorded
	for _, j := range jobs {
		if j.Unstarted {
			continue
		}
		c.started++
		lastStarted = max(lastStarted, j.HandedOver)
		if recorded.Sub(j.HandedOver) >= startTime { // counts rarely see a short job
			c.capacity = max(c.capacity, 1) + 1
		}
	}
	c.capacity = max(c.capacity, c.started)
	for _, j := range jobs {
		switch {
		case !j.Unstarted:
		case now.Sub(j.HandedOver) < startTime:
			c.recent++
		case lastStarted.Sub(j.HandedOver) >= startTime:
			c.waiting++
			c.overtaken++
		default:
			c.waiting++
		}
	}
	return c
}

// startLimit lowers the concurrency of an asynchronous trigger whose jobs time out before their start. That takes a job timeout, which
// may be hours, so unlike refusalLimit it does not take the absence of refusals for room, but looks at the jobs that have started.
type startLimit struct {
	view *triggerView
	record.StartLimit
	// starts is that of the last state that was read.
	starts record.TriggerStarts
}

// apply returns how many of the given jobs the limit allows.
func (l *startLimit) apply(jobs int) int {
	if l.Limit == 0 {
		return jobs
	}
	return min(jobs, l.Limit)
}

// targetStarts reports whether the target has started a job under the current config.
func (l *startLimit) targetStarts() bool { return l.starts.Modified >= l.view.sub.Trigger.Modified }

// refusedRecently reports whether the dispatcher must know the target's room, because it may hand over a job that was refused.
func (l *startLimit) refusedRecently(now queue.Millis) bool {
	return refusedRecently(&l.starts, l.view.config.JobTimeout, now)
}

// watches reports whether the start of a job that is handed over now may be news.
func (l *startLimit) watches(now queue.Millis) bool {
	return !l.targetStarts() || l.starts.RefusingSince != 0 || l.refusedRecently(now)
}

// isNewRefusal reports whether the timeout of a job that was handed over at the given time lowers the limit. It does not if the limit
// has been lowered since. Otherwise a few lost events would drive it down to the smallest of many counts. 0 stands for no job.
func (l *startLimit) isNewRefusal(handedOver queue.Millis) bool {
	return handedOver != 0 && l.targetStarts() && handedOver >= max(l.LoweredAt, l.view.sub.Trigger.Modified)
}

func (l *startLimit) checkDue(now queue.Millis) bool {
	return l.Limit != 0 && elapsed(l.CheckAt.Add(-l.Pause), l.Pause, now)
}

// needsCount reports whether the next count will change the limit.
func (l *startLimit) needsCount(now queue.Millis) bool {
	return l.isNewRefusal(l.starts.Refused) || l.checkDue(now)
}

// update applies a count.
func (l *startLimit) update(c startCounts, now queue.Millis) {
	if l.isNewRefusal(max(l.starts.Refused, c.missed.HandedOver)) {
		hold := holdOf(l.view.config.JobTimeout)
		if c.started > 0 && (c.missed.InDoubt || l.isNewRefusal(l.starts.Doubted)) {
			hold *= doubtHolds
		}
		l.StartLimit = record.StartLimit{
			Limit: max(1, c.started+c.recent), LoweredAt: max(now, l.starts.Refused+1, c.missed.HandedOver+1), Capacity: c.capacity,
		}
		l.checkAfter(hold, now)
		return
	}
	if l.LoweredAt != 0 && c.capacity > l.Capacity {
		l.Capacity, l.Grown = c.capacity, true
	}
	if l.checkDue(now) {
		l.check(c, now)
	}
}

// check raises the limit quickly while the target keeps up. Otherwise it does so ever more rarely, because the jobs that wait may have
// been lost.
func (l *startLimit) check(c startCounts, now queue.Millis) {
	switch hold := holdOf(l.view.config.JobTimeout); {
	case c.waiting == 0 || l.Grown:
		l.raise(minCheckPause, now)
	case l.Pause >= hold:
		l.raise(min(2*l.Pause, l.view.config.JobTimeout), now)
	default:
		l.checkAfter(min(2*l.Pause, hold), now)
	}
}

// raise raises the limit by an eighth, and removes it once it reaches the concurrency.
func (l *startLimit) raise(pause time.Duration, now queue.Millis) {
	l.Limit += 1 + l.Limit/8
	l.Grown = false
	l.checkAfter(pause, now)
	if l.Limit >= l.view.config.Concurrency {
		l.StartLimit = record.StartLimit{LoweredAt: l.LoweredAt, Capacity: l.Capacity}
	}
}

func (l *startLimit) checkAfter(pause time.Duration, now queue.Millis) {
	l.Pause, l.CheckAt = pause, now.Add(pause)
}
