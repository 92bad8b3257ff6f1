package jobs

import (
	"context"
	"time"
)

const (
	// ScaleIdleInterval is the time between two runs of Scale if no topic is watched.
	ScaleIdleInterval = time.Minute
	// ScaleBusyInterval is that time if topics are watched.
	ScaleBusyInterval = 10 * time.Second
	// wakeRest is the least time between two runs that producers ask for.
	wakeRest = 2 * time.Second
)

// scale splits and merges segments by their load.
func (w *Worker) scale(ctx context.Context) {
	rest := ScaleBusyInterval
	for sleep(ctx, rest) {
		if rest = ScaleIdleInterval; w.runScale(ctx) > 0 {
			rest = ScaleBusyInterval
		}
	}
}

// whenWoken runs Scale as soon as a producer of this process asks for it, whichever process leads: Scale has a lease of
// its own.
func (w *Worker) whenWoken(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.ScaleRequests:
		}
		w.runScale(ctx)
		if !sleep(ctx, wakeRest) {
			return
		}
	}
}

// runScale returns how many topics are watched.
func (w *Worker) runScale(ctx context.Context) int {
	rep, err := w.Scale.Run(ctx)
	if rep.Redrives > 0 {
		w.Redrive.Notify() // the process that began them may be gone
	}
	if w.OnScale != nil {
		w.OnScale(rep)
	}
	if err != nil && ctx.Err() == nil {
		w.Logger.Warn("scale topics", "error", err)
	}
	return rep.Watched
}
