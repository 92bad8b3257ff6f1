package fileblob

import (
	"context"
	"errors"
	"io"
	"slices"

	"github.com/spillway-mq/spillway/internal/lib/osfile"
)

// maxMoveBytes bounds one move, unless a single entry is larger. It keeps syncs short, and limits the free space that
// a copy-on-write file system needs.
const maxMoveBytes = 4 << 20

// compaction reclaims the deleted entries of one pack in place, so that it needs no free space. It slides live entries
// towards the start of the file, truncates the file, and overwrites the deleted data that remains with zeros.
//
// Each header leads to the next, and this chain is valid on disk at every moment: data is written only inside a gap or
// a deleted entry, and the chain changes only by the write of one header, which never crosses a sector. So there is no
// recovery procedure. A crash or an error leaves at worst two copies of some entries.
type compaction struct {
	s *Store
	p *pack
	f file

	copyRatio     int64
	minFreeToSeal int64
	buf           []byte
}

// run requires the pack's reclaimMu.
func (c *compaction) run(ctx context.Context) error {
	sealed := c.p.isSealed()
	limit := c.p.limit.Load()
	l, err := c.p.scan(c.f, limit)
	if err != nil {
		return err
	}
	live, freeBytes := l.usage()
	if freeBytes == 0 && !c.p.compacted {
		return nil
	}
	if l.damaged {
		c.s.opts.Logger.Warn("a damaged pack is not compacted; run spillway fsck", "file", c.p.name(), "deleted_bytes", freeBytes)
	}
	starts := compactionStarts(l.entries, c.copyRatio)
	worthwhile := !l.damaged && slices.Contains(starts, true)
	if !sealed && worthwhile && (live == 0 || freeBytes >= c.minFreeToSeal) {
		c.s.appender(c.p.prefix).finishEarly(c.p)
		return c.run(ctx) // entries may have been appended since the scan
	}
	if sealed && !l.damaged {
		c.p.setLive(live)
		if live == 0 {
			return nil // the caller removes the pack
		}
		if err := c.truncate(l.end); err != nil {
			return err
		}
	}
	c.buf = make([]byte, copyBytes)
	if err := c.prepare(l); err != nil {
		return err
	}
	if !sealed || !worthwhile {
		return c.erase(ctx, l)
	}
	if err := c.markCompacted(l); err != nil {
		return err
	}
	return c.compact(ctx, l.entries, starts)
}

// compactionStarts reports for each entry whether compacting from there is better than from any later entry, and than
// not at all, if a freed byte is worth ratio moved bytes. From such a start, the gap is always at least 1/ratio of the
// bytes moved so far, so the moves grow geometrically and need few syncs.
func compactionStarts(entries []entry, ratio int64) []bool {
	starts := make([]bool, len(entries))
	var gain, best int64
	for i, e := range slices.Backward(entries) {
		if e.deleted {
			gain += ratio * stride(e.size)
		} else {
			gain -= stride(e.size)
		}
		starts[i] = gain > best
		best = max(best, gain)
	}
	return starts
}

// prepare makes the disk and all readers agree with l. After that, the space that is free in l may be overwritten.
func (c *compaction) prepare(l *layout) error {
	duplicate := make([]bool, len(l.entries))
	for _, i := range l.duplicates {
		duplicate[i] = true
	}
	// After a failed sync, the scan may have read headers that the kernel will never write back.
	if c.p.syncFailed.Load() || len(l.duplicates) > 0 {
		for i, e := range l.entries {
			if duplicate[i] {
				continue
			}
			if err := c.writeHeader(e); err != nil {
				return err
			}
		}
	}
	if err := c.sync(); err != nil {
		return err
	}
	// The lock also waits for reads that found their entry just before it was deleted.
	c.p.layoutMu.Lock()
	if c.p.compacted {
		c.p.index = l.index()
	}
	c.p.layoutMu.Unlock()
	if len(l.duplicates) == 0 {
		return nil
	}
	for _, i := range l.duplicates {
		if err := c.writeHeader(l.entries[i]); err != nil {
			return err
		}
	}
	return c.sync()
}

// markCompacted records that the positions in keys are no longer offsets.
func (c *compaction) markCompacted(l *layout) error {
	if c.p.compacted {
		return nil
	}
	info := c.p.packInfo
	info.compacted = true
	if _, err := c.WriteAt(info.encode(), 0); err != nil {
		return err
	}
	if err := c.sync(); err != nil {
		return err
	}
	c.p.layoutMu.Lock()
	defer c.p.layoutMu.Unlock()
	c.p.compacted, c.p.index = true, l.index()
	return nil
}

// compact moves one growing gap to the end of the file, where it is truncated. The gap always ends at the next entry.
//
// An entry that is larger than the gap before it goes to the end of the file first, which widens the gap. Only this
// step needs free space. Without any, the entry stays and a new gap begins after it; compact then finishes the rest
// and returns the error, so that the pack is retried.
func (c *compaction) compact(ctx context.Context, entries []entry, starts []bool) error {
	var noSpace error
	gapStart := int64(packHeader)
	hasCopies := false // the gap holds the old copies of moved entries
	for i := 0; i < len(entries); {
		e := entries[i]
		passed := 1
		var err error
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case e.at == gapStart && !starts[i]:
			gapStart = e.end()
		case e.deleted: // joins the gap
		case stride(e.size) <= e.at-gapStart:
			var batch []entry
			batch, passed = nextBatch(entries[i:], min(e.at-gapStart, maxMoveBytes))
			gapStart, err = c.move(batch, newGap(gapStart, e.at))
			hasCopies = true
		case noSpace == nil:
			end := c.p.limit.Load()
			_, err = c.move([]entry{e}, newGap(end, end+stride(e.size)))
			if osfile.IsFull(err) {
				noSpace = err
				passed = 0
				err = c.truncate(end)
				break
			}
			e.at = end
			entries = append(entries, e)
			starts = append(starts, false)
			hasCopies = true
		default:
			if hasCopies {
				err = c.commitHeader(newGap(gapStart, e.at))
			}
			gapStart, hasCopies = e.end(), false
		}
		if err != nil {
			return err
		}
		i += passed
	}
	if err := c.truncate(gapStart); err != nil {
		return err
	}
	l, err := c.p.scan(c.f, gapStart)
	if err != nil {
		return err
	}
	return errors.Join(c.erase(ctx, l), noSpace)
}

// nextBatch returns the first entry, and the live entries after it while all fit into room. passed also counts the
// deleted entries between them.
func nextBatch(entries []entry, room int64) (batch []entry, passed int) {
	for i, e := range entries {
		if e.deleted {
			continue
		}
		room -= stride(e.size)
		if room < 0 && i > 0 {
			return batch, i
		}
		batch = append(batch, e)
	}
	return batch, len(entries)
}

// move copies entries to the start of gap, directs readers to the copies, and returns the offset after them. The gap's
// header hides the copies until they are durable. Replacing it with the first entry's header then commits them all.
func (c *compaction) move(batch []entry, gap entry) (end int64, err error) {
	if err := c.commitHeader(gap); err != nil {
		return 0, err
	}
	end = gap.at
	skip := int64(entryHeader) // the first header is written last
	for i, e := range batch {
		size := stride(e.size) - skip
		if err := c.copyTo(end+skip, io.NewSectionReader(c.f, e.at+skip, size), size); err != nil {
			return 0, err
		}
		batch[i].at = end
		end += stride(e.size)
		skip = 0
	}
	if end < gap.end() {
		if err := c.writeHeader(newGap(end, gap.end())); err != nil {
			return 0, err
		}
	}
	if err := c.sync(); err != nil {
		return 0, err
	}
	if err := c.commitHeader(batch[0]); err != nil {
		return 0, err
	}
	c.s.moved.Add(end - gap.at)
	c.p.layoutMu.Lock()
	defer c.p.layoutMu.Unlock()
	c.p.limit.Store(max(c.p.limit.Load(), end))
	for _, e := range batch {
		i, _ := c.p.index.search(e.pos)
		c.p.index.slots[i].at = uint32(e.at)
	}
	return end, nil
}

// erase overwrites the data of deleted entries and gaps with zeros, unless an earlier run has done so.
func (c *compaction) erase(ctx context.Context, l *layout) error {
	for _, e := range l.entries {
		if !e.deleted {
			continue
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		data := e.at + entryHeader
		erased, err := isZero(c.f, data, data+e.size, c.buf)
		if err == nil && !erased {
			err = c.copyTo(data, zeros{}, e.size)
		}
		if err != nil {
			return err
		}
	}
	return c.sync()
}

// truncate durably shortens the pack. It lowers the limit first, because a call that fails may have taken effect.
func (c *compaction) truncate(size int64) error {
	c.p.layoutMu.Lock()
	c.p.limit.Store(size)
	c.p.layoutMu.Unlock()
	current, _, err := c.f.Stat()
	switch {
	case err != nil || current == size:
		return err
	case current < size:
		return io.ErrUnexpectedEOF // another program has truncated the file
	}
	if err := c.f.Truncate(size); err != nil {
		return err
	}
	return c.sync()
}

func (c *compaction) copyTo(at int64, from io.Reader, size int64) error {
	n, err := io.CopyBuffer(io.NewOffsetWriter(c, at), io.LimitReader(from, size), c.buf)
	if err == nil && n < size {
		return io.ErrUnexpectedEOF
	}
	return err
}

func (c *compaction) commitHeader(e entry) error {
	if err := c.writeHeader(e); err != nil {
		return err
	}
	return c.sync()
}

func (c *compaction) writeHeader(e entry) error {
	_, err := c.WriteAt(c.p.header(&e), e.at)
	return err
}

// WriteAt writes to the pack, and counts the bytes.
func (c *compaction) WriteAt(b []byte, at int64) (int, error) {
	c.s.written.Add(int64(len(b)))
	return c.f.WriteAt(b, at)
}

func (c *compaction) sync() error {
	err := c.s.sync(c.f)
	if err != nil {
		c.p.syncFailed.Store(true)
	}
	return err
}

// zeros is an endless reader of zero bytes.
type zeros struct{}

func (zeros) Read(p []byte) (int, error) {
	clear(p)
	return len(p), nil
}
