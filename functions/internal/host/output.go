package host

import (
	"io"
	"sync"
)

// lockedWriter lets the logger and the metrics share a writer. Each of them serializes only its own lines.
type lockedWriter struct {
	mu sync.Mutex
	to io.Writer
}

func (w *lockedWriter) Write(line []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.to.Write(line)
}
