package diagnose

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxDamagedRecords is the number of damaged records that a problem names.
const maxDamagedRecords = 5

// damagedRecords returns the known damaged records that keep messages from a subscription. The status must have been read
// before, because its reads make most of them known. segments are those in which it has found damage.
func (s *Service) damagedRecords(ctx context.Context, m *catalog.Map, f *Facts, segments []queue.SegmentID) ([]meta.Key, error) {
	if m.Topic.EverDelayed() {
		// Promotion may run in another process. It leaves damaged entries at the front of the index, and reading them
		// makes them known here.
		overdue := meta.Range{To: record.DelayedSK(f.Now+1, ""), Limit: maxDamagedRecords}
		if _, err := record.QueryDelayed(ctx, s.Meta, m.ID(), m.Topic.DelayShards, overdue); err != nil && !queue.Is(err, queue.KindCorrupt) {
			return nil, err
		}
	}
	return s.Damage.Find(ctx, maxDamagedRecords, func(key meta.Key) bool {
		_, owner, _ := strings.Cut(key.PK, "/")
		owner, segment, _ := strings.Cut(owner, "/")
		switch record.KindAt(key) {
		case meta.KindDelayed, meta.KindSchedule:
			return owner == string(m.ID())
		case meta.KindOccurrence:
			return strings.Contains(key.SK, string(m.ID()))
		case meta.KindCursor, meta.KindLeafDue, meta.KindChainMark:
			return owner == string(f.Subscription.ID)
		case meta.KindGroupPosition, meta.KindGroupMembers:
			return slices.Contains(segments, queue.SegmentID(segment))
		case meta.KindTriggerState:
			return f.Subscription.Trigger != nil && key == record.TriggerStateKey(f.Subscription.Trigger.ID)
		case meta.KindHead, meta.KindPage: // a page does not affect the subscriptions that have passed it
			return slices.Contains(segments, queue.SegmentID(owner))
		}
		return false
	})
}

// describeRecords lists the kinds and keys of records.
func describeRecords(keys []meta.Key) string {
	names := make([]string, len(keys))
	for i, key := range keys {
		names[i] = record.KindAt(key).String() + " record " + strconv.Quote(key.String())
	}
	return strings.Join(names, ", ")
}
