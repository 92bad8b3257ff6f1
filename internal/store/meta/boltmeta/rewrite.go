package boltmeta

import (
	"bytes"
	"errors"

	bolt "go.etcd.io/bbolt"
)

// rewriteMode selects the pages that a pass over the file rewrites.
type rewriteMode int

const (
	// movePages rewrites the pages that lie beyond the size of all used pages.
	movePages rewriteMode = iota
	// repackPages merges all leaves with their neighbours, and splits the result into full pages.
	repackPages
)

const (
	// stepBytes limits what one step writes, and therefore how long it delays commits.
	stepBytes = 2 << 20
	// repackFill makes bbolt merge a node that had a deletion unless it exceeds half as many pages. For splits, bbolt
	// limits the fill factor to 1.
	repackFill = 24
)

// rewrite makes one pass over the records that exist now, without changing any.
func (r *reclaimer) rewrite(mode rewriteMode) error {
	for bucket := range bucketNames {
		p := pass{mode: mode, bucket: bucket}
		for !p.done {
			if err := r.step(p.step); err != nil {
				return err
			}
		}
	}
	return nil
}

// pass is the position of a rewrite in one bucket.
type pass struct {
	mode   rewriteMode
	bucket int
	// next and last are the keys at which the pass continues and ends.
	next, last []byte
	done       bool
}

func (p *pass) step(b *batch, file *pageFile) error {
	s, bucket, end := b.store, b.buckets.file[p.bucket], b.tx.Size()
	if s.db.FreelistType != lowestFirstAllocator {
		return errors.New("the file was reopened meanwhile")
	}
	if p.last == nil {
		last, _ := bucket.Cursor().Last()
		p.last = bytes.Clone(last)
	}
	search := leafSearch{pages: file.reader(end), from: p.next, budget: min(stepBytes, headroom(end)/4)}
	if p.mode == movePages {
		search.boundary = uint64((end - freeBytes(s.db)) / file.pageSize)
	}
	if root := uint64(bucket.Root()); root != 0 {
		if _, err := search.visit(root, false); err != nil {
			s.requestKeyRepair() // keys may be out of order
			return err
		}
	}
	p.next = search.next
	p.done = p.next == nil || bytes.Compare(p.next, p.last) > 0
	if err := p.touch(bucket, search.found); err != nil {
		return b.handleFailure(err)
	}
	return s.checkpoint(b, nil, s.wal != nil)
}

// touch makes the commit rewrite the leaves that have the keys, and the pages above them.
func (p *pass) touch(bucket *bolt.Bucket, keys [][]byte) error {
	bucket.FillPercent = 1
	if p.mode == repackPages {
		bucket.FillPercent = repackFill
	}
	for _, key := range keys {
		value := bucket.Get(key)
		if value == nil {
			continue // a damaged key, which must not get a second entry
		}
		if p.mode == repackPages {
			if err := bucket.Delete(key); err != nil {
				return err
			}
		}
		if err := bucket.Put(key, value); err != nil {
			return err
		}
	}
	return bucket.SetSequence(bucket.Sequence()) // rewrites the root even if there are no keys
}

// leafSearch finds the leaves to touch in order to rewrite all pages from boundary on.
type leafSearch struct {
	pages    *verifier
	boundary uint64
	from     []byte
	budget   int64
	// found has one key of each leaf. next is the key at which the budget ran out, or nil.
	found [][]byte
	next  []byte
}

// visit searches the tree at a page. With force it selects the first leaf, because a branch above that must move.
func (l *leafSearch) visit(id uint64, force bool) (leaf bool, _ error) {
	const readsPerWrite = 4
	page, elements, err := l.pages.readNode(id)
	if err != nil {
		return false, err
	}
	force = force || id >= l.boundary
	if force {
		l.budget -= int64(len(page))
	} else {
		l.budget -= int64(len(page)) / readsPerWrite
	}
	if isLeaf(page) {
		if force && len(elements) > 0 {
			l.found = append(l.found, elements[0].key)
		}
		return true, nil
	}
	for len(elements) > 1 && bytes.Compare(elements[1].key, l.from) <= 0 {
		elements = elements[1:]
	}
	hasLeaves, err := l.visit(elements[0].page, force)
	for i := 1; i < len(elements) && err == nil && l.next == nil; i++ {
		switch child := elements[i]; {
		case l.budget <= 0:
			l.next = child.key
		case !hasLeaves || child.page >= l.boundary:
			_, err = l.visit(child.page, false)
		}
	}
	return false, err
}
