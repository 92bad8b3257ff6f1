//go:build !linux

package boltmeta

import (
	"errors"
	"os"
)

func disableReadahead(*os.File) {}

func unchangedAt(path string, file os.FileInfo) bool { return unchangedByStat(path, file) }

func reserve(string, int64, int64) error { return errors.ErrUnsupported }

func allocate(f *os.File, from, n int64) error { return writeZeros(f, from, n) }
