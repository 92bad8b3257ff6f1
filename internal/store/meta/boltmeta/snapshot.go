package boltmeta

import (
	"bufio"
	"cmp"
	"context"
	"encoding/binary"
	"io"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Snapshot writes a consistent copy of the store, with everything that was published before the call. Open accepts the
// copy without a WAL. The copy is an Export, unless pages or keys are damaged: such a file is copied as it is.
//
// w must not block, so it should be a local file. Until Snapshot returns, free pages are not reused, and a commit that
// must remap the file (at each full GiB, and on Windows whenever it doubles) waits.
func (s *Store) Snapshot(ctx context.Context, w io.Writer) error {
	const op = "copy store"
	if err := cmp.Or(meta.Canceled(ctx, op), s.checkFile()); err != nil {
		return err
	}
	s.snapshots.Add(1)
	defer s.snapshots.Add(-1)
	if err := s.onCommitter(s.endWAL); err != nil {
		return err
	}
	written := s.stats.pageBytes.Load()
	defer func() { s.reclaimer.release(int64(s.stats.pageBytes.Load() - written)) }()
	return s.view(ctx, op, func(b buckets) error {
		m, err := planExport(ctx, b)
		if queue.Is(err, queue.KindCorrupt) {
			_, err = b.file[inRecords].Tx().WriteTo(w)
			return err
		} else if err != nil {
			return err
		}
		return writeExport(ctx, b, m, w)
	})
}

// Export returns a new file with the records of a read-only store, including those in its WAL. The file has no free pages,
// and so no deleted records. It is generated as it is read, and must be closed before the store.
//
// Errors: KindCorrupt if pages or keys are damaged.
func (s *Store) Export(ctx context.Context) (file io.ReadCloser, size int64, err error) {
	var m metaPage
	err = s.view(ctx, opExport, func(b buckets) (err error) {
		m, err = planExport(ctx, b)
		return err
	})
	if err != nil {
		return nil, 0, err
	}
	r, w := io.Pipe()
	go func() {
		_ = w.CloseWithError(s.view(ctx, opExport, func(b buckets) error { return writeExport(ctx, b, m, w) }))
	}()
	return r, int64(m.pages) * defaultPageSize, nil
}

const opExport = "export store"

// planExport makes a dry run, because the meta pages come first and refer to the last pages.
func planExport(ctx context.Context, b buckets) (m metaPage, err error) {
	_, err = guarded(opExport, func() (err error) {
		m, err = writePages(ctx, b, io.Discard)
		return err
	})
	return m, err
}

func writeExport(ctx context.Context, b buckets, m metaPage, w io.Writer) error {
	out := bufio.NewWriterSize(w, 256<<10)
	for range 2 {
		_, _ = out.Write(m.encode(defaultPageSize)) // Flush returns the error
		m.txid++
	}
	if _, err := writePages(ctx, b, out); err != nil {
		return err
	}
	return out.Flush()
}

// writePages writes all pages but the meta pages.
func writePages(ctx context.Context, b buckets, out io.Writer) (metaPage, error) {
	w := treeWriter{out: out, next: 2}
	var roots []element
	for i, name := range bucketNames {
		root, err := w.writeBucket(ctx, b, byte(i))
		if err != nil {
			return metaPage{}, err
		}
		header := binary.NativeEndian.AppendUint64(binary.NativeEndian.AppendUint64(nil, root), 0)
		roots = append(roots, element{key: []byte(name), value: header, bucket: true})
	}
	slices.SortFunc(roots, func(a, b element) int { return slices.Compare(a.key, b.key) })
	m := metaPage{txid: 2}
	m.root = w.writeNode(flagLeaf, roots).page
	m.freelist = w.writeNode(flagFreelist, nil).page
	m.pages = w.next
	return m, w.err
}

// treeWriter writes B+trees in bbolt's format, from the leaves up.
type treeWriter struct {
	out  io.Writer
	next uint64 // ID of the next page
	buf  []byte
	err  error // of the first write that has failed
}

func (w *treeWriter) writeBucket(ctx context.Context, b buckets, bucket byte) (root uint64, _ error) {
	var level, leaf []element
	var size nodeSize
	previous := ""
	for key, value := range b.walk(span{bucket: bucket}) {
		if value == nil || key <= previous {
			return 0, &queue.Error{Op: opExport, Kind: queue.KindCorrupt, Message: "a key is damaged"}
		}
		previous = key
		e := element{key: []byte(key), value: value}
		if !size.fits(e, defaultPageSize) {
			level = append(level, w.writeNode(flagLeaf, leaf))
			leaf, size = leaf[:0], nodeSize{}
			if err := cmp.Or(meta.Canceled(ctx, opExport), w.err); err != nil {
				return 0, err
			}
		}
		leaf = append(leaf, e)
		size.add(e)
	}
	level = append(level, w.writeNode(flagLeaf, leaf))
	for len(level) > 1 {
		level = w.writeBranches(level)
	}
	return level[0].page, nil
}

func (w *treeWriter) writeBranches(children []element) (branches []element) {
	var size nodeSize
	first := 0
	for i, child := range children {
		if !size.fits(child, defaultPageSize) && i < len(children)-1 { // the last branch needs two children as well
			branches = append(branches, w.writeNode(flagBranch, children[first:i]))
			first, size = i, nodeSize{}
		}
		size.add(child)
	}
	return append(branches, w.writeNode(flagBranch, children[first:]))
}

// writeNode returns the element by which a branch refers to the node.
func (w *treeWriter) writeNode(flags uint16, elements []element) element {
	var size nodeSize
	for _, e := range elements {
		size.add(e)
	}
	ne, pages := binary.NativeEndian, size.pages(defaultPageSize)
	page := appendPageHeader(w.buf[:0], w.next, flags, len(elements), pages-1)
	dataAt := pageHeader + elementSize*len(elements)
	for _, e := range elements {
		position := uint32(dataAt - len(page))
		dataAt += len(e.key) + len(e.value)
		if flags == flagBranch {
			page = ne.AppendUint64(ne.AppendUint32(ne.AppendUint32(page, position), uint32(len(e.key))), e.page)
			continue
		}
		fields := [...]uint32{0, position, uint32(len(e.key)), uint32(len(e.value))}
		if e.bucket {
			fields[0] = flagBucket
		}
		for _, field := range fields {
			page = ne.AppendUint32(page, field)
		}
	}
	for _, e := range elements {
		page = append(append(page, e.key...), e.value...)
	}
	page = append(page, make([]byte, int(pages)*defaultPageSize-len(page))...)
	w.buf = page
	if w.err == nil {
		_, w.err = w.out.Write(page)
	}
	ref := element{page: w.next}
	if len(elements) > 0 {
		ref.key = elements[0].key
	}
	w.next += uint64(pages)
	return ref
}
