package admission

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// minActiveKeys is how many active keys it takes to stop a scan, because each counts for at most its share of the limit. Fewer keys never
// hold up others, however many messages they have. They get chains instead.
const minActiveKeys = 16

// chainTime is about how long it takes a cursor's partition key to serve one key from a chain. A scan waits for the keys in flight no
// longer than chains would take for all of them, so slow handlers of a few dozen keys hold up no others.
const chainTime = 20 * time.Millisecond

// activeKeys counts what a scan has skipped of the keys in recent claims; see cursors.IsRecent. The zero value has no active keys.
type activeKeys struct {
	// runs has an entry for each active key, total is their sum, and limit is KeyState.MaxActiveRuns.
	runs         map[logview.KeyHash]int
	total, limit int
	// The last run had the key lastKey, and ended before next.
	lastKey logview.KeyHash
	next    queue.Offset
}

// findActiveKeys sets r.active, after the keys in flight have been counted.
func (r *KeyRule) findActiveKeys(ctx context.Context) error {
	inFlight := len(r.counts) + len(r.firstInFlight)
	if r.state.MaxActiveRuns == 0 || inFlight < minActiveKeys {
		return nil
	}
	maxAge := min(time.Duration(inFlight)*chainTime, cursors.MaxActiveTime)
	var recent []record.OffsetRange
	for id, claim := range r.state.Record.Claims {
		if cursors.IsRecent(&claim, r.sc.Now, maxAge) {
			recent = append(recent, cursors.HeldBy(r.state.Record, id)...)
		}
	}
	r.active = activeKeys{runs: make(map[logview.KeyHash]int, inFlight), limit: r.state.MaxActiveRuns}
	if r.sc.Now.Sub(r.state.SharedAt).Abs() < maxAge {
		for _, key := range r.state.Shared {
			r.active.runs[key] = 0
		}
	}
	return r.sc.EachKey(ctx, rangeset.Union(recent), func(_ queue.Offset, keys []logview.KeyHash) {
		for _, key := range keys {
			r.active.runs[key] = 0
		}
	})
}

// skip counts a message that was held back, and reports whether the scan must stop.
func (b *activeKeys) skip(key logview.KeyHash, off queue.Offset) (stop bool) {
	if n, active := b.runs[key]; active && n < b.limit/minActiveKeys && (key != b.lastKey || off != b.next) {
		b.runs[key]++
		b.total++
	}
	b.lastKey, b.next = key, off+1
	return b.limit > 0 && b.total >= b.limit
}
