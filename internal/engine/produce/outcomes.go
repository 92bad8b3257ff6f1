package produce

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// patience is how often a call waits for the outcome of another's commit before it fences it: a quarter of a second in all.
	// Fencing at once is as safe, but racing calls would keep each other from finishing.
	patience = 6
	// abandonedAfter is the age of a commit that nobody waits for.
	abandonedAfter = 2 * time.Second
)

// outcomes finds out what became of commits. Those that are not over after so many waits are fenced.
func (c *call) outcomes(ctx context.Context, commits []record.DedupCommit, waits int) (map[record.DedupCommit]*record.DedupOutcome, error) {
	out := make(map[record.DedupCommit]*record.DedupOutcome, len(commits))
	young := func(commit record.DedupCommit) bool { return c.Clock.Millis().Sub(commit.Created) < abandonedAfter }
	for n := 0; ; n++ {
		keys := make([]meta.Key, len(commits))
		for i, commit := range commits {
			keys[i] = commit.Outcome(c.topic.ID()).Key()
		}
		items, err := c.getAll(ctx, keys)
		if err != nil {
			return nil, err
		}
		for i, item := range items {
			out[commits[i]], _ = item.Record.(*record.DedupOutcome)
		}
		commits = slices.DeleteFunc(commits, func(commit record.DedupCommit) bool { return out[commit] != nil })
		if n == waits || !slices.ContainsFunc(commits, young) || roundBackoff.Wait(ctx, n, c.IDs.Jitter) != nil {
			break
		}
	}
	for _, commit := range commits {
		outcome := commit.Outcome(c.topic.ID())
		var err error
		if commit.Segment != "" { // delayed entries are put together with their outcome, so an empty one fences them
			outcome.Offset, outcome.Stored, err = c.fenceCommit(ctx, commit)
		}
		if err == nil {
			out[commit], err = c.putOutcome(ctx, outcome)
		}
		if err != nil {
			return nil, err
		}
	}
	return out, nil
}

// putOutcome gives the outcome that counts: the first that was put.
func (c *call) putOutcome(ctx context.Context, outcome *record.DedupOutcome) (*record.DedupOutcome, error) {
	_, err := c.Meta.Apply(ctx, meta.Put{Record: outcome, If: meta.Absent(), Version: meta.NewVersion(c.IDs)})
	if r, refused := meta.AsConditionFailed(err); refused && r.Current != nil {
		if first, ok := r.Current.Record.(*record.DedupOutcome); ok {
			return first, nil
		}
	}
	return outcome, err
}

// fenceCommit keeps a commit out of its segment, or says where it is. It need not find one whose outcome has been put.
func (c *call) fenceCommit(ctx context.Context, commit record.DedupCommit) (first queue.Offset, stored bool, _ error) {
	done, err := c.Log.Append(ctx, segment.Commit{
		Segment: &record.Segment{ID: commit.Segment, Epoch: commit.Epoch}, FenceEpoch: commit.FenceEpoch, Producer: &commit.Producer,
		At: c.Clock.Millis(), Deadline: c.deadline,
	})
	switch {
	case err == nil && done.Count > 0:
		return done.Offset, true, nil
	case queue.Is(err, queue.KindNotFound), err != nil && queue.CodeOf(err) == queue.CodeSequenceOutOfOrder:
		return 0, false, nil
	case err != nil && !outdated(err): // a head that refuses the fence for that refuses the commit, too
		return 0, false, err
	}
	head, err := c.Log.Head(ctx, commit.Segment)
	if err != nil {
		return 0, false, err
	}
	names, err := c.Log.ProducersOf(ctx, head, commit.Producer.ID)
	if last, _ := names.Get(commit.Producer.ID); err != nil || last.Sequence == commit.Producer.Number && last.Count > 0 {
		return last.First, err == nil, err
	}
	if c.Clock.Millis().Sub(commit.Created) < queue.ProducerWindow-queue.ClockSlack {
		return 0, false, nil
	}
	// The segment may have forgotten the producer.
	for loc, err := range c.Log.Since(ctx, head, commit.Created) {
		switch {
		case err != nil, loc.Ref.Created.Sub(commit.Created) > queue.MaxCommitDelay+queue.ClockSlack:
			return 0, false, err
		case loc.Ref.ID == commit.Ref && loc.Ref.First == commit.First:
			return loc.Offset, true, nil
		}
	}
	return 0, false, nil
}

// getAll reads any number of records.
func (c *call) getAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	items, chunks := make([]meta.Item, len(keys)), slices.Collect(slices.Chunk(keys, meta.MaxGetKeys))
	return items, inParallel(len(chunks), maxParallel, func(i int) error {
		some, err := c.Meta.GetAll(ctx, chunks[i])
		copy(items[i*meta.MaxGetKeys:], some)
		return err
	})
}

// inParallel calls do with 0 to n-1, for up to width of them at once. After an error it begins no more.
func inParallel(n, width int, do func(int) error) error {
	if n == 1 {
		return do(0)
	}
	errs := make([]error, min(n, width))
	var taken atomic.Int64
	var wg sync.WaitGroup
	for worker := range errs {
		wg.Go(func() {
			for i := int(taken.Add(1)); i <= n; i = int(taken.Add(1)) {
				if errs[worker] = do(i - 1); errs[worker] != nil {
					taken.Store(int64(n))
					return
				}
			}
		})
	}
	wg.Wait()
	return cmp.Or(errs...)
}
