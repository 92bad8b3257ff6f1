package fileblob

import (
	"bytes"
	"cmp"
	"iter"
	"slices"
)

// This file finds the entries of a pack: by a scan, and in a compacted pack by the index that a scan yields.

const (
	scanWindow = 64 << 10
	// scanDense is the entry size below which reading a whole window is cheaper than reading each header separately.
	scanDense = 8 << 10
)

// layout is the result of scanning a whole pack.
type layout struct {
	// entries are in file order, and include deleted entries and gaps.
	entries []entry
	// duplicates are indexes into entries. An interrupted move left a second copy of an entry there. entries has a gap
	// in its place, but the file does not yet.
	duplicates []int
	// end is the offset after the last entry.
	end int64
	// damaged is set if the pack has bytes that are neither an entry nor the remains of an interrupted append.
	damaged bool
}

// scan reads all headers below limit. The caller must ensure that no entry moves meanwhile.
func (p *pack) scan(f file, limit int64) (*layout, error) {
	l := &layout{end: packHeader}
	for e, err := range p.entries(f, packHeader, limit) {
		if err != nil {
			return nil, err
		}
		l.damaged = l.damaged || e.at != l.end
		l.entries = append(l.entries, e)
		l.end = e.end()
	}
	if p.compacted {
		l.findDuplicates()
	}
	damagedTail, err := p.isDamagedTail(f, l.end, limit)
	l.damaged = l.damaged || damagedTail
	return l, err
}

// findDuplicates keeps one copy of each entry. A deletion marks only one copy, so a deleted copy takes precedence.
func (l *layout) findDuplicates() {
	kept := make(map[int64]int, len(l.entries))
	for i, e := range l.entries {
		if e.isGap() {
			continue
		}
		duplicate, found := kept[e.pos]
		if found && l.entries[duplicate].deleted {
			duplicate = i
		} else {
			kept[e.pos] = i
		}
		if found {
			l.entries[duplicate] = newGap(l.entries[duplicate].at, l.entries[duplicate].end())
			l.duplicates = append(l.duplicates, duplicate)
		}
	}
}

// isDamagedTail examines the bytes after the last entry. An interrupted append leaves zeros or an entry that is cut
// short. In a compacted pack, every append begins with the synced header of a gap.
func (p *pack) isDamagedTail(f file, from, limit int64) (bool, error) {
	if limit-from < entryHeader {
		return false, nil
	}
	e, ok, err := p.readEntry(f, from)
	switch {
	case err != nil:
		return false, err
	case ok:
		return p.compacted && !e.isGap(), nil
	case p.compacted && limit-from > entryHeader:
		return true, nil
	}
	zero, err := isZero(f, from, limit, make([]byte, scanWindow))
	return !zero, err
}

// isZero reports whether a range of f holds only zeros. It overwrites buf.
func isZero(f file, from, to int64, buf []byte) (bool, error) {
	for ; from < to; from += int64(len(buf)) {
		part := buf[:min(int64(len(buf)), to-from)]
		if _, err := f.ReadAt(part, from); err != nil {
			return false, err
		}
		if bytes.Count(part, []byte{0}) != len(part) {
			return false, nil
		}
	}
	return true, nil
}

// usage returns the number of live entries, and the bytes that all others take.
func (l *layout) usage() (live, freeBytes int64) {
	for _, e := range l.entries {
		if e.deleted {
			freeBytes += stride(e.size)
		} else {
			live++
		}
	}
	return live, freeBytes
}

// entries iterates over the headers from the offset at, including those of deleted entries and gaps. At an invalid
// header it scans forward for the next valid one, so a damaged header hides only its own entry. The salt prevents
// message bytes from being mistaken for a header.
func (p *pack) entries(f file, at, limit int64) iter.Seq2[entry, error] {
	return func(yield func(entry, error) bool) {
		var window []byte
		var start int64 // offset of window in the pack
		dense := false  // entries are small: read ahead
		for at+entryHeader <= limit {
			if at+entryHeader > start+int64(len(window)) {
				size := int64(entryHeader)
				if dense {
					size = min(scanWindow, limit-at)
				}
				window, start = slices.Grow(window[:0], int(size))[:size], at
				if _, err := f.ReadAt(window, at); err != nil {
					yield(entry{}, err)
					return
				}
			}
			e, ok := p.decodeEntry(window[at-start:], at)
			if !ok {
				at += entryAlign
				dense = true
				continue
			}
			at = e.end()
			dense = stride(e.size) < scanDense
			if at > limit || !yield(e, nil) {
				return
			}
		}
	}
}

func (p *pack) readEntry(f file, at int64) (e entry, ok bool, err error) {
	var header [entryHeader]byte
	if _, err = f.ReadAt(header[:], at); err != nil {
		return entry{}, false, err
	}
	e, ok = p.decodeEntry(header[:], at)
	return e, ok, nil
}

// index maps the positions in keys to the offsets in a compacted pack. It exists only in memory.
type index struct {
	// slots has the entries that were live at the last scan, sorted by pos.
	slots []slot
	// damaged means that an entry without a slot may be unreadable rather than deleted.
	damaged bool
}

type slot struct{ pos, at uint32 }

func (l *layout) index() *index {
	x := &index{damaged: l.damaged}
	for _, e := range l.entries {
		if !e.deleted {
			x.slots = append(x.slots, slot{uint32(e.pos), uint32(e.at)})
		}
	}
	slices.SortFunc(x.slots, func(a, b slot) int { return cmp.Compare(a.pos, b.pos) })
	return x
}

func (x *index) search(pos int64) (i int, found bool) {
	return slices.BinarySearchFunc(x.slots, pos, func(s slot, pos int64) int { return cmp.Compare(int64(s.pos), pos) })
}

// pin keeps all entries at their offsets, and the data of live entries intact, until unpin. It loads the index of a
// compacted pack at first use.
func (p *pack) pin(f file) error {
	p.layoutMu.RLock()
	if !p.compacted || p.index != nil {
		return nil
	}
	p.layoutMu.RUnlock()
	if err := p.loadIndex(f); err != nil {
		return err
	}
	p.layoutMu.RLock()
	return nil
}

func (p *pack) unpin() { p.layoutMu.RUnlock() }

func (p *pack) loadIndex(f file) error {
	p.layoutMu.Lock()
	defer p.layoutMu.Unlock()
	if p.index != nil {
		return nil
	}
	l, err := p.scan(f, p.limit.Load())
	if err == nil {
		p.index = l.index()
	}
	return err
}

// entriesByKey iterates in key order over the entries from the position pos, of which some may be deleted.
func (p *pack) entriesByKey(f file, pos int64) iter.Seq2[entry, error] {
	return func(yield func(entry, error) bool) {
		if err := p.pin(f); err != nil {
			yield(entry{}, err)
			return
		}
		defer p.unpin()
		if !p.compacted {
			p.entries(f, pos, p.limit.Load())(yield)
			return
		}
		first, _ := p.index.search(pos)
		for _, s := range p.index.slots[first:] {
			e, ok, err := p.readEntry(f, int64(s.at))
			if !ok && err == nil {
				continue // a damaged header hides only its own entry
			}
			if !yield(e, err) {
				return
			}
		}
	}
}
