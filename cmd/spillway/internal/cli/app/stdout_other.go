//go:build !unix

package app

import "io"

// ReaderGone returns nil, because this platform cannot detect a pipe without a reader.
func ReaderGone(io.Writer) error { return nil }
