package admission

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/ratelimit"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// readAheadPerConflict is how many more buckets a claim prefetches per message after each conflict. A retry that has to read
// takes twice as long, and loses to those that do not.
const readAheadPerConflict = 8

// rateRule holds back the messages whose key has no token. It reserves no tokens, because the scan may be discarded.
type rateRule struct {
	admitAll
	sc        *cursors.Scanner
	keys      *KeyRule
	allowance *ratelimit.Allowance
	// selected counts the tokens that the scan needs, by key.
	selected map[logview.KeyHash]int
	// lookahead may be nil. total counts all messages that the scan has selected.
	lookahead *Lookahead
	total     int
}

// LimitRate makes a scan select only as many messages of each key as the key has tokens. It needs the scan's KeyRule, which
// keeps a key's later messages from taking the tokens of those that wait. Unless lookahead is nil, the scan also ends at the
// first message that would spend too many of its key's tokens ahead of the consumer's handlers.
func LimitRate(sc *cursors.Scanner, keys *KeyRule, allowance *ratelimit.Allowance, lookahead *Lookahead) {
	r := &rateRule{sc: sc, keys: keys, allowance: allowance, selected: make(map[logview.KeyHash]int), lookahead: lookahead}
	keys.hasTokens = r.hasTokens
	sc.AddRule(r, cursors.Sequential)
}

func (r *rateRule) Admit(ctx context.Context, m cursors.Message) (bool, error) {
	sc, key := r.sc, m.Keys[0]
	switch {
	case sc.Fitting(m.Selection, m.Bytes) == 0:
		return false, nil // reading its bucket would be wasted
	case key == logview.NoKey:
		return true, nil
	case r.selected[key] == 0 && len(r.selected) >= r.allowance.KeysLeft():
		// The transaction has no room for another bucket. The claim continues with a second one.
		sc.Filled, r.allowance.Truncated = true, true
		return false, nil
	}
	tokens, due, err := r.allowance.Available(ctx, uint64(key), func() []uint64 { return r.upcomingKeys(m.Offset) })
	if err == nil && tokens > r.selected[key] {
		if r.exceedsLookahead(key, tokens) {
			// Skipping the message instead would move it to its key's chain, which costs more than another claim.
			sc.Filled = true
			return false, nil
		}
		return true, nil
	}
	r.keys.block(key) // the key's later messages need no lookup
	sc.AdmitsAt = queue.Earlier(sc.AdmitsAt, due)
	return false, err
}

// exceedsLookahead reports whether another message of a key would have no free slot, and be too costly to give back.
func (r *rateRule) exceedsLookahead(key logview.KeyHash, tokens int) bool {
	l := r.lookahead
	if l == nil || r.total < l.FreeSlots {
		return false
	}
	earlier := l.claimed[key]
	return earlier+r.selected[key] >= ratelimit.LookaheadPerKey(r.keys.state.Subscription.RateLimitPerKey, earlier+tokens)
}

func (r *rateRule) Observe(_ queue.Offset, key logview.KeyHash, selected bool) {
	if !selected {
		return
	}
	r.total++
	if key != logview.NoKey {
		r.selected[key]++
	}
}

// hasTokens reports whether the key of the message at off has tokens, and otherwise blocks it. The cache usually knows that a key
// has none, whereas a search of its leaves always takes a read.
func (r *rateRule) hasTokens(ctx context.Context, key logview.KeyHash, off queue.Offset) (bool, error) {
	_, due, err := r.allowance.Available(ctx, uint64(key), func() []uint64 { return r.upcomingKeys(off) })
	if due != 0 {
		r.keys.block(key)
		r.sc.AdmitsAt = queue.Earlier(r.sc.AdmitsAt, due)
	}
	return due == 0, err
}

// upcomingKeys returns the keys that the scan will probably reach after off: enough to fill the response, and more the
// more it has skipped or conflicted.
func (r *rateRule) upcomingKeys(off queue.Offset) (keys []uint64) {
	if r.keys.singleKey() {
		return nil
	}
	r.sc.NoteLookup() // the caller is about to read the buckets
	n := min(r.sc.MessagesLeft*(1+readAheadPerConflict*r.allowance.Conflicts)+r.sc.Skips(), ratelimit.MaxKeysPerWrite)
	for _, key := range r.sc.View.CachedKeys(nil, record.OffsetRange{Lo: off, Hi: off + queue.Offset(n)}) {
		if key != logview.NoKey && !r.keys.isBlocked(key) {
			keys = append(keys, uint64(key))
		}
	}
	return keys
}
