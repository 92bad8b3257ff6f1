//go:build darwin || freebsd

package diskspace

import "syscall"

func blockBytes(s *syscall.Statfs_t) int64 { return int64(s.Bsize) }
