package tempbody

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// RetryDelay is the longest delay of a job that is given back because of the temporary folder.
	RetryDelay = 5 * time.Second
	// maxCrowded bounds the memory of a Crowding. Other workers may finish its jobs.
	maxCrowded = 1000
)

// BlamesFolder reports whether err is the fault of the temporary folder, and not of the job that needed it.
func BlamesFolder(err error) bool {
	folder, ok := errors.AsType[*FolderError](err)
	return ok && folder.Verdict != NeverFits
}

// Crowding recognizes the jobs of a worker that seem to fit the temporary folder and yet never do, for example because their handlers
// write there too. They would otherwise be given back for ever. K identifies a job. The zero value is ready for concurrent use.
type Crowding[K comparable] struct {
	running atomic.Int32

	mu sync.Mutex // guards alone
	// alone has the jobs whose last attempt was crowded without another job.
	alone map[K]bool
}

// Begin counts a job as running, until End.
func (c *Crowding[K]) Begin() { c.running.Add(1) }

// End takes the job's result. If it is crowded without another job for the second time in a row, its verdict becomes NeverFits.
func (c *Crowding[K]) End(job K, err error) {
	others := c.running.Add(-1)
	if err == nil {
		return
	}
	folder, ok := errors.AsType[*FolderError](err)
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case !ok || folder.Verdict != Crowded || others > 0:
		delete(c.alone, job)
	case c.alone[job]:
		folder.Verdict = NeverFits
	default:
		if c.alone == nil || len(c.alone) == maxCrowded {
			c.alone = make(map[K]bool)
		}
		c.alone[job] = true
	}
}
