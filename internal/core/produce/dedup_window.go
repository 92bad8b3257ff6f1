package produce

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A dedup window begins when its message is published. Forwards and outboxes store a message later than that, so the
// messages of one ID can arrive in any order of their times, and one batch can span several windows.
//
// The ID's own record has its latest window, which is all that a direct send needs. Each earlier window is archived in a
// record of its own, which is named after the ID and a time bucket. A bucket is as long as a window, so at most one
// window begins in it. Only a message that was published before the latest window reads the archive.

// published returns the Message.Published of a message, or 0 for a direct send.
func (d *deduplicator) published(pos int) queue.Millis {
	if d.req.published == nil {
		return 0
	}
	return d.req.published[pos]
}

// inWindow reports whether rec makes the message at pos a duplicate, provided that its commit has succeeded.
func (d *deduplicator) inWindow(rec *record.Dedup, pos int) bool {
	switch at := d.published(pos); {
	case d.isOwn(rec, pos):
		return true
	case d.isPurged(rec), !rec.HasWindow(), d.plan.results[pos].neverDuplicate:
		return false
	case at == 0: // Until limits the effect of a publisher whose clock is ahead
		return d.source(pos).at < min(rec.WindowEnd(), rec.Commit.Until)
	default:
		return at < rec.WindowEnd() && rec.Published() < at.Add(d.plan.times.DedupWindow)
	}
}

// isOwn reports whether another attempt of a message's request is known to have written rec. See record.Dedup.RequestID.
func (d *deduplicator) isOwn(rec *record.Dedup, pos int) bool {
	return rec.RequestID != 0 && rec.RequestID == d.source(pos).requestID
}

// isPurged reports whether rec was stored before Request.DedupSince. That time is ignored if the clock was set back to
// before it, because new records would otherwise be ignored too.
func (d *deduplicator) isPurged(rec *record.Dedup) bool {
	return rec.Commit.Created < d.req.dedupSince && d.plan.created >= d.req.dedupSince
}

// archiveHash returns the name of the record that archives a window of an ID, if that window begins at the given time.
func (d *deduplicator) archiveHash(hash string, begin queue.Millis) string {
	window := max(d.plan.times.DedupWindow.Milliseconds(), 1)
	return record.DedupHash(nil, fmt.Appendf(nil, "%s/%d/%d", hash, window, int64(begin)/window))
}

// findArchivedDuplicates sets the results of the messages that are duplicates within an earlier window of their ID.
func (d *deduplicator) findArchivedDuplicates(ctx context.Context) error {
	window := d.plan.times.DedupWindow
	_, err := d.findDuplicatesUnder(ctx, outcomeWaits, func(pos int) []string {
		hash, at := d.hashes[pos], d.published(pos)
		if latest, ok := d.existing[hash].Record.(*record.Dedup); !ok || at == 0 || at >= latest.Published() {
			return nil
		}
		return []string{d.archiveHash(hash, at.Add(-window)), d.archiveHash(hash, at), d.archiveHash(hash, at.Add(window))}
	})
	return err
}

// omitRepeats marks the pending messages that are duplicates of earlier pending ones. It must follow the search for stored
// originals, because a message that is itself a duplicate begins no window.
func (d *deduplicator) omitRepeats() {
	accepted := make(map[string][]queue.Millis)
	for pos, hash := range d.hashes {
		if !d.pending[pos] || hash == "" || d.plan.results[pos].neverDuplicate {
			continue
		}
		at := cmp.Or(d.published(pos), d.plan.created)
		if slices.ContainsFunc(accepted[hash], func(other queue.Millis) bool { return at.Sub(other).Abs() < d.plan.times.DedupWindow }) {
			d.pending[pos] = false
		} else {
			accepted[hash] = append(accepted[hash], at)
		}
	}
}

// reservationsOf returns the puts for the round's messages with one dedup ID. It rewrites the ID's own record even if the
// latest window stays the same, so that the record's version also guards the archive against concurrent writers.
func (r *dedupRound) reservationsOf(hash string, positions []int) (reservation meta.Put, archive []meta.Op) {
	d := r.dedup
	reservation = meta.Put{If: meta.Absent(), Version: meta.NewVersion(r.IDs)}
	var windows []*record.Dedup
	if stored, ok := d.existing[hash].Record.(*record.Dedup); ok {
		reservation.If = meta.At(d.existing[hash].Version)
		if d.keepsWindow(stored, positions) {
			windows = append(windows, stored)
		}
	}
	for _, pos := range positions {
		windows = append(windows, r.records[pos])
	}
	if d.published(positions[0]) != 0 { // a direct send always begins the latest window
		slices.SortFunc(windows, func(a, b *record.Dedup) int { return cmp.Compare(a.Published(), b.Published()) })
	}
	reservation.Record = r.withSharedName(windows[len(windows)-1], positions)

	for _, window := range slices.Backward(windows[:len(windows)-1]) {
		archived := *window
		archived.Hash, archived.Waiting = d.archiveHash(hash, window.Published()), nil
		// Two windows can begin in one bucket if the topic's window has been extended.
		if len(archive) == 0 || archive[len(archive)-1].Target() != archived.Key() {
			archive = append(archive, meta.Put{Record: &archived, If: meta.Any(), Version: meta.NewVersion(r.IDs)})
		}
	}
	return reservation, archive
}

// keepsWindow reports whether a stored window is still needed once the messages at the given positions are stored. A topic
// with only direct sends does not pay for an archive.
func (d *deduplicator) keepsWindow(stored *record.Dedup, positions []int) bool {
	if d.req.replacements != nil || !stored.HasWindow() {
		return false
	}
	aborted := slices.ContainsFunc(positions, func(pos int) bool { return d.inWindow(stored, pos) })
	onlyDirect := d.published(positions[0]) == 0 && stored.Published() == stored.Commit.Created
	return !aborted && !onlyDirect && !d.isPurged(stored) && stored.Commit.Expires() > d.plan.created
}
