package produce

import (
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// indexedJobs are the jobs whose results are the messages of a batch.
type indexedJobs struct {
	sub     *record.Subscription
	segment queue.SegmentID
	// byMessage has the job of each message, in the order of the request, without its Ref and Index.
	byMessage []record.IndexedJob
}

// IndexResults makes Commit add the batch to the result index of a subscription. Its messages are the results of jobs of segment, in
// that order. It does nothing if there are none.
func (b *Prepared) IndexResults(sub *record.Subscription, segment queue.SegmentID, jobs []record.IndexedJob) {
	if len(jobs) > 0 {
		b.jobs = &indexedJobs{sub: sub, segment: segment, byMessage: jobs}
	}
}

// indexOps returns the ops that record which refs of writes have the results of the jobs.
func (b *Prepared) indexOps(writes []segmentWrite) []meta.Op {
	if b.jobs == nil {
		return nil
	}
	jobs := make([]record.IndexedJob, 0, len(b.jobs.byMessage))
	for _, w := range writes {
		for _, p := range w.parts {
			ref := p.ref()
			for i, m := range p.messages() {
				job := b.jobs.byMessage[m.pos]
				job.Ref, job.Index = ref.In(w.segment.ID), uint32(i)
				jobs = append(jobs, job)
			}
		}
	}
	stored := record.Ending{How: record.EndResultStored, Segment: b.jobs.segment, Jobs: jobs, Committed: b.plan.created}
	sub := b.jobs.sub.Bind(record.RoleResult, b.Topic().ID(), b.jobs.sub.ResultTopic) // the topic may have been created again
	return record.EndJobs(sub, meta.Key{}, b.attempt.Clock.Millis(), b.attempt.IDs, stored)
}
