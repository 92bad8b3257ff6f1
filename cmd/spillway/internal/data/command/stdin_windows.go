package command

import "io"

// openStdin passes all content in a file, because Windows has no watchdog.
func (*Command) openStdin(content io.Reader) (stdin, error) { return spoolStdin(content) }
