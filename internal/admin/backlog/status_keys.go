package backlog

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ReadyKey counts the ready messages of one key, or of all messages without a key.
type ReadyKey struct {
	Hash  logview.KeyHash
	Ready uint64
	// Since is since when the first of them has been ready.
	Since queue.Millis
	// Blocked is set if they wait for messages of the key that are in flight or backing off.
	Blocked bool

	first position
	busy  uint64
}

// FirstMessage returns the key's first ready message. It may read an index.
func (k *ReadyKey) FirstMessage(ctx context.Context) *PendingMessage { return k.first.describe(ctx) }

// ReadyKeys returns the keys that have ready messages, starting with the one that has waited longest. Chains need no reads.
// For the other messages it reads up to about twice keyScanRefs indexes, so the counts are lower bounds.
func (e *Examination) ReadyKeys(ctx context.Context) (keys []*ReadyKey) {
	byHash := make(map[logview.KeyHash]*ReadyKey)
	add := func(m examined, n uint64) {
		k := byHash[m.key]
		if k == nil {
			k = &ReadyKey{Hash: m.key}
			byHash[m.key] = k
		}
		if m.in.state != stateClaimable {
			k.busy += n
			k.Blocked = m.key != logview.NoKey && k.busy >= uint64(cursors.KeyWindow(e.sub))
			return
		}
		if k.Ready == 0 {
			k.first, k.Since = m.position, max(m.visible, m.in.entry.until)
			keys = append(keys, k)
		}
		k.Ready += n
	}
	segments := e.segmentsByEpoch()
	for _, c := range segments {
		refs := &readLimit{limit: int64(max(minKeyScanRefs, keyScanRefs/len(segments)))}
		for i := range c.ranges {
			r := &c.ranges[i]
			if r.key != logview.NoKey && r.existing > 0 && r.firstRef != nil {
				add(examined{position{c, r, r.firstOffset}, r.key, r.firstRef.VisibleAt()}, r.existing)
				continue
			}
			if i == len(c.ranges)-1 { // the messages that no claim has reached show best whether consumers are absent
				refs = &readLimit{limit: refs.limit}
			}
			e.eachMessage(ctx, c, r, refs, func(m examined) bool {
				add(m, 1)
				return true
			})
		}
	}
	slices.SortStableFunc(keys, func(a, b *ReadyKey) int { return cmp.Compare(a.Since, b.Since) })
	return keys
}
