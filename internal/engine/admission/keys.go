package admission

import (
	"context"

	"github.com/spillway-mq/spillway/internal/engine/cursors"
	"github.com/spillway-mq/spillway/internal/engine/logview"
	"github.com/spillway-mq/spillway/internal/engine/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// KeyState says where the unfinished messages are that precede those of a scan.
type KeyState struct {
	Store        *cursors.Store
	Subscription *record.Subscription
	// Record is the cursor record that is being scanned.
	Record *record.Cursor
	// Ahead counts the unfinished messages in earlier records, if the scan covers only one key.
	Ahead int
	// InAncestors counts, by key, the unfinished messages in the first cursor records of earlier segments.
	InAncestors map[logview.KeyHash]int
	// WithLeaves are the segments whose leaves have to be searched for each key.
	WithLeaves []queue.SegmentID
	// FIFO lets a message in flight block only the messages after it.
	FIFO bool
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
	// searched holds the keys whose messages in leaves have been counted.
	searched map[logview.KeyHash]bool
	// firstInFlight is each key's lowest offset in flight. Only a FIFO claim has it.
	firstInFlight map[logview.KeyHash]queue.Offset
}

// LimitKeys adds a KeyRule to a scan. It reads the keys of the messages in flight.
func LimitKeys(ctx context.Context, sc *cursors.Scanner, state KeyState) (*KeyRule, error) {
	sub := state.Subscription
	r := &KeyRule{sc: sc, state: state, counts: make(map[logview.KeyHash]int), limit: max(cursors.InFlightPerKey(sub), 1) - state.Ahead}
	for key, n := range state.InAncestors {
		r.countUnfinished(key, n)
	}
	if len(state.WithLeaves) > 0 {
		r.searched = make(map[logview.KeyHash]bool)
	}
	if state.FIFO {
		r.firstInFlight = make(map[logview.KeyHash]queue.Offset)
	}
	if r.singleKey() && (cursors.RoundRobin(sub) || sub.MaxInFlightPerKey > 0) {
		sc.SkipsLeft = cursors.KeyWindow(sub) // the key is blocked by then, so skipping more finds nothing
	}
	sc.AddRule(r, cursors.Sequential)
	err := r.countInFlight(ctx)
	return r, err
}

// Admit implements cursors.Admission.
func (r *KeyRule) Admit(ctx context.Context, m cursors.Message) (bool, error) {
	key := m.Keys[0]
	if first, ok := r.firstInFlight[key]; ok && first < m.Offset {
		return false, nil
	}
	if err := r.searchLeaves(ctx, m.Keys); err != nil {
		return false, err
	}
	return !r.isBlocked(key), nil
}

// Observe implements cursors.Admission.
func (r *KeyRule) Observe(_ queue.Offset, key logview.KeyHash, selected bool) {
	switch {
	case key == logview.NoKey:
	case !selected:
		r.countUnfinished(key, 1)
	case cursors.InFlightPerKey(r.state.Subscription) > 0:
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

// countInFlight counts the keys of all messages in flight in the record.
func (r *KeyRule) countInFlight(ctx context.Context) error {
	var live []record.OffsetRange
	for _, claim := range r.state.Record.Claims {
		for _, part := range claim.Parts {
			if part.Expires > r.sc.Now {
				live = append(live, part.OffsetRange)
			}
		}
	}
	defer r.sc.ResetReads() // MaxInFlight limits these reads, and they must not keep the scan from reaching other messages
	return r.sc.EachKey(ctx, rangeset.Union(live), func(first queue.Offset, keys []logview.KeyHash) {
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
}

// searchLeaves counts the messages that keys[0] has in leaves. It looks up some of the following keys in the same read.
func (r *KeyRule) searchLeaves(ctx context.Context, keys []logview.KeyHash) error {
	if len(r.state.WithLeaves) == 0 || !r.needsSearch(keys[0]) {
		return nil
	}
	var lookup []logview.KeyHash
	for _, key := range keys {
		if r.needsSearch(key) {
			lookup = append(lookup, key)
			r.searched[key] = true
		}
		if len(lookup) >= min(r.sc.MessagesLeft, meta.MaxGetKeys) {
			break
		}
	}
	for _, seg := range r.state.WithLeaves {
		if err := r.countChains(ctx, seg, lookup); err != nil {
			return err
		}
	}
	return nil
}

func (r *KeyRule) needsSearch(key logview.KeyHash) bool {
	return key != logview.NoKey && !r.isBlocked(key) && !r.searched[key]
}

// countChains counts the messages that keys have in the leaves of one segment's cursor.
func (r *KeyRule) countChains(ctx context.Context, seg queue.SegmentID, keys []logview.KeyHash) error {
	store, sub := r.state.Store, r.state.Subscription
	marks := make([]meta.Key, len(keys))
	for i, key := range keys {
		marks[i] = record.ChainMarkKey(sub.ID, seg, cursors.ChainOf(key, 0))
	}
	found, err := store.Meta.GetAll(ctx, marks)
	if err != nil {
		return err
	}
	for i, key := range keys {
		if found[i].Record == nil {
			continue
		}
		n := 1 // with ordering by key, the mark alone blocks the key
		if !sub.OrderedByKey() {
			if n, err = store.CountInChain(ctx, sub, seg, cursors.ChainOf(key, 0)); err != nil {
				return err
			}
		}
		r.countUnfinished(key, n)
	}
	return nil
}
