//go:build !unix

package cli

import "io"

func readerGone(io.Writer) error { return nil }
