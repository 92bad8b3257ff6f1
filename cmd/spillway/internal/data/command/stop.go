package command

import (
	"context"
	"os"
	"time"
)

// envStoppingFile names a file that exists once the command's worker has begun to stop.
const envStoppingFile = "SPILLWAY_STOPPING_FILE"

// stopGrace is how long the failure of a trigger's command waits for a stop of its server, as a worker's does in the SDK. A
// supervisor may signal all processes at once, and the command may then die first.
const stopGrace = 100 * time.Millisecond

// announceStop creates the file at path when stopping is closed, until end is called.
func announceStop(stopping <-chan struct{}, path string) (end func()) {
	create := func() { _ = os.WriteFile(path, nil, 0o600) } // a command that misses the stop is only slower to end
	if isClosed(stopping) {
		create()
		return func() {}
	}
	ending, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		select {
		case <-stopping:
			create()
		case <-ending:
		}
	}()
	return func() {
		close(ending)
		<-ended
	}
}

// watchStop returns a function that reports whether a stop excuses the failure of the command that has run with ctx. A timeout from
// before the stop counts.
func watchStop(ctx context.Context, stopping <-chan struct{}) (excused func() bool, end func() bool) {
	atTimeout := make(chan bool, 1)
	end = context.AfterFunc(ctx, func() { atTimeout <- isClosed(stopping) })
	return func() bool {
		if ctx.Err() != nil {
			return <-atTimeout
		}
		if stopping != nil {
			select {
			case <-stopping:
			case <-time.After(stopGrace):
			}
		}
		return isClosed(stopping)
	}, end
}

func isClosed(signal <-chan struct{}) bool {
	select {
	case <-signal:
		return true
	default:
		return false
	}
}
