package steady

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	mergeAge = queue.CompactAge
	// maxLag is the lag up to which work keeps pace. A server reports work as overdue after that time.
	maxLag = 30 * time.Minute
	// maxDiskGrowth is the most that the disk use may grow in the steady state and still count as level.
	maxDiskGrowth = 1.15
	// maxMetaGrowth is the same for meta.db, which grows in large steps.
	maxMetaGrowth = 2
	// maxDeadHours is how many hours of retried dead letters may be stored.
	maxDeadHours = 2
)

// Upkeep describes the background work in the steady state.
type Upkeep struct {
	// Merged, Repacked, Dropped and Released are messages for each message that was sent.
	Merged, Repacked, Dropped, Released float64
	// The lags say how far that work was behind its due time when it came closest, in the last third of the steady state.
	// The longest lag would say little, because only some rolls, chosen at random, ask for a merge.
	MergeLag, DropLag, ReleaseLag time.Duration
	// PeakHours is the peak disk use of the whole run, in hours of traffic. It excludes the fixed space of a server, which
	// would weigh too much against the small volume of an accelerated hour.
	PeakHours float64
	// DiskGrowth and MetaGrowth are the ratios of the last third of the steady state to the first.
	DiskGrowth, MetaGrowth float64
	// DeadHours is the peak size of the stored dead letters, in hours of retries.
	DeadHours float64
	// PackMoved is the bytes that the compaction of packs has moved.
	PackMoved            int64
	Vacuums, Checkpoints int64
}

// upkeep evaluates the samples of a whole run.
func (s series) upkeep(c *Case) Upkeep {
	steady := s.between(c.from, c.until)
	first, last := &steady[0], &steady[len(steady)-1]
	sent := float64(last.Sent - first.Sent)
	fixed := max(0, s[1].disk-s[1].Sent*messageBytes) // the first writes allocate the log and the headroom of meta.db
	u := Upkeep{
		Merged: float64(last.merged-first.merged) / sent, Repacked: float64(last.repacked-first.repacked) / sent,
		Dropped: float64(last.dropped-first.dropped) / sent, Released: float64(last.released-first.released) / sent,
		PackMoved: last.packMoved - first.packMoved, Vacuums: last.vacuums - first.vacuums, Checkpoints: last.checkpoints - first.checkpoints,
		PeakHours: float64(s.peak(func(x *sample) int64 { return x.disk })-fixed) / (sent * messageBytes / (last.at - first.at).Hours()),
	}
	u.DeadHours = float64(steady.peak(func(x *sample) int64 { return x.deadBytes })) / quietBytes * c.sampleEvery.Hours()
	third := max(1, len(steady)/3)
	early, late := steady[:third], steady[len(steady)-third:]
	u.MergeLag = s.lag(late, mergeAge, func(then, now *sample) bool { return then.Sent > now.merged })
	u.DropLag = s.lag(late, c.retention, func(then, now *sample) bool { return then.Sent > now.dropped })
	// Each copy and each drop leaves one stored copy to be released.
	u.ReleaseLag = s.lag(late, queue.GracePeriod, func(then, now *sample) bool { return then.merged+then.repacked+then.dropped > now.released })
	lifetime := c.retention + queue.GracePeriod
	// A database's files do not shrink when the rate falls, so their size for each message can rise although they have not grown.
	disk := func(x *sample) int64 { return x.disk }
	u.DiskGrowth = min(s.diskPerMessage(late, lifetime)/s.diskPerMessage(early, lifetime), float64(late.peak(disk))/float64(early.peak(disk)))
	if metaBytes := func(x *sample) int64 { return x.metaBytes }; !c.Postgres {
		u.MetaGrowth = float64(late.peak(metaBytes)) / float64(early.peak(metaBytes))
	}
	return u
}

// lag returns the shortest time in a part of the run by which the oldest unfinished work was overdue. Work is due delay after
// its cause. unfinished reports whether some of the work that was caused until then is not done now.
func (s series) lag(part series, delay time.Duration, unfinished func(then, now *sample) bool) time.Duration {
	shortest := time.Duration(math.MaxInt64)
	for i := range part {
		now := &part[i]
		oldest := slices.IndexFunc(s, func(then sample) bool { return unfinished(&then, now) })
		if oldest < 0 {
			return 0
		}
		shortest = min(shortest, max(0, now.at-s[oldest].at-delay))
	}
	return shortest
}

// diskPerMessage returns the mean disk use in a part of the run, for each message that is younger than lifetime. Unlike the
// disk use itself, it does not change with the speed of the host.
func (s series) diskPerMessage(part series, lifetime time.Duration) float64 {
	var disk, messages int64
	for i := range part {
		disk += part[i].disk
		messages += part[i].Sent - s[s.nearest(part[i].at-lifetime)].Sent
	}
	return float64(disk) / float64(messages)
}

// Validate returns an error unless every kind of background work has run and kept pace with the traffic. Otherwise the result
// does not describe a steady state.
func (r *Result) Validate() error {
	var errs []error
	require := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	c, u := &r.Case, &r.Upkeep
	rate := float64(c.load.Rate)
	require(r.Steady.Rate >= 0.95*rate, "the server took only %.0f of %.0f messages a second", r.Steady.Rate, rate)
	require(u.Dropped > 0 && u.DropLag <= maxLag, "retention is %.0f minutes behind", u.DropLag.Minutes())
	require(u.Released > 0 && u.ReleaseLag <= maxLag, "garbage collection is %.0f minutes behind", u.ReleaseLag.Minutes())
	require(u.DiskGrowth <= maxDiskGrowth, "the disk use has grown by a factor of %.2f", u.DiskGrowth)
	require(u.MetaGrowth <= maxMetaGrowth, "meta.db has grown by a factor of %.2f", u.MetaGrowth)
	require(u.DeadHours <= maxDeadHours, "the retried dead letters of %.1f hours are stored", u.DeadHours)
	if c.Queue {
		return errors.Join(errs...)
	}
	if c.merges {
		require(u.Merged > 0 && u.MergeLag <= maxLag, "merging is %.0f minutes behind", u.MergeLag.Minutes())
		require(u.Repacked > 0, "nothing was repacked")
	} else {
		require(u.Merged == 0, "large batches were merged")
	}
	if c.Postgres {
		require(u.Vacuums > 0, "no table was vacuumed")
		require(u.Checkpoints > 0, "there was no checkpoint")
	} else {
		require(u.PackMoved > 0, "no pack was compacted")
	}
	return errors.Join(errs...)
}
