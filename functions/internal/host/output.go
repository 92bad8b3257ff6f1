package host

import (
	"io"
	"sync"
)

// lockedWriter serializes writes, so that the logger and the metrics can share a writer that is not safe for concurrent use.
type lockedWriter struct {
	mu sync.Mutex
	to io.Writer
}

func (w *lockedWriter) Write(line []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.to.Write(line)
}
