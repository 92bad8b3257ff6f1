package lookup

import "time"

// This file paces a wait by its age: a caller that has waited for long loses little by learning of the end a bit later.

const (
	// firstScanInterval and maxScanInterval bound the time between scans without a signal.
	firstScanInterval = 100 * time.Millisecond
	maxScanInterval   = time.Second
	// maxSignalPause bounds how long the signals of a busy result topic are coalesced.
	maxSignalPause = 250 * time.Millisecond
	// scanGapPerJob spaces the scans of many jobs even if the store responds at once.
	scanGapPerJob = 20 * time.Microsecond

	// firstHold is how long a server holds the request of a new wait, and a function that of any wait at most.
	firstHold = time.Second
	// firstPause and maxPause bound the pause between two requests to a function.
	firstPause = 200 * time.Millisecond
	maxPause   = 30 * time.Second
)

func scanInterval(age time.Duration) time.Duration {
	return min(max(age/2, firstScanInterval), maxScanInterval)
}

func signalPause(age time.Duration) time.Duration { return min(age/10, maxSignalPause) }

// scanGap returns the shortest pause after a scan, which keeps a watcher idle for two thirds of the time.
func scanGap(took time.Duration, jobs int) time.Duration {
	return min(max(2*took, time.Duration(jobs)*scanGapPerJob), maxScanInterval)
}

// Pace returns how long a request is held at most, and how long its client should pause if no job ends. waited is how long that client
// has waited so far, and paid is Deps.PaidWaits.
//
// A server ends the requests of young waits early, so that the client merges them. A function gets no signals and is billed while it
// waits, so after the first second it lets the client do the waiting.
func Pace(waited time.Duration, paid bool) (hold, pause time.Duration) {
	if !paid {
		return max(firstHold, 2*waited), 0
	}
	hold = max(0, firstHold-waited)
	return hold, min(max((waited+hold)/10, firstPause), maxPause)
}
