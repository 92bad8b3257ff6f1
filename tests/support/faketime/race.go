//go:build race

package faketime

import (
	"runtime"
	"sync"
)

//checks:state GOMAXPROCS belongs to the process, and parallel tests share it
var limit processorLimit

// SerializeTimers limits the process to one processor until restore is called. Call it directly only around a bubble that
// a library creates.
func SerializeTimers() (restore func()) {
	limit.acquire()
	return limit.release
}

type processorLimit struct {
	mu                sync.Mutex
	holders, previous int
}

func (l *processorLimit) acquire() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.holders++
	if l.holders == 1 {
		l.previous = runtime.GOMAXPROCS(1)
	}
}

func (l *processorLimit) release() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.holders--
	if l.holders == 0 {
		runtime.GOMAXPROCS(l.previous)
	}
}
