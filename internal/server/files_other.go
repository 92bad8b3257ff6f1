//go:build !unix

package server

// maxOpenFiles returns the process's limit on open files, or 0 if it is unknown.
func maxOpenFiles() int { return 0 }
