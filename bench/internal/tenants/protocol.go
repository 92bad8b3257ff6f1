package tenants

import "golang.org/x/sys/unix"

// A driver gets its settings in WORKER_SETTINGS and its role, "send" or "work", as an argument. It answers each request with a reply.
// All times are seconds on CLOCK_MONOTONIC, which the processes of a machine share.
const (
	// askVersion is answered once the driver is connected and the queue exists.
	askVersion = "version"
	// askStore submits Jobs in order, and as fast as possible.
	askStore = "store"
	// askSubmit submits each of Jobs when it is due, without waiting for the earlier ones.
	askSubmit = "submit"
	// askUnfinished returns the system's own count of the jobs that are not acknowledged.
	askUnfinished = "unfinished"
	// askWork starts the handlers.
	askWork = "work"
	// askProgress returns First and Ended.
	askProgress = "progress"
	// askFreeze returns the journal. From then on no handler returns, so the system acknowledges no job that the journal lacks.
	askFreeze = "freeze"
)

type request struct {
	Ask  string `json:"ask"`
	Jobs []job  `json:"jobs,omitempty"`
	// Begin is the time from which the jobs' Due counts.
	Begin float64 `json:"begin,omitempty"`
}

type reply struct {
	Version string `json:"version"`
	// Submitted has the time at which the submit of each job began.
	Submitted  []float64 `json:"submitted"`
	Unfinished int       `json:"unfinished"`
	// First is when the worker's first handler started, or 0. Ended counts its finished jobs without those of the flood.
	First   float64     `json:"first"`
	Ended   int         `json:"ended"`
	Journal []execution `json:"journal"`
}

// execution is one call of a handler.
type execution struct {
	ID    int     `json:"id"`
	Start float64 `json:"start"`
	// End is the time of the freeze if the handler was still Running.
	End     float64 `json:"end"`
	Running bool    `json:"running"`
}

func now() float64 {
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &t) // this clock always exists
	return float64(t.Nano()) / 1e9
}
