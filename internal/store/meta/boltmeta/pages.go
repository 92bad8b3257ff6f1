package boltmeta

import (
	"encoding/binary"
	"hash/fnv"
	"io"
	"os"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// pageFile gives access to the file's pages, for what bbolt's API cannot do. verify.go describes the format.
type pageFile struct {
	*os.File
	pageSize int64
}

// reader returns a reader of the pages before the offset end. It reads each page at most once.
func (f *pageFile) reader(end int64) *verifier {
	limit := uint64(end / f.pageSize)
	return &verifier{file: f, pageSize: f.pageSize, limit: limit, seen: make([]uint64, limit/64+1)}
}

// readNode returns a branch or leaf and its elements.
func (v *verifier) readNode(id uint64) (page []byte, elements []element, err error) {
	page, err = v.read(id)
	if err == nil {
		elements, err = parseNode(page, nil, nil)
	}
	if err != nil {
		return nil, nil, &queue.Error{Op: "read page", Kind: queue.KindCorrupt, Message: "the file is damaged", Err: err}
	}
	return page, elements, nil
}

// freeList is the free list that the last commit has stored.
type freeList struct {
	meta metaPage
	page []byte
	ids  []uint64 // in ascending order
}

func (f *pageFile) readFreeList() (*freeList, error) {
	m, err := f.reader(0).newestMeta()
	if err != nil {
		return nil, err
	}
	v := f.reader(int64(m.pages) * f.pageSize)
	page, err := v.read(m.freelist)
	if err != nil {
		return nil, err
	}
	ids, err := v.freelist(page)
	return &freeList{meta: m, page: page, ids: ids}, err
}

type syncedWriter interface {
	io.WriterAt
	Sync() error
}

// dropTrailing removes the free pages at the end of the file from the list and from the page count. bbolt must reopen
// the file afterwards, even after an error.
//
// The list and the count cannot change atomically, so the first of three synced writes is a meta page without a list. If
// the process stops there, the next Open rebuilds the list, as after any crash. In the end both meta pages have the new
// count, so the file can be truncated.
func (l *freeList) dropTrailing(file syncedWriter, pageSize int64) error {
	m, count := l.meta, len(l.ids)
	for count > 0 && l.ids[count-1] == m.pages-1 {
		count--
		m.pages--
	}
	if count == len(l.ids) {
		return nil
	}
	if ne := binary.NativeEndian; ne.Uint16(l.page[10:]) == longFreelist {
		ne.PutUint64(l.page[pageHeader:], uint64(count))
	} else {
		ne.PutUint16(l.page[10:], uint16(count))
	}
	withoutList := metaPage{root: m.root, freelist: noFreelist, pages: m.pages, txid: m.txid + 1}
	m.txid += 2
	for _, page := range [][]byte{withoutList.encode(pageSize), l.page[:pageSize], m.encode(pageSize)} {
		if _, err := file.WriteAt(page, int64(binary.NativeEndian.Uint64(page))*pageSize); err != nil {
			return err
		}
		if err := file.Sync(); err != nil {
			return err
		}
	}
	return nil
}

// encode returns the meta page. Transactions alternate between pages 0 and 1.
func (m metaPage) encode(pageSize int64) []byte {
	const flagMeta = 4
	ne := binary.NativeEndian
	page := appendPageHeader(make([]byte, 0, pageSize), m.txid%2, flagMeta, 0, 0)
	for _, field := range []uint32{metaMagic, metaVersion, uint32(pageSize), 0} {
		page = ne.AppendUint32(page, field)
	}
	for _, field := range []uint64{m.root, 0, m.freelist, m.pages, m.txid} {
		page = ne.AppendUint64(page, field)
	}
	sum := fnv.New64a()
	_, _ = sum.Write(page[pageHeader:])
	return ne.AppendUint64(page, sum.Sum64())[:pageSize]
}

func appendPageHeader(b []byte, id uint64, flags uint16, count int, overflow int64) []byte {
	ne := binary.NativeEndian
	return ne.AppendUint32(ne.AppendUint16(ne.AppendUint16(ne.AppendUint64(b, id), flags), uint16(count)), uint32(overflow))
}

// nodeSize is the size of a branch or leaf that is being filled, without its header.
type nodeSize struct{ count, bytes int64 }

// fits applies bbolt's rule: a node takes two elements of any size, and more only within its first page.
func (n *nodeSize) fits(e element, pageSize int64) bool {
	return n.count < 2 || pageHeader+n.bytes+e.size() <= pageSize
}

func (n *nodeSize) add(e element) {
	n.count++
	n.bytes += e.size()
}

func (n *nodeSize) pages(pageSize int64) int64 {
	return (pageHeader + n.bytes + pageSize - 1) / pageSize
}

func (e element) size() int64 { return int64(elementSize + len(e.key) + len(e.value)) }
