package boltmeta

import (
	"syscall"

	bolt "go.etcd.io/bbolt"
)

// dropMappedPages removes the file's pages from the process's resident set. They stay in the page cache, and are mapped
// again on access. Otherwise every page that was ever read, such as the whole file after a crash, would count as memory
// of the process forever.
//
// The transaction keeps bbolt from remapping the file meanwhile. Its size is used because the file may be longer than
// the mapping.
func dropMappedPages(db *bolt.DB) error {
	return db.View(func(tx *bolt.Tx) error {
		_, _, errno := syscall.Syscall(syscall.SYS_MADVISE, db.Info().Data, uintptr(tx.Size()), syscall.MADV_DONTNEED)
		if errno != 0 {
			return errno
		}
		return nil
	})
}
