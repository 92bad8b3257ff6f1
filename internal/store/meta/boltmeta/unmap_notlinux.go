//go:build !linux

package boltmeta

import bolt "go.etcd.io/bbolt"

// dropMappedPages does nothing. The operating system decides which mapped pages count as memory of the process.
func dropMappedPages(*bolt.DB) error { return nil }
