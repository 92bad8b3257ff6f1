package boltmeta

// sampledLeaves is how many leaves of each bucket an estimate reads.
const sampledLeaves = 256

// usage describes the file's pages, in bytes.
type usage struct {
	used, free int64
	// packed estimates what used would be after a repack.
	packed int64
	// interrupted means that a failure has left the file open with the slow allocator.
	interrupted bool
}

func (u usage) wasted() int64 { return u.used + u.free - u.packed }

// measure reads no page of a file that is smaller than slack.
func (r *reclaimer) measure(slack int64) (u usage, err error) {
	s := r.store
	err = r.step(func(b *batch, file *pageFile) error {
		if s.marked { // deletions in the WAL have not freed their pages yet
			if err := s.checkpoint(b, nil, s.wal != nil); err != nil {
				return err
			}
			if _, err := b.begin(); err != nil {
				return err
			}
		}
		u.free = freeBytes(s.db)
		u.used = b.tx.Size() - u.free
		u.packed = u.used
		u.interrupted = s.db.FreelistType != fastAllocator
		if b.tx.Size() <= slack {
			return nil
		}
		leaves := leafSample{pages: file.reader(b.tx.Size())}
		for _, bucket := range b.buckets.file {
			if err := leaves.visit(uint64(bucket.Root()), sampledLeaves, 1); err != nil {
				return err
			}
		}
		if leaves.packed < leaves.stored {
			u.packed = int64(float64(u.used) * leaves.packed / leaves.stored)
		}
		return nil
	})
	return u, err
}

// leafSample simulates a repack of evenly spaced leaves.
type leafSample struct {
	pages *verifier
	node  nodeSize
	// stored and packed are the numbers of pages before and after the repack.
	stored, packed float64
}

// visit reads about n leaves below a page, which stands for weight pages of its level.
func (s *leafSample) visit(id uint64, n int, weight float64) error {
	if id == 0 {
		return nil // a small bucket has no page of its own
	}
	page, elements, err := s.pages.readNode(id)
	if err != nil {
		return err
	}
	if !isLeaf(page) {
		chosen := min(n, len(elements))
		for i := 0; i < chosen && err == nil; i++ {
			child := elements[(2*i+1)*len(elements)/(2*chosen)]
			err = s.visit(child.page, n/chosen, weight*float64(len(elements))/float64(chosen))
		}
		return err
	}
	pageSize := s.pages.pageSize
	s.stored += weight * float64(int64(len(page))/pageSize)
	for _, e := range elements {
		if !s.node.fits(e, pageSize) {
			s.packed += weight * float64(s.node.pages(pageSize))
			s.node = nodeSize{}
		}
		s.node.add(e)
	}
	return nil
}
