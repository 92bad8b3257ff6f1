package cursors

import (
	"cmp"
	"context"

	"github.com/spillway-mq/spillway/internal/engine/logview"
	"github.com/spillway-mq/spillway/internal/engine/ratelimit"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// admitByRate reports whether the rate limit of its key allows the message at off, and then counts it as selected. A scan
// reserves no tokens, because its result may be discarded.
func (sc *Scanner) admitByRate(ctx context.Context, key logview.KeyHash, off queue.Offset) (bool, error) {
	if key == logview.NoKey || !sc.Allowance.LimitsKeys() {
		return true, nil
	}
	selected := sc.selectedByKey[key]
	if selected == 0 && len(sc.selectedByKey) >= sc.Allowance.KeysLeft() {
		sc.Filled, sc.Allowance.Truncated = true, true
		return false, nil
	}
	tokens, due, err := sc.Allowance.Available(ctx, uint64(key), func() []uint64 { return sc.upcomingKeys(off) })
	if err != nil || tokens <= selected {
		sc.PerKey[key] += sc.PerKeyLimit // the key's later messages need no lookup
		if due != 0 {
			sc.RateDue = min(cmp.Or(sc.RateDue, due), due)
		}
		return false, err
	}
	if sc.selectedByKey == nil {
		sc.selectedByKey = make(map[logview.KeyHash]int)
	}
	sc.selectedByKey[key]++
	return true, nil
}

// upcomingKeys returns the keys that the scan will probably reach after off: enough to fill the response, and more the
// more it has skipped.
func (sc *Scanner) upcomingKeys(off queue.Offset) (keys []uint64) {
	if sc.SingleKey {
		return nil
	}
	n := min(sc.MessagesLeft+max(0, MaxScanSkips-sc.SkipsLeft), ratelimit.MaxKeysPerWrite)
	for _, key := range sc.View.CachedKeys(nil, record.OffsetRange{Lo: off, Hi: off + queue.Offset(n)}) {
		if key != logview.NoKey && !sc.isBlocked(key) {
			keys = append(keys, uint64(key))
		}
	}
	return keys
}
