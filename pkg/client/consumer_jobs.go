package client

// This file has what a Consumer does only for the jobs of a job queue. See jobWatch.

import (
	"context"
	"errors"
)

// finishCancelled settles a cancelled job whose handler has returned err, or has not started. Until then, the job counts towards its key's limit.
func (r *consumerRun) finishCancelled(s *slot, d *delivery, err error, lost bool) {
	if stop, ok := errors.AsType[*StopError](err); ok {
		r.fail(stop.Err)
	}
	if !lost {
		r.acknowledge(d)
		return
	}
	r.options.OnResult(d.message, ErrJobCancelled)
	r.releaseFollowers(s, "")
}

// sendExtension extends the claims of messages, which either all belong to a job queue or do not.
func (l *leases) sendExtension(ctx context.Context, ds []*delivery) ([]error, error) {
	if jobs := watchedJobs(ds); len(jobs) == len(ds) {
		return l.watch.extend(ctx, jobs, l.visibility)
	}
	return l.c.client.Extend(ctx, l.c.topic, l.c.subscription, receiptsOf(ds), l.visibility)
}

func watchedJobs(ds []*delivery) (jobs []*watchedJob) {
	for _, d := range ds {
		if d.result.job != nil {
			jobs = append(jobs, d.result.job)
		}
	}
	return jobs
}
