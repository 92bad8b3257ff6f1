package boltmeta

import (
	"encoding/binary"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/driver"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// sweep removes expired records, in separate commits between batches.
func (s *Store) sweep(b *batch) {
	now := s.opts.Clock.Millis()
	for {
		n, err := s.sweepOnce(b, now)
		if err != nil || n < sweepBatch {
			return
		}
	}
}

// sweepBatch is the maximum number of records that one commit removes.
const sweepBatch = 500

func (s *Store) sweepOnce(b *batch, now queue.Millis) (n int, err error) {
	defer b.clear()
	if _, _, err = b.evaluateAll(nil); err != nil {
		return 0, err
	}
	_, err = guarded("sweep", func() error { return b.findExpired(now) })
	n = len(b.overlay.slots) + len(b.overlay.obsolete)
	switch {
	case err != nil:
		return 0, b.handleFailure(err)
	case n == 0:
		return 0, b.abandon()
	}
	if err := s.commitBatch(b); err != nil {
		return 0, err
	}
	s.stats.swept.Add(uint64(len(b.overlay.slots)))
	return n, nil
}

// findExpired adds the deletion of up to sweepBatch expired records to the overlay.
func (b *batch) findExpired(now queue.Millis) error {
	const stamp = 8
	for k := range b.buckets.walk(span{bucket: inExpiry}) {
		if len(k) < stamp {
			return &queue.Error{Op: "sweep", Kind: queue.KindCorrupt, Message: "the expiry index is damaged"}
		}
		at := queue.Millis(binary.BigEndian.Uint64([]byte(k[:stamp])))
		if at > now || len(b.overlay.slots)+len(b.overlay.obsolete) >= sweepBatch {
			return nil
		}
		key, _ := keyAt(inRecords, k[stamp:])
		_, base, err := b.find(key)
		d, damaged := meta.AsDamaged(err)
		switch kind := record.KindAt(key); {
		case err != nil && !damaged:
			return err
		case damaged && d.Cause == meta.CauseKey:
			return nil // the next sweep comes after the repair
		case driver.Expiry(base) == at:
			b.overlay.slots[key] = &slot{base: base}
			b.countDeletion(key, base)
			continue
		case driver.Expiry(base) > at:
			// Earlier versions gave the dedup record of a delayed message an earlier expiry.
			b.overlay.reindexed = append(b.overlay.reindexed, expiryKey(driver.Expiry(base), key))
		case damaged && kind != meta.KindPayload && kind != meta.KindObjectRelease:
			b.overlay.slots[key] = &slot{}
		}
		// An entry is stale if a damaged record was overwritten. Earlier versions also put payload records and their
		// releases into the index.
		b.overlay.obsolete = append(b.overlay.obsolete, string(inExpiry)+k)
	}
	return nil
}
