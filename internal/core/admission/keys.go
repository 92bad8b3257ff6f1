package admission

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/ratelimit"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// KeyState says where the unfinished messages are that precede those of a scan.
type KeyState struct {
	Subscription *record.Subscription
	// Record is the cursor record that is being scanned.
	Record *record.Cursor
	// Ahead counts the unfinished messages in earlier records, if the scan covers only one key.
	Ahead int
	// InAncestors counts, by key, the unfinished messages in the first cursor records of earlier segments.
	InAncestors map[logview.KeyHash]int
	// Kept counts, by key, further messages in flight, whose claims a seek has kept.
	Kept map[logview.KeyHash]int
	// Shared has the keys of the messages in the cursor's shared leaves, of which the last was admitted at SharedAt.
	Shared   map[queue.Offset]logview.KeyHash
	SharedAt queue.Millis
	// FirstOfKey selects at most one message of each key.
	FirstOfKey bool
	// WithLeaves has a finder for each segment whose leaves have to be searched for each key.
	WithLeaves []*cursors.ChainFinder
	// FIFO lets a message in flight block only the messages after it.
	FIFO bool
	// MaxActiveRuns, unless 0, ends the scan once it has skipped that many runs of messages whose keys are only active.
	MaxActiveRuns int
	// FreeSlots, unless nil, is how many messages the consumer can start at once. It claims any others ahead.
	FreeSlots *int
	// MayStall ends the scan if it mostly finds blocked messages.
	MayStall bool
	// Stuck, unless nil, makes a single blocked message suffice for that if its key is listed or has a chain. Every poll would read those leaves.
	Stuck map[record.Chain]bool
}

// KeyRule makes messages wait for earlier unfinished messages of their key.
//
// With ordering by key, a message is admitted only if no message of its key is in flight and no earlier one was left
// behind. A scan therefore always selects the first unfinished messages of a key. Of two claims for the same key only one
// can be written, because both consume the same part of the cursor.
type KeyRule struct {
	admitAll
	sc    *cursors.Scanner
	state KeyState
	// counts has each key's messages that are in flight, left behind or selected. A key is blocked at limit.
	counts map[logview.KeyHash]int
	limit  int
	// countsSelected is set if the messages of this response count towards limit.
	countsSelected bool
	// isolatesRetries is set if a message that has failed before gets no followers, because another failure would waste their
	// rate limit tokens. isRetry describes the message that Admit saw last.
	isolatesRetries, isRetry bool
	// searched holds the keys whose messages in leaves have been counted.
	searched map[logview.KeyHash]bool
	// chained are the chains that those searches have found.
	chained []record.Chain
	active  activeKeys
	stall   stall
	// hasTokens, unless nil, blocks a key that has no rate limit tokens, so that its leaves need not be searched.
	hasTokens func(ctx context.Context, key logview.KeyHash, off queue.Offset) (bool, error)
	// firstInFlight is each key's lowest offset in flight. Only a FIFO claim has it.
	firstInFlight map[logview.KeyHash]queue.Offset
}

// MessagesPerKey returns how many messages of a key may be in flight, or 0 for any number. With ordering by key, they are all in
// one response.
func MessagesPerKey(sub *record.Subscription) int {
	configured, affordable := cursors.InFlightPerKey(sub), ratelimit.MessagesPerOrderedKey(sub)
	return min(cmp.Or(configured, affordable), cmp.Or(affordable, configured))
}

// LimitKeys adds a KeyRule to a scan. It reads the keys of the messages in flight.
func LimitKeys(ctx context.Context, sc *cursors.Scanner, state KeyState) (*KeyRule, error) {
	sub := state.Subscription
	perKey := MessagesPerKey(sub)
	if state.FirstOfKey {
		perKey = 1
	}
	r := &KeyRule{
		sc: sc, state: state, counts: make(map[logview.KeyHash]int), limit: max(perKey, 1) - state.Ahead,
		countsSelected: perKey > 0, isolatesRetries: ratelimit.MessagesPerOrderedKey(sub) > 0,
	}
	for key, n := range state.InAncestors {
		r.countUnfinished(key, n)
	}
	for key, n := range state.Kept {
		r.countUnfinished(key, n)
	}
	r.countShared()
	if len(state.WithLeaves) > 0 {
		r.searched = make(map[logview.KeyHash]bool)
	}
	if state.FIFO {
		r.firstInFlight = make(map[logview.KeyHash]queue.Offset)
	}
	if r.singleKey() && (cursors.RoundRobin(sub) || perKey > 0) {
		sc.SkipsLeft = cursors.KeyWindow(sub) // the key is blocked by then, so skipping more finds nothing
	}
	sc.AddRule(r, cursors.Sequential)
	err := r.countInFlight(ctx)
	return r, err
}

// Admit implements cursors.Admission.
func (r *KeyRule) Admit(ctx context.Context, m cursors.Message) (bool, error) {
	key := m.Keys[0]
	r.isRetry = m.Selection != nil && m.Selection.Due != nil && m.Selection.Due.Attempts > 0
	if first, ok := r.firstInFlight[key]; !ok || first >= m.Offset {
		if err := r.searchLeaves(ctx, m); err != nil || !r.isBlocked(key) {
			return err == nil, err
		}
	}
	if r.active.skip(key, m.Offset) {
		r.sc.AtActiveKeys = true
	}
	r.noteBlocked(m)
	return false, nil
}

// Observe implements cursors.Admission.
func (r *KeyRule) Observe(_ queue.Offset, key logview.KeyHash, selected bool) {
	if selected {
		r.stall.selected++
	}
	switch {
	case key == logview.NoKey:
	case !selected:
		r.countUnfinished(key, 1)
	case r.isolatesRetries && r.isRetry:
		r.block(key)
	case r.countsSelected:
		// Ordering alone lets one response have any number of a key's messages, because its consumer handles them in order.
		r.counts[key]++
	}
}

// singleKey reports whether the scan is in a leaf of a chain, whose messages all have the same key.
func (r *KeyRule) singleKey() bool { return r.state.Record.Chain() != "" }

func (r *KeyRule) isBlocked(key logview.KeyHash) bool { return r.counts[key] >= r.limit }

func (r *KeyRule) block(key logview.KeyHash) { r.counts[key] += r.limit }

// countUnfinished counts n unfinished messages of a key that are not part of this response. With ordering by key, a
// single one blocks the key.
func (r *KeyRule) countUnfinished(key logview.KeyHash, n int) {
	if r.state.Subscription.OrderedByKey() {
		r.block(key)
	} else {
		r.counts[key] += n
	}
}

// countShared counts the messages in shared leaves. If the scan is in one of those, only a key's messages in earlier leaves count.
func (r *KeyRule) countShared() {
	own := make(map[logview.KeyHash]queue.Offset) // each key's first message in the scanned leaf
	if cur := r.state.Record; cur.Leaf != "" {
		for off, key := range r.state.Shared {
			if first, ok := own[key]; off < cur.Next && !cur.IsDone(off) && (!ok || off < first) {
				own[key] = off
			}
		}
	}
	for off, key := range r.state.Shared {
		if key != logview.NoKey && (r.state.Record.Leaf == "" || off < own[key]) {
			r.countUnfinished(key, 1)
		}
	}
}

// countInFlight counts the keys of all messages in flight in the record.
func (r *KeyRule) countInFlight(ctx context.Context) error {
	defer r.sc.ResetReads() // MaxInFlight limits these reads, and they must not keep the scan from reaching other messages
	err := r.sc.EachKey(ctx, cursors.InLiveClaims(r.state.Record, r.sc.Now), func(first queue.Offset, keys []logview.KeyHash) {
		for i, key := range keys {
			switch _, known := r.firstInFlight[key]; {
			case key == logview.NoKey, known:
			case r.state.FIFO:
				r.firstInFlight[key] = first + queue.Offset(i)
			default:
				r.countUnfinished(key, 1)
			}
		}
	})
	if err != nil {
		return err
	}
	return r.findActiveKeys(ctx)
}

// searchLeaves counts the messages that m's key has in leaves. It looks up some of the following keys in the same read: enough
// to fill the response, and more the more the scan has skipped.
func (r *KeyRule) searchLeaves(ctx context.Context, m cursors.Message) error {
	if len(r.state.WithLeaves) == 0 || !r.needsSearch(m.Keys[0]) {
		return nil
	}
	keys, wanted := m.Keys, min(max(r.sc.MessagesLeft, r.sc.Skips()), meta.MaxGetKeys)
	if r.sc.Skips() > len(keys) && len(keys) < wanted { // small batches would cost a read for each key
		following := record.OffsetRange{Lo: m.Offset + queue.Offset(len(keys)), Hi: m.Offset + queue.Offset(wanted)}
		keys = r.sc.View.CachedKeys(slices.Clone(keys), following)
	}
	var lookup []record.Chain
	for i, key := range keys {
		if i > 0 && (len(lookup) == 0 || len(lookup) >= wanted) {
			break
		}
		if !r.needsSearch(key) {
			continue
		}
		if r.hasTokens != nil {
			if ok, err := r.hasTokens(ctx, key, m.Offset+queue.Offset(i)); err != nil {
				return err
			} else if !ok {
				continue
			}
		}
		lookup = append(lookup, cursors.ChainOf(key, 0))
		r.searched[key] = true
	}
	if len(lookup) == 0 {
		return nil
	}
	for _, finder := range r.state.WithLeaves {
		chains, err := finder.Existing(ctx, lookup)
		if err != nil {
			return err
		}
		if err := r.countChains(ctx, finder, chains); err != nil {
			return err
		}
	}
	r.sc.NoteLookup()
	return nil
}

func (r *KeyRule) needsSearch(key logview.KeyHash) bool {
	return key != logview.NoKey && !r.staysBlocked(key) && !r.searched[key]
}

// staysBlocked reports whether a key is blocked for the rest of the scan. It first blocks a key whose chain is remembered to leave no room.
func (r *KeyRule) staysBlocked(key logview.KeyHash) bool {
	if key != logview.NoKey && len(r.state.WithLeaves) > 0 && !r.isBlocked(key) && !r.searched[key] {
		n := r.state.WithLeaves[0].RememberedCount(key, r.sc.Now)
		if n > 0 && (r.state.Subscription.OrderedByKey() || r.counts[key]+n >= r.limit) {
			r.block(key)
		}
	}
	return r.isBlocked(key)
}

// JumpBacklog lets the scan jump over the messages of blocked keys.
func (r *KeyRule) JumpBacklog() { r.sc.JumpBlocked(r.staysBlocked) }

// countChains counts the messages in chains of one segment's cursor.
func (r *KeyRule) countChains(ctx context.Context, finder *cursors.ChainFinder, chains []record.Chain) (err error) {
	r.chained = append(r.chained, chains...)
	counts := make([]int, len(chains))
	if sub := r.state.Subscription; !sub.OrderedByKey() || finder.Remembers { // with ordering by key, the mark alone blocks the key
		if counts, err = finder.Count(ctx, sub, chains); err != nil {
			return err
		}
	}
	for i, chain := range chains {
		r.countUnfinished(logview.KeyHash(chain.Number()), counts[i])
	}
	return nil
}
