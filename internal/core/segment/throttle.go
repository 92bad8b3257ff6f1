package segment

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A split must write the head that is throttled, and has no better chance than any of a thousand retrying appends. So a
// process that finds a segment's partition hot pauses its appends to it until the current period of the clock ends. All
// processes thus leave the end of each period free, without coordination. Clocks that differ only shorten that gap.

const (
	// pausePeriod is short enough that a partition, which saves up its throughput for a second, loses none.
	pausePeriod = 500 * time.Millisecond
	// splitWait is how long commits wait for a split, from the start of throttling. If there is none by then, they fail at
	// once, because each waiting commit occupies a function.
	splitWait = 3 * time.Second
	// maxRetryAfter bounds the random time that clients are asked to wait.
	maxRetryAfter = time.Second
	// partitionUnits is DynamoDB's limit of write units a second for one partition key.
	partitionUnits = 1000
	// minRateSpan is the shortest time over which checkWriteRate averages.
	minRateSpan = 500 * time.Millisecond
	// congestedAttempt is the duration of an attempt that has conflicted with several rolls in a row.
	congestedAttempt = 100 * time.Millisecond
)

// pause stops the appends to a segment until end. The process has found the segment throttled from since on.
type pause struct {
	since, end time.Time
	cause      error
}

// pauseIfHot pauses the segment if err is caused by a hot partition, and reports whether it is.
func (c *appendCall) pauseIfHot(ctx context.Context, err error) bool {
	if _, hot := meta.AsHotPartition(err); !hot {
		return false
	}
	c.pause(err)
	if c.commit.OnHot != nil {
		c.commit.OnHot(ctx, err)
	}
	return true
}

// pause pauses the segment until the current period ends.
func (c *appendCall) pause(cause error) {
	now := c.log.clock()
	next := pause{since: now, end: now.Truncate(pausePeriod).Add(pausePeriod), cause: cause}
	if last, ok := c.log.pauses.Get(c.op.Segment); ok && now.Sub(last.end).Abs() < splitWait {
		next.since = last.since
	}
	c.log.pauses.Add(c.op.Segment, next)
}

// awaitPause waits until the segment's pause is over, if it has one. It returns Throttled if the commit must not wait.
func (c *appendCall) awaitPause(ctx context.Context) error {
	p, ok := c.log.pauses.Get(c.op.Segment)
	if !ok || c.commit.FirstAttempt != nil { // AppendEach may have made that attempt already
		return nil
	}
	left := p.end.Sub(c.log.clock())
	if left <= 0 || left > pausePeriod { // the clock may have been set back
		return nil
	}
	mayWait := c.unknown || !c.commit.FailFast && p.end.Sub(p.since) <= splitWait
	spread := c.log.ids.Jitter(pausePeriod/2) - pausePeriod/4 // over the first quarter of the next period
	if mayWait && backoff.Sleep(ctx, left+spread) == nil {
		return nil
	}
	return &queue.Error{
		Op: "append", Subject: string(c.op.Segment), Kind: queue.KindThrottled, RetryAfter: c.log.ids.Jitter(maxRetryAfter),
		Message: "the segment is overloaded", Err: p.cause,
	}
}

// checkSealedIfThrottled returns the rejection that the append would have got, if err is caused by the hot partition of a
// sealed segment. Otherwise it returns err. The appends that waited for a split would keep the old head throttled, and so
// keep each other from learning of the seal.
func (c *appendCall) checkSealedIfThrottled(ctx context.Context, err error) error {
	if _, hot := meta.AsHotPartition(err); !hot {
		return err
	}
	// The descriptor is much smaller than the head, whose read capacity the leader needs.
	if seg, _, readErr := meta.Fetch[*record.Segment](ctx, c.log.meta, c.commit.Segment.Key()); readErr != nil || seg.Sealed == 0 {
		return err
	}
	head, readErr := c.log.Head(ctx, c.op.Segment)
	if readErr != nil || !head.Sealed {
		return err
	}
	return meta.FailCondition(c.op, &meta.Item{Record: head}, meta.ReasonSealed)
}

// commitCount is a head's number of commits at some time.
type commitCount struct {
	commits uint64
	at      time.Time
}

// checkWriteRate calls OnHot if the commits of all processes exceed the partition's limit. The store tolerates that for a
// moment, which is often enough to split the segment before any request has to wait.
//
// During that moment, however, rolls follow each other and lock the head most of the time, so appends pile up in the
// driver's retries although none is throttled. If this attempt took that long, a commit with FailFast pauses the segment
// at once. A slow attempt alone is no reason, because the store may just be slow.
func (c *appendCall) checkWriteRate(ctx context.Context, head *record.Head, res meta.Result, took time.Duration) {
	if c.commit.OnHot == nil || len(head.Tail) == 0 {
		return
	}
	now := c.log.clock()
	last, known := c.log.commitCounts.Get(head.Segment)
	if !known {
		// A new segment cannot wait for a second measurement: it inherits all appends that waited for the split.
		last.at = c.commit.Segment.Created.Time()
	}
	span := now.Sub(last.at)
	hot := &meta.HotPartition{PK: record.HeadPK(head.Segment), Lasted: span}
	if c.commit.FailFast && took >= congestedAttempt && exceedsPartition(head, res, last.commits, span) {
		c.pause(hot)
	}
	if known && span.Abs() < minRateSpan {
		return
	}
	c.log.commitCounts.Add(head.Segment, commitCount{head.Load.Commits, now})
	if known && exceedsPartition(head, res, last.commits, span) {
		c.commit.OnHot(ctx, hot)
	}
}

// exceedsPartition reports whether the commits since the head had earlierCommits took more write units than a partition
// has in span.
func exceedsPartition(head *record.Head, res meta.Result, earlierCommits uint64, span time.Duration) bool {
	tailBytes, _ := encodedSizes(head, res)
	meanSize := res.Item.Size - tailBytes + tailBytes/len(head.Tail)*queue.RollRefs/2 // halfway between two rolls
	meanUnits := float64(meanSize)/meta.WriteUnitBytes + 0.5                          // each write is rounded up
	commits := float64(head.Load.Commits) - float64(earlierCommits)
	return span > 0 && commits*meanUnits/span.Seconds() > partitionUnits
}
