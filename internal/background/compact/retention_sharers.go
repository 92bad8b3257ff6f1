package compact

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Where requests are paid nothing is repacked, so a dead letter or a delayed job could keep the large bodies of the jobs that were sent
// with it. A pass that releases a part of such an object therefore has them copied out.

// noteReleased notes that the pass drops a ref.
func (rp *retentionPass) noteReleased(r *record.Ref) {
	isLarge := isMerged(r.Object) || r.Len >= largeBodyBytes
	rp.releasedShared = rp.releasedShared || rp.PaidCalls && r.Kind == record.RefBatch && r.Total > 1 && isLarge
}

// sharersInterval is the time between two searches of a job queue's dead letters and delayed jobs for objects that they keep.
const sharersInterval = time.Hour

// sharersProgress is what a process remembers of those searches.
type sharersProgress struct {
	at      queue.Millis
	pending bool
}

// copySharers has the dead letters and delayed jobs of a job queue copied out of the large objects that the pass has released.
func (rp *retentionPass) copySharers(ctx context.Context) error {
	last, _ := rp.sharers.Get(rp.topic.ID)
	if !rp.releasedShared && !last.pending || !rp.topic.FreesFinishedJobs() {
		return nil
	}
	rp.sharers.Add(rp.topic.ID, sharersProgress{at: last.at, pending: true})
	if due := last.at.Add(sharersInterval); last.at <= rp.now && rp.now < due {
		rp.requestPass(due)
		return nil
	}
	for _, sub := range rp.subs {
		if dead := sub.Reference(record.RoleDeadLetter).ID; sub.JobQueue && dead != "" {
			work := &record.RetentionWork{Due: rp.now.Add(rp.freeInterval()), Topic: dead}
			if _, err := rp.Meta.Apply(ctx, meta.Put{Record: work, Version: meta.NewVersion(rp.IDs)}); err != nil {
				return err
			}
		}
	}
	_, err := rp.repackDelayed(ctx, rp.topic, func() error { return rp.checkYield(ctx) })
	if ignoreOutOfTime(err) == nil { // the rest of a very long index is promoted later, and waits until then
		rp.sharers.Add(rp.topic.ID, sharersProgress{at: rp.now})
	}
	return ignoreOutOfTime(err)
}
