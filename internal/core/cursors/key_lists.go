package cursors

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file passes the keys that one sort has read on to the next. Each sort may run in another function instance, which would otherwise
// read the batch of every message that runs or waits. A list costs one write unit for 128 messages.

const (
	// keyListLifetime is far longer than a message waits in a first record, unless its consumers are away.
	keyListLifetime = time.Hour
	// maxKeyLists limits the lists of one read. They cover about a minute of sorts.
	maxKeyLists = 300
	// Fewer keys than minListedKeys are in a few batches. maxListedKeys keeps a list far below the size limit of a record.
	minListedKeys, maxListedKeys = 16, 16_384
)

// saveKeys stores the last keys of r that the process has cached. A failure only costs later sorts some reads.
func (s *Store) saveKeys(ctx context.Context, sub *record.Subscription, v *logview.View, r record.OffsetRange) {
	r.Lo = r.Hi - queue.Offset(min(r.Len(), maxListedKeys))
	if keys := v.CachedKeys(nil, r); len(keys) >= minListedKeys {
		list := &record.KeyList{
			Subscription: sub.ID, Segment: v.ID, Last: r.Lo + queue.Offset(len(keys)-1), Keys: keys, Expires: v.Now.Add(keyListLifetime),
		}
		_, _ = s.Meta.Apply(ctx, meta.Put{Record: list, Version: meta.NewVersion(s.IDs)})
	}
}

// loadKeys caches the stored keys from the first message of some ranges on whose key the process lacks. After a failure, scans read the batches.
func (s *Store) loadKeys(ctx context.Context, sub *record.Subscription, v *logview.View, ranges []record.OffsetRange) {
	for _, r := range ranges {
		missing := r.Lo + queue.Offset(len(v.CachedKeys(nil, r)))
		if missing == r.Hi {
			continue
		}
		q := record.KeyListsFrom(sub.ID, v.ID, missing)
		q.Limit, q.IncludeDamaged = maxKeyLists, true
		page, _ := s.Meta.Query(ctx, q)
		for _, item := range page.Items {
			if list, ok := item.Record.(*record.KeyList); ok && list.First() <= list.Last {
				v.CacheKeys(list.First(), list.Keys)
			}
		}
		return
	}
}
