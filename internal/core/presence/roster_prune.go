package presence

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// pruneInterval is the shortest time between two calls of prune.
	pruneInterval = 5 * time.Minute
	// abandonedAfter is how long after its last write a roster is deleted by another server. If its own server was merely
	// idle, that server's next write restores it.
	abandonedAfter = 5 * time.Minute
	// departedAfter is how long a consumer without requests stays in a roster. It is long, so that a worker that polls rarely,
	// or reaches many servers in turn, does not keep leaving and joining.
	departedAfter = time.Hour
)

// prune keeps the rosters small. It archives and then removes the departed consumers of this server, and the abandoned rosters
// of others. Each step is idempotent, so servers need not coordinate, and the next call continues after a failure.
func (t *Tracker) prune(ctx context.Context, now queue.Millis) error {
	ctx, cancel := context.WithTimeout(ctx, rosterInterval) // the next write must not be late
	defer cancel()
	stored, err := readRosters(ctx, t.deps.Meta)
	if err != nil {
		return err
	}
	index := indexRosters(stored)
	for _, r := range t.own.rosters {
		if err := t.removeDeparted(ctx, r, index, now); err != nil {
			return err
		}
	}
	for _, r := range stored {
		if t.own.owns(r.times.ID) || now.Sub(r.times.Written).Abs() < abandonedAfter {
			continue
		}
		if err := t.removeAbandoned(ctx, r, index, now); err != nil {
			return err
		}
	}
	return nil
}

func (t *Tracker) removeDeparted(ctx context.Context, r *roster, index rosterIndex, now queue.Millis) error {
	departed := slices.DeleteFunc(slices.Clone(r.members), func(m *member) bool { return now.Sub(m.Seen).Abs() < departedAfter })
	entries := make([]entry, len(departed))
	for i, m := range departed {
		entries[i] = m.entry
	}
	if err := t.archive(ctx, entries, index, now); err != nil {
		return err
	}
	for _, m := range departed {
		t.own.remove(m)
	}
	return nil
}

func (t *Tracker) removeAbandoned(ctx context.Context, r storedRoster, index rosterIndex, now queue.Millis) error {
	if err := t.archive(ctx, r.entries, index, now); err != nil {
		return err
	}
	err := meta.Commit(ctx, t.deps.Meta,
		meta.Delete{Key: r.times.Key(), Kind: meta.KindRosterTimes, If: meta.At(r.timesVersion)},
		meta.Delete{Key: record.RosterKey(r.times.ID), Kind: meta.KindRoster})
	if _, failed := meta.AsConditionFailed(err); failed {
		return nil // its server has written it again, or a third server has deleted it
	}
	return err
}

// archive merges entries into the records of their subscriptions. It skips a consumer for which a roster has a later time, so
// the workers that continue after a server's restart cause no writes.
func (t *Tracker) archive(ctx context.Context, entries []entry, index rosterIndex, now queue.Millis) error {
	bySub := rosterIndex{}
	for _, e := range entries {
		supersedes := func(c record.Consumer) bool { return c.Name == e.Name && c.Seen > e.Seen && isListed(c, now) }
		if isListed(e.Consumer, now) && !slices.ContainsFunc(index[e.sub], supersedes) {
			bySub[e.sub] = append(bySub[e.sub], e.Consumer)
		}
	}
	subs := slices.Sorted(maps.Keys(bySub))
	return parallel.Try(len(subs), func(i int) error {
		if err := t.save(ctx, subs[i], bySub[subs[i]]); !queue.Is(err, queue.KindCorrupt) { // a retry cannot repair a damaged record
			return err
		}
		return nil
	})
}
