package compact

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxPageRefs, maxPageBytes and maxPageBodies bound a page made of several: its refs, its size, and what it leads to.
	// One query for so many bodies is little beside reading them.
	maxPageRefs   = 256
	maxPageBytes  = 64 << 10
	maxPageBodies = 4 << 20
	// A change has a part of the grace period to be complete. Its note is due two such parts early: before anything that drops
	// the new refs, also by a clock that is behind, because the list of what is to be released goes with the object.
	changePart = 60
)

// pageItem is a page as it was read.
type pageItem struct {
	page    *record.RefPage
	version meta.Version
	size    int
}

// change gives pages of a segment other refs, whose bytes may be in a new object.
type change struct {
	segment queue.SegmentID
	// pages are as they were read, in order and without gaps.
	pages []pageItem
	// refs are what each of them will hold: for the same offsets, so counts must add up to the same.
	refs [][]record.Ref
	// object is the new object, data its bytes.
	object string
	data   []byte
}

// newChange begins a change that leaves all refs as they are. final says that its object will not be merged again.
func (s *Service) newChange(id queue.SegmentID, pages []pageItem, final bool) *change {
	c := &change{segment: id, pages: pages, refs: make([][]record.Ref, len(pages)), object: blob.PrefixSegments + s.IDs.ID()}
	if final {
		c.object += finalSuffix
	}
	for i := range pages {
		c.refs[i] = slices.Clone(pages[i].page.Refs)
	}
	return c
}

// place appends an encoded batch to the object and makes r, one of the change's refs, point to all of it.
func (s *Service) place(c *change, r *record.Ref, data []byte) (err error) {
	if c.data, err = s.Log.Extract(c.data, data, 0, r); err == nil {
		r.Object, r.Inline, r.Reference = c.object, false, record.RefID{}
	}
	return err
}

// swap is one new page and the old ones that it replaces.
type swap struct {
	page *record.RefPage
	old  []pageItem
}

// swaps joins pages where that saves reads. A new page begins where an old one did. Pages that stay as they are are left out.
func (c *change) swaps() (out []swap) {
	var buf []byte
	size := func(refs []record.Ref) (encoded int, bodies int64) {
		for i := range refs {
			buf = record.AppendRef(buf[:0], &refs[i])
			encoded += len(buf)
			bodies += refs[i].Bytes
		}
		return encoded, bodies
	}
	for i := 0; i < len(c.pages); {
		p := *c.pages[i].page
		p.Refs = c.refs[i]
		encoded, bodies := size(p.Refs)
		from := i
		for i++; i < len(c.pages) && i-from < meta.MaxTransactOps; i++ {
			more, moreBodies := size(c.refs[i])
			encoded, bodies = encoded+more, bodies+moreBodies
			if len(p.Refs)+len(c.refs[i]) > maxPageRefs || encoded > maxPageBytes || bodies > maxPageBodies {
				break
			}
			p.Refs = append(p.Refs, c.refs[i]...)
			p.Rolled = max(p.Rolled, c.pages[i].page.Rolled)
		}
		if i-from > 1 || !slices.Equal(runsOf(p.Refs), runsOf(c.pages[from].page.Refs)) {
			out = append(out, swap{&p, c.pages[from:i]})
		}
	}
	return out
}

// commit carries a change out. First comes a note of it, then the object, then each page is replaced, if it is still the one
// that was read, and in the end the note says that the change is complete: what it dropped is released a grace period
// later. If it stops anywhere in between, the note leads another compactor to settle it. No lease is needed for that to be safe.
//
// done is false if the pages were changed by others meanwhile.
func (s *Service) commit(ctx context.Context, c *change) (r Report, done bool, err error) {
	l := c.own()
	swaps := c.swaps()
	if len(l.Old) == 0 || len(swaps) == 0 {
		return r, true, nil
	}
	list, err := l.Encode(s.IDs.Nonce())
	if err != nil {
		return r, false, err
	}
	first, last := c.pages[0].page, c.pages[len(c.pages)-1].page
	note := &record.PageMove{Segment: c.segment, First: first.First, Next: last.Next(), Object: c.object, Pos: int64(len(c.data)), Len: uint32(len(list))}
	c.data = append(c.data, list...)
	began := s.Clock.Millis()
	due := began.Add(queue.GracePeriod - 2*s.Grace/changePart)
	put := meta.Put{Record: note.Garbage(due, s.IDs.ID(), true), If: meta.Absent(), Version: meta.NewVersion(s.IDs)}
	if _, err := s.Meta.Apply(ctx, put); err != nil {
		return r, false, fmt.Errorf("note the object to come: %w", err)
	}
	terms := blob.Expected{Size: int64(len(c.data)), CRC32C: blob.CRC32C(c.data), HasCRC32C: true}
	if _, err := s.Blob.Put(ctx, c.object, bytes.NewReader(c.data), terms); err != nil {
		return r, false, fmt.Errorf("put merged object: %w", err)
	}
	for i := range swaps {
		if ok, err := s.swap(ctx, &swaps[i]); err != nil {
			return r, false, err
		} else if !ok {
			return r, false, ignoreRefusal(s.settle(ctx, note, l, put.Record))
		}
		r.Pages += len(swaps[i].old)
		r.NewPages++
	}
	r.Refs, r.Objects = len(l.Old), 1
	if s.Clock.Millis() > began.Add(s.Grace/changePart) { // the grace period would end too early
		return r, true, ignoreRefusal(s.settle(ctx, note, l, put.Record))
	}
	complete := note.Garbage(due, put.Record.(*record.Garbage).ID, false) //nolint:forcetypeassert // as made above
	_, err = s.Meta.Apply(ctx, meta.Put{Record: complete, If: meta.At(put.Version), Version: meta.NewVersion(s.IDs)})
	return r, true, ignoreRefusal(err) // if refused, another compactor has settled it
}

// own sets how many records the new object's refs own together, and lists what is dropped and what is new.
func (c *change) own() *segment.RunLists {
	total := uint32(0)
	for _, refs := range c.refs {
		for i := range refs {
			if refs[i].Object == c.object {
				total += refs[i].Count
			}
		}
	}
	l := &segment.RunLists{}
	kept := make(map[record.Run]bool)
	for _, refs := range c.refs {
		for i := range refs {
			if r := &refs[i]; r.Object == c.object {
				r.Total = total
				l.New = append(l.New, r.Owned())
			} else {
				kept[r.Owned()] = true
			}
		}
	}
	for _, item := range c.pages {
		for _, run := range runsOf(item.page.Refs) {
			if !kept[run] {
				l.Old = append(l.Old, run)
			}
		}
	}
	return l
}

// swap replaces pages by one, if they are still what was read.
func (s *Service) swap(ctx context.Context, w *swap) (ok bool, err error) {
	put := meta.Put{Record: w.page, If: meta.At(w.old[0].version), Version: meta.NewVersion(s.IDs)}
	if len(w.old) == 1 {
		_, err = s.Meta.Apply(ctx, put)
	} else {
		ops := []meta.Op{put}
		for _, item := range w.old[1:] {
			ops = append(ops, meta.Delete{Key: item.page.Key(), If: meta.At(item.version), Kind: meta.KindPage})
		}
		_, err = s.Meta.Transact(ctx, ops)
	}
	if err == nil {
		return true, nil
	}
	if _, refused := meta.AsConditionFailed(err); !refused && !queue.Is(err, queue.KindOutcomeUnknown) {
		return false, err
	}
	// The request may have been sent twice, and this is the answer to the second.
	_, version, ferr := meta.Fetch[*record.RefPage](ctx, s.Meta, put.Target())
	if ferr != nil && !queue.Is(ferr, queue.KindNotFound) {
		return false, ferr
	}
	return ferr == nil && version == put.Version, nil
}

// settle ends a change that may not be complete. It makes sure that none of its pages is still replaced later, by a writer
// that has stalled, and has what no page refers to released a grace period from now. l is nil if it has to be read
// from the object. It is idempotent, and may meet others that do the same; it is refused if a page changes meanwhile.
func (s *Service) settle(ctx context.Context, c *record.PageMove, l *segment.RunLists, note meta.Record) error {
	live := make(map[record.Run]bool)
	for item, err := range s.pages(ctx, c.Segment, c.First, c.Next) { // the first may have been joined to the one before
		if err != nil {
			return err
		}
		moved := false
		for i := range item.page.Refs {
			r := &item.page.Refs[i]
			live[r.Owned()] = true
			moved = moved || r.Object == c.Object
		}
		if !moved {
			if _, err := s.Meta.Apply(ctx, meta.Put{Record: item.page, If: meta.At(item.version), Version: meta.NewVersion(s.IDs)}); err != nil {
				return err // it is changing: another run finds out how
			}
		}
	}
	if l == nil {
		// Only now does a missing object show that no page leads to it: until here its writer could put it and replace pages.
		var err error
		if l, err = s.Log.RunLists(ctx, c); queue.Is(err, queue.KindNotFound) {
			l = &segment.RunLists{} // it may be put late
		} else if err != nil {
			return err
		}
	}
	if len(l.New) == 0 { // no ref will lead to it
		l.New = []record.Run{{Object: c.Object, Count: 1, Total: 1}}
	}
	dropped := slices.DeleteFunc(slices.Concat(l.Old, l.New), func(r record.Run) bool { return live[r] })
	for runs := range slices.Chunk(dropped, maxRuns) {
		if _, err := s.Meta.Apply(ctx, record.PutGarbage(s.Clock.Millis(), s.IDs, runs...)); err != nil {
			return err
		}
	}
	return s.forget(ctx, note)
}

// changed deals with the note of a change that is due: a complete one gives the runs that it dropped.
func (s *Service) changed(ctx context.Context, g *record.Garbage, c *record.PageMove) (runs []record.Run, err error) {
	if g.Pending {
		return nil, s.settle(ctx, c, nil, g)
	}
	l, err := s.Log.RunLists(ctx, c)
	switch {
	case queue.Is(err, queue.KindNotFound):
		return nil, s.forget(ctx, g) // the sweep for orphans finds what it listed
	case err != nil:
		return nil, err
	}
	if len(l.New) == 0 {
		return append(l.Old, record.Run{Object: c.Object, Count: 1, Total: 1}), nil
	}
	return l.Old, nil
}
