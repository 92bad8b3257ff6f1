package boltmeta

import (
	"bytes"
	"errors"
	"io"
)

// erase removes all copies of the records that were deleted before the call. They can be in the WAL, in free pages and
// after the last page. Used pages have none, because bbolt writes whole pages from zeroed buffers.
func (r *reclaimer) erase() error {
	var ids []uint64
	err := r.step(func(b *batch, file *pageFile) error {
		list, err := r.store.commitFreeList(b, file)
		if err != nil {
			return err
		}
		info, err := file.Stat()
		if err != nil {
			return err
		}
		ids = list.ids
		tailErased := r.tailErased.Swap(true)
		for id := list.meta.pages; !tailErased && int64(id)*file.pageSize < info.Size(); id++ {
			ids = append(ids, id)
		}
		return nil
	})
	for err == nil && len(ids) > 0 {
		err = r.step(func(b *batch, file *pageFile) error {
			now := ids[:min(len(ids), int(stepBytes/file.pageSize))]
			ids = ids[len(now):]
			return r.store.erasePages(b, file, now)
		})
	}
	if err != nil {
		r.tailErased.Store(false)
	}
	return err
}

// erasePages overwrites those of the pages that are still unused with zeros.
func (s *Store) erasePages(b *batch, file *pageFile, ids []uint64) error {
	// A read that began before the last commit may still use pages that are free now.
	s.dbMu.Lock()
	s.dbMu.Unlock() //nolint:gocritic,staticcheck // the lock only waits for those reads
	page, zeros, wrote := make([]byte, file.pageSize), make([]byte, file.pageSize), false
	for _, id := range ids {
		info, err := b.tx.Page(int(id))
		if err != nil {
			return err
		}
		if info != nil && info.Type != "free" {
			continue
		}
		n, err := file.ReadAt(page, int64(id)*file.pageSize)
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		if bytes.Equal(page[:n], zeros[:n]) {
			continue
		}
		if _, err := file.WriteAt(zeros[:n], int64(id)*file.pageSize); err != nil {
			return err
		}
		wrote = true
	}
	if !wrote {
		return nil
	}
	// The commit syncs the zeros, and replaces the older meta page, which may refer to the erased pages.
	return s.checkpoint(b, nil, s.wal != nil)
}
