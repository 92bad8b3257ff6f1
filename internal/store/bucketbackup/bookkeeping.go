package bucketbackup

import (
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// Bookkeeping recognizes the changes that a server commits even while it is idle: leases, the activity index, the compactor's schedule
// and progress, the times at which consumers have polled, and the heartbeats of readers. A restore loses nothing with them. The zero value
// is ready to use, and it is not safe for concurrent use.
type Bookkeeping struct {
	// checkpoints has the segments and offsets of each member of a reader group, as of its last heartbeat.
	checkpoints map[meta.Key][]record.SegmentLease
}

// Matches is for Tracker.Deferrable.
func (b *Bookkeeping) Matches(entryKey string, value []byte) bool {
	key, isRecord := boltmeta.RecordKeyOf(entryKey)
	switch {
	case !isRecord: // an index changes only together with a record, which decides
		return true
	case key.PK == record.ProgressPK, key.PK == record.WorkPK(0):
		return true
	case key.PK == record.ActivityPK: // an entry is shipped with the write that it covers
		return true
	case hasFormOf(key, record.LeaseKey("")), hasFormOf(key, record.ConsumersKey("")):
		return true
	case hasFormOf(key, record.CleanerKey("")), hasFormOf(key, record.FilesKey("")):
		return true
	case strings.HasPrefix(key.PK, record.ReadersPK("")):
		return b.isHeartbeat(key, value)
	}
	return false
}

// hasFormOf reports whether key is like unnamed, but with a name at the end of its partition key.
func hasFormOf(key, unnamed meta.Key) bool {
	return key.SK == unnamed.SK && strings.HasPrefix(key.PK, unnamed.PK)
}

// isHeartbeat reports whether a record is a member of a reader group whose checkpoints have not changed.
func (b *Bookkeeping) isHeartbeat(key meta.Key, value []byte) bool {
	previous, known := b.checkpoints[key]
	delete(b.checkpoints, key)
	item, _ := record.Decode(key, value) // a deletion has no record
	member, ok := item.Record.(*record.ReaderMember)
	if !ok {
		return false
	}
	if b.checkpoints == nil {
		b.checkpoints = make(map[meta.Key][]record.SegmentLease)
	}
	b.checkpoints[key] = member.Leases
	return known && slices.Equal(previous, member.Leases)
}
