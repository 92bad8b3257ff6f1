package move

import (
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// withStackTrace adds a stack trace to the headers of a dead letter's ref. own are the headers in the message's batch.
//
// The trace gets only the room that the other headers leave within a message's limits, so that it never prevents a dead
// letter from being imported or sent again.
func withStackTrace(headers, own batch.Headers, trace string) batch.Headers {
	if trace != "" {
		trace = queue.TruncateStackTrace(trace, stackTraceRoom(own.Merge(headers.Map())))
	}
	// A copy of a dead letter has the trace of an earlier failure in its batch. A ref cannot remove that header, but it
	// can make it empty.
	if _, inherited := own.Get(queue.HeaderDeadStackTrace); trace == "" && !inherited {
		return headers
	}
	return headers.Merge(map[string]string{queue.HeaderDeadStackTrace: trace})
}

// stackTraceRoom returns the size of the longest trace that a message with these headers can have.
func stackTraceRoom(headers batch.Headers) int {
	count, size := 1, len(queue.HeaderDeadStackTrace)
	for name, value := range headers.All() {
		if name != queue.HeaderDeadStackTrace {
			count++
			size += len(name) + len(value)
		}
	}
	if count > queue.MaxHeaders {
		return 0
	}
	return max(0, queue.MaxHeadersBytes-size)
}
