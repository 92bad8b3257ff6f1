package trigger

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// handBackAfter is how long a hosted dispatcher continues after it was last needed, because leaving the cursor group and
	// joining it again takes several writes.
	handBackAfter = 2 * time.Second
	// nearHead is how many messages of a segment may wait for a subscriber that has caught up, unless a batch has more.
	nearHead = 100
)

// handBack decides when a hosted dispatcher returns a subscriber to its host although messages keep arriving. While it is
// active, the dispatcher claims nothing, and delivers what it holds. A failure or a slow call makes it claim again.
type handBack struct {
	service *Service
	// host is nil unless the dispatcher is hosted.
	host    *host
	view    *triggerView
	heads   *headWatcher
	jobs    *jobList
	foreign *foreignClaims
	health  *targetHealth

	active bool
	// unconfirmed is set until the first delivery, if the subscriber was awaiting its confirmation when the dispatcher started.
	unconfirmed bool
	// neededAt is when the dispatcher started, or last did something that its host cannot do. checkedAt is when it last read
	// the cursors.
	neededAt, checkedAt queue.Millis
}

// recordCall notes whether the host could have handled the messages of a call. It can only append them or filter them out.
func (b *handBack) recordCall(o *outcome, now queue.Millis) {
	switch {
	case o.failed > 0 || o.reason != "":
		b.neededAt = now
	case o.NoneDelivered || appendsToTopic(&b.view.config):
	case b.unconfirmed: // nothing follows a confirmation request, so waiting would only claim those of other endpoints
		b.neededAt, b.unconfirmed = 0, false
	default:
		b.neededAt = now
	}
}

// update starts or abandons the hand-back.
func (b *handBack) update(ctx context.Context, now queue.Millis) (err error) {
	switch {
	case b.host == nil || b.needed(now):
		b.active = false
	case !b.active && elapsed(b.checkedAt, recheckInterval, now):
		b.checkedAt = now
		if b.host.canShare(b.view.sub) {
			b.active, err = b.caughtUp(ctx)
		}
	}
	return err
}

// needed reports whether the subscriber is known to need a dispatcher of its own.
func (b *handBack) needed(now queue.Millis) bool {
	isSlow := func(j *job) bool { return j.cancel != nil && now.Sub(j.started) >= handBackAfter }
	unhealthy := b.health.Failures > toleratedFailures || b.health.inCooldown() || b.health.deferred(now)
	return !elapsed(b.neededAt, handBackAfter, now) || unhealthy || b.jobs.count(isSlow) > 0 || !b.foreign.counted() || b.foreign.calls() > 0
}

// caughtUp reports whether every cursor is near its head and has no retries. It reads the cursors, because only they show
// the retries that an earlier dispatcher has left.
func (b *handBack) caughtUp(ctx context.Context) (bool, error) {
	sub := b.view.sub
	for segments := range slices.Chunk(b.service.Consume.Cursors.UndrainedSegments(b.view.m, sub), meta.MaxGetKeys) {
		keys := make([]meta.Key, len(segments))
		for i, seg := range segments {
			if b.heads.bySegment[seg.ID] == nil { // a sealed segment has messages left
				return false, nil
			}
			keys[i] = record.CursorKey(sub.ID, seg.ID)
		}
		items, err := b.service.Meta.GetAll(ctx, keys)
		if err != nil {
			return false, err
		}
		for i, seg := range segments {
			head := b.heads.bySegment[seg.ID]
			cur, ok := items[i].Record.(*record.Cursor)
			if !ok {
				cur = cursors.Initial(sub, seg, head)
			}
			if len(cur.Retries) > 0 || cur.Leaves.End != 0 || cur.Next+queue.Offset(max(nearHead, b.view.config.BatchSize)) <= head.Next {
				return false, nil
			}
		}
	}
	return true, nil
}
