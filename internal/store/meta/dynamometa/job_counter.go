package dynamometa

import (
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// The attributes of a job counter, besides pk, sk, v and k. A missing one is 0.
const (
	jobsSucceeded           = "s"
	jobsDeadLettered        = "d"
	jobsDelayedDeadLettered = "y"
	jobsCancelled           = "cn"
	jobsDelayedCancelled    = "cy"
	jobsRetried             = "rt"
	jobsForeign             = "fo"
)

func encodeJobCounter(raw attrs, c *record.JobCounter) {
	raw[attrLayout] = text(layoutJobCounter)
	raw[jobsSucceeded], raw[jobsDeadLettered] = number(c.Succeeded), number(c.DeadLettered)
	raw[jobsDelayedDeadLettered] = number(c.DelayedDeadLettered)
	if c.Cancelled+c.DelayedCancelled > 0 {
		raw[jobsCancelled], raw[jobsDelayedCancelled] = number(c.Cancelled), number(c.DelayedCancelled)
	}
	if c.Retried+c.Foreign > 0 {
		raw[jobsRetried], raw[jobsForeign] = number(c.Retried), number(c.Foreign)
	}
}

func decodeJobCounter(key meta.Key, f *fields) *record.JobCounter {
	c, ok := record.JobCounterAt(key)
	if !ok {
		f.fail(attrPK)
	}
	c.Succeeded, c.DeadLettered = f.optUint(jobsSucceeded), f.optUint(jobsDeadLettered)
	c.DelayedDeadLettered = f.optUint(jobsDelayedDeadLettered)
	c.Cancelled, c.DelayedCancelled = f.optUint(jobsCancelled), f.optUint(jobsDelayedCancelled)
	c.Retried, c.Foreign = f.optUint(jobsRetried), f.optUint(jobsForeign)
	return c
}

// planAddJobs plans an update that needs no read, and creates the item if it is missing.
func planAddJobs(a record.AddJobs) *expr {
	e := &expr{}
	version := e.path(attrVersion)
	e.set = append(e.set, version+" = if_not_exists("+version+", "+e.val(versionAttr(0))+")")
	e.setTo(e.path(attrLayout), text(layoutJobCounter))
	e.addTo(jobsSucceeded, a.Succeeded)
	e.addTo(jobsDeadLettered, a.DeadLettered)
	e.addTo(jobsDelayedDeadLettered, a.DelayedDeadLettered)
	if a.Cancelled+a.DelayedCancelled > 0 {
		e.addTo(jobsCancelled, a.Cancelled)
		e.addTo(jobsDelayedCancelled, a.DelayedCancelled)
	}
	if a.Retried+a.Foreign > 0 {
		e.addTo(jobsRetried, a.Retried)
		e.addTo(jobsForeign, a.Foreign)
	}
	return e
}
