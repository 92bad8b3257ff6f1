package delay

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxAppendRefs is how many refs a head accepts at once if it has been rolled on time.
	maxAppendRefs = queue.MaxAppendRefs
	// maxAppendBytes bounds the keys and headers in the refs of one append, because a head is a single record.
	maxAppendBytes = 64 << 10
)

// maxDropped bounds the expired runs that a chunk lists in its garbage record, which can hold no more. If thousands of
// cancellations have cut an entry into more runs, its bytes are never deleted.
const maxDropped = 2000

// dueEntry is a due entry and the version at which it was read.
type dueEntry struct {
	entry   *record.Delayed
	version meta.Version
}

// sharesMessage reports whether both entries contain the same message.
func (w *dueEntry) sharesMessage(other *dueEntry) bool {
	moved, e := w.entry, other.entry
	if moved.Home == nil {
		moved, e = e, moved
	}
	switch {
	case moved.Home == nil:
		return false
	case e.Home != nil:
		return *e.Home == *moved.Home
	default:
		return e.ID == moved.Home.Entry && !isRemoved(e, moved.Home.Index)
	}
}

// chunk is one transaction of a promotion. The ops on entries and redirects come before the appends, because a failed
// condition names the first failing op, and a changed entry is the cause that matters most.
type chunk struct {
	ops []meta.Op
	// indexOps is the number of leading ops that write entries and redirects.
	indexOps int
	// parts is how many due parts the chunk takes whole.
	parts int
	// shortened is the entry of which the chunk takes only the runs in taken, if there is one. rest is what remains of it.
	shortened, rest *dueEntry
	taken           []run
	// messages is the number of messages that are appended.
	messages int
	// dropped are the runs that have expired.
	dropped []record.Run

	// jobIndex has the ops that record the promotion for lookups of results, which last for jobIndexLifetime.
	jobIndex         []meta.Op
	jobIndexLifetime time.Duration

	// namesJobs says that the refs get the delayed IDs of their messages.
	namesJobs bool
	// fenceEpoch is the fence epoch of the appends.
	fenceEpoch uint64
	appends    map[queue.SegmentID]*pendingAppend
	order      []*pendingAppend
}

// pendingAppend is the append to one segment, with the length of the keys and headers in its refs.
type pendingAppend struct {
	op    record.Append
	bytes int
}

// run is a part of an entry that goes to one segment as one ref.
type run struct {
	first, count int
	segment      *record.Segment
}

// newChunk returns a chunk with as many due parts as fit, and at least some runs of the first. A part that fits into
// no chunk, for example because it spans more segments than a transaction can touch, is promoted in several.
func (p *promotion) newChunk(due []duePart) *chunk {
	c := &chunk{fenceEpoch: p.topic.Topic.HeadFenceEpoch(), appends: make(map[queue.SegmentID]*pendingAppend)}
	c.jobIndexLifetime, c.namesJobs = indexLifetime(p.topic), p.topic.Topic.HoldsJobs()
	for i, w := range due {
		// A scan is not a snapshot: it can find a message both before and after an edit has moved it. A transaction with
		// both entries would be invalid. In separate chunks, the outdated entry fails its condition and causes a new scan.
		if slices.ContainsFunc(due[:i], func(other duePart) bool { return other.dueEntry != w.dueEntry && w.sharesMessage(other.dueEntry) }) ||
			!p.take(c, w) {
			break
		}
		c.parts++
	}
	if c.shortened != nil {
		c.removeRuns(c.shortened, c.taken, p.service)
	}
	c.indexOps = len(c.ops)
	for _, d := range c.order {
		c.ops = append(c.ops, d.op)
	}
	c.ops = append(c.ops, record.WithUnlocatedJobs(c.jobIndex, p.topic.ID(), p.service.IDs)...)
	if len(c.dropped) > 0 {
		// Read the clock again. The grace period begins now, and the process may have been suspended since the scan.
		c.ops = append(c.ops, record.PutGarbage(p.service.Clock.Millis(), p.service.IDs, c.dropped...))
	}
	return c
}

// drops reports whether the messages of a due entry are removed instead of appended.
func (p *promotion) drops(e *record.Delayed) bool {
	return e.Ref.Expired(p.now) || p.topic.Topic.Purged(e)
}

// take adds a part to a chunk, and reports whether all of it fits. Only the chunk's first part is added in part.
func (p *promotion) take(c *chunk, w duePart) bool {
	runs := runsOf(w, p.topic)
	expired := []run(nil)
	if p.drops(w.entry) {
		expired, runs = runs, nil
	}
	indexOps := 1
	if w.entry.Home != nil {
		indexOps = 2
	} else if c.shortened == w.dueEntry {
		indexOps = 0
	}
	fit := c.countFitting(w.entry, runs, indexOps)
	drops := p.indexRuns(w.entry, expired, c.jobIndexLifetime, record.EndDropped)
	room := meta.MaxTransactOps - c.size() - indexOps
	if (fit < len(runs) || len(drops) > room) && c.parts > 0 || room < 0 {
		return false
	}
	// If cancellations have cut a dropped entry into more runs than fit, the IDs of the last ones become unknown.
	c.jobIndex = append(c.jobIndex, drops[:min(len(drops), room)]...)
	for _, r := range runs[:fit] {
		c.add(w.entry, r, p.now)
	}
	c.jobIndex = append(c.jobIndex, p.indexRuns(w.entry, runs[:fit], c.jobIndexLifetime, record.EndPromoted)...)
	if fit < len(runs) || !w.isLast() {
		c.shortened, c.taken = w.dueEntry, append(c.taken, runs[:fit]...)
		return fit == len(runs)
	}
	if c.shortened == w.dueEntry {
		c.shortened, c.taken = nil, nil
	}
	c.removeEntry(w.dueEntry, p)
	for _, r := range expired[:min(len(expired), maxDropped-len(c.dropped))] {
		ref := refOf(w.entry, r.first, r.count)
		c.dropped = append(c.dropped, ref.Owned())
	}
	return true
}

// rollLongAppends makes long appends put their refs straight into pages, which saves a roll transaction for each.
func (c *chunk) rollLongAppends(ctx context.Context, log *segment.Log) {
	for i := c.indexOps; i < c.indexOps+len(c.order) && len(c.ops)+segment.MaxRolled <= meta.MaxTransactOps; i++ {
		d := c.order[i-c.indexOps]
		more := log.RollOps(ctx, &d.op)
		c.ops[i] = d.op
		c.ops = append(c.ops, more...)
	}
}

// size returns the number of ops so far, including the appends, that for a shortened entry, one for a garbage record, and with
// lookups one for a record.UnlocatedJobs.
func (c *chunk) size() int {
	n := len(c.ops) + len(c.order) + len(c.jobIndex) + min(1, len(c.taken)) + 1
	if c.jobIndexLifetime > 0 {
		n++
	}
	return n
}

// countFitting returns how many of an entry's runs fit into the chunk, if the entry takes indexOps ops.
func (c *chunk) countFitting(e *record.Delayed, runs []run, indexOps int) int {
	capacity := meta.MaxTransactOps - c.size() - indexOps
	refs := make(map[queue.SegmentID]int)
	ref := c.refOf(e, run{count: 1})
	bytes := len(ref.Key) + len(ref.Headers)
	for i, r := range runs {
		usedRefs, usedBytes := 0, 0
		if d := c.appends[r.segment.ID]; d != nil {
			usedRefs, usedBytes = len(d.op.Refs), d.bytes
		}
		n := refs[r.segment.ID]
		if usedRefs+n == 0 {
			capacity--
		}
		if c.jobIndexLifetime > 0 && (i == 0 || runs[i-1].first+runs[i-1].count != r.first) {
			capacity--
		}
		if capacity < 0 || usedRefs+n >= maxAppendRefs || usedRefs+n > 0 && usedBytes+(n+1)*bytes > maxAppendBytes {
			return i
		}
		refs[r.segment.ID] = n + 1
	}
	return len(runs)
}

// add appends a run and returns its ref, which may be modified until the next run is added.
func (c *chunk) add(e *record.Delayed, r run, now queue.Millis) *record.Ref {
	d := c.appends[r.segment.ID]
	if d == nil {
		d = &pendingAppend{op: record.Append{Topic: r.segment.Topic, Segment: r.segment.ID, Epoch: r.segment.Epoch, FenceEpoch: c.fenceEpoch, At: now}}
		c.appends[r.segment.ID] = d
		c.order = append(c.order, d)
	}
	ref := c.refOf(e, r)
	d.op.Refs = append(d.op.Refs, ref)
	d.bytes += len(ref.Key) + len(ref.Headers)
	for _, slot := range e.Slots[r.first : r.first+r.count] {
		d.op.Buckets[r.segment.Range.LoadBucket(slot)]++
	}
	c.messages += r.count
	return &d.op.Refs[len(d.op.Refs)-1]
}

func (c *chunk) refOf(e *record.Delayed, r run) record.Ref {
	ref := refOf(e, r.first, r.count)
	if c.namesJobs {
		ref.SetFirstDelayedID(e.IDOf(uint32(r.first)).String())
	}
	return ref
}

// removeEntry adds the ops that remove an entry from the index.
func (c *chunk) removeEntry(w *dueEntry, p *promotion) {
	c.ops = append(c.ops, meta.Delete{Key: w.entry.Key(), If: meta.At(w.version), Kind: w.entry.Kind()})
	if w.entry.Home != nil {
		c.ops = append(c.ops, retireRedirect(w.entry, p.now, p.service))
	}
}

// removeRuns adds the op that marks some runs of an entry as removed.
func (c *chunk) removeRuns(w *dueEntry, runs []run, s *Service) {
	rest := *w.entry
	rest.Removed = slices.Clone(rest.Removed)
	for _, r := range runs {
		for i := range r.count {
			rest.Removed = append(rest.Removed, uint32(r.first+i))
		}
	}
	slices.Sort(rest.Removed)
	version := meta.NewVersion(s.IDs)
	c.ops = append(c.ops, meta.Put{Record: &rest, If: meta.At(w.version), Version: version})
	c.rest = &dueEntry{entry: &rest, version: version}
}

// retireRedirect returns the op that deletes the redirect to a promoted or expired entry, or turns it into a tombstone.
// The op needs no condition, because whoever changes a redirect changes its entry in the same transaction.
func retireRedirect(e *record.Delayed, now queue.Millis, s *Service) meta.Op {
	f := &record.Redirect{Topic: e.Topic, Home: *e.Home}
	if e.Home.Visible <= now {
		return meta.Delete{Key: f.Key(), Kind: f.Kind()}
	}
	return meta.Put{Record: f, Version: meta.NewVersion(s.IDs)}
}

// runsOf cuts a part into runs, at removed messages and at segment boundaries. The slots are sorted, so a segment's
// messages are contiguous except for the removed ones.
func runsOf(part duePart, m *catalog.Map) []run {
	var out []run
	e := part.entry
	skipped, _ := slices.BinarySearch(e.Removed, uint32(part.first))
	removed := e.Removed[skipped:]
	for i := part.first; i < part.end; {
		if len(removed) > 0 && int(removed[0]) == i {
			removed = removed[1:]
			i++
			continue
		}
		end := part.end
		if len(removed) > 0 {
			end = min(end, int(removed[0]))
		}
		seg := m.Route(e.Slots[i])
		n := 1
		for i+n < end && seg.Range.Contains(e.Slots[i+n]) {
			n++
		}
		out = append(out, run{i, n, seg})
		i += n
	}
	return out
}

// refOf returns the ref of the messages [first, first+count) of an entry.
func refOf(e *record.Delayed, first, count int) record.Ref {
	r := e.Ref
	r.Cut(uint32(first), uint32(count))
	r.Visible = e.Visible
	r.Bytes = bytesOf(e, first, count)
	return r
}

// bytesOf returns the total body length of a run. If the entry has no sizes it estimates, using differences of rounded
// sums so that the runs add up to the entry's total.
func bytesOf(e *record.Delayed, first, count int) int64 {
	if len(e.Sizes) == len(e.Slots) {
		total := int64(0)
		for _, n := range e.Sizes[first : first+count] {
			total += int64(n)
		}
		return total
	}
	n := int64(len(e.Slots))
	upTo := func(i int) int64 { return e.Ref.Bytes/n*int64(i) + e.Ref.Bytes%n*int64(i)/n }
	return upTo(first+count) - upTo(first)
}

// withRemoved returns a sorted list of removed messages that includes i. It does not modify its argument.
func withRemoved(removed []uint32, i uint32) []uint32 {
	at, found := slices.BinarySearch(removed, i)
	if found {
		return removed
	}
	return slices.Insert(slices.Clone(removed), at, i)
}
