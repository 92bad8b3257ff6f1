package bucketbackup

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
)

// This file watches the bucket, whether or not the folder changes.

const (
	// checkInterval is how often a Shipper lists the markers, which takes one request.
	checkInterval = time.Minute
	// inspectInterval is the longest time between two listings of the whole backup. After a generation has begun, they follow at
	// doubling intervals, because only its restore points or further ones of its parent show a fork.
	inspectInterval = time.Hour
)

var errFilesGone = errors.New("files of the backup were deleted from the bucket; they are uploaded again")

// checkLoop ends the generation if it finds that files of the newest restore point are missing.
func (g *generation) checkLoop(ctx context.Context, end context.CancelCauseFunc) {
	var inspectAt time.Time
	for latest, pause := g.id, checkInterval; ; {
		if began := time.Now(); !began.Before(inspectAt) {
			err := g.inspect(ctx)
			if errors.Is(err, errFilesGone) {
				end(err)
			}
			if ctx.Err() != nil {
				return
			}
			g.update(func(status *Status) { status.CheckErr = err })
			if err == nil {
				inspectAt, pause = began.Add(pause), min(2*pause, inspectInterval-checkInterval)
			}
		}
		if backoff.Sleep(ctx, checkInterval) != nil {
			return
		}
		g.retryUnreadable(ctx)
		if l, err := readLineage(ctx, g.Bucket); err == nil && (l.latest() != latest || l.markers[g.id] == nil) {
			latest, inspectAt, pause = l.latest(), time.Time{}, checkInterval
		}
	}
}

// inspect lists the backup, verifies that it has the newest restore point and no other branch, and then prunes it.
func (g *generation) inspect(ctx context.Context) error {
	newest, bundles := g.newest.Load(), g.inventory.liveBundles() // before the listing, which may lack later files
	c, err := readCatalog(ctx, g.Bucket)
	if err != nil {
		return err
	}
	_, registered := c.parents[g.id]
	if g.inventory.removeMissing(bundles, c) || !registered || newest != nil && !c.hasRecordsOf(newest.logFile, newest.parts) {
		return errFilesGone
	}
	tips := c.tips(anyFile)
	rivals := len(slices.DeleteFunc(slices.Clone(tips), c.covered(position{g.id, endOfLog}).has))
	g.update(func(status *Status) {
		if rivals > status.Rivals {
			g.Logger.Error("another data folder ships its backup to the same place; nothing is deleted there until you have chosen one")
		}
		status.Rivals = rivals
	})
	if rivals > 0 {
		if rivals == len(tips) {
			// This generation looks as if it had ended. A further restore point shows the fork to the other server and to a restore.
			g.forceCut()
		}
		return nil
	}
	err = cmp.Or(g.prune(ctx, c), g.repackingError())
	if err != nil && ctx.Err() == nil {
		g.Logger.Warn("old files of the backup could not be deleted", "error", err)
	}
	g.update(func(status *Status) { status.CleanupErr = err })
	return nil
}

// checkAtStop keeps a stop from reporting success for a bucket that has been emptied or continued by another folder since the
// last check.
func (g *generation) checkAtStop(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, stopStepTimeout)
	defer cancel()
	switch l, err := readLineage(ctx, g.Bucket); {
	case err != nil:
		g.Logger.Warn("the bucket of the backup could not be checked at the stop", "error", err)
	case l.markers[g.id] == nil:
		return errFilesGone
	case l.latest() != g.id && !l.covered(position{l.latest(), endOfLog}).has(g.newest.Load().logFile):
		g.update(func(status *Status) { status.Rivals = max(status.Rivals, 1) })
	}
	return nil
}
