package bucketbackup

import (
	"context"
	"time"
)

// This file slows compaction down to the speed of the bucket. A cut must wait for the merged objects that it refers to, and
// compaction writes them far faster than a link carries them. So each is uploaded before the compactor commits its refs.

// maxMergeWait limits how long the compactor waits for one object. It does not wait again until that upload has ended.
const maxMergeWait = 20 * time.Second

// mergedObject asks for an upload, after which uploaded is closed.
type mergedObject struct {
	key      string
	uploaded chan struct{}
}

// awaitUpload returns at once if no generation is running, or if the previous upload has not ended.
func (t *Tracker) awaitUpload(ctx context.Context, key string) {
	object := mergedObject{key, make(chan struct{})}
	select {
	case t.merged <- object:
	default:
		return
	}
	select {
	case <-object.uploaded:
	case <-time.After(maxMergeWait):
	case <-ctx.Done():
	}
}

func (g *generation) uploadMergedLoop(ctx context.Context) {
	for {
		select {
		case object := <-g.Tracker.merged:
			_, _ = g.upload(ctx, []string{object.key}, ifNew) // after a failure, the next cut uploads it
			close(object.uploaded)
		case <-ctx.Done():
			return
		}
	}
}
