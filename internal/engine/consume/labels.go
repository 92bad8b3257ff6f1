package consume

import (
	"maps"
	"strconv"

	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// labels are the headers of a letter's new ref. Those that tell of this move replace those of the one before.
func (l *letter) labels(from source, at queue.Millis) batch.Headers {
	id := queue.MessageID{Segment: from.seg.ID, Offset: l.off}.String()
	add := map[string]string{
		HeaderReason:       l.reason,
		HeaderSourceTopic:  from.m.Name,
		HeaderSourceID:     id,
		HeaderSubscription: from.sub.Name,
		HeaderAttempts:     strconv.FormatUint(uint64(l.attempts), 10),
		HeaderMoved:        at.String(),
	}
	drop := map[string]string{queue.HeaderRedriveSourceID: id, queue.HeaderRedriveMoved: at.String()}
	if l.redriven {
		add, drop = drop, add
	}
	all := maps.Collect(batch.Headers(l.loc.Ref.Headers).All())
	if l.redriven && all[HeaderReason] == queue.ReasonMaxHops {
		all[queue.HeaderHops] = "0" // or the trigger would give it up again at once
	}
	for name := range drop {
		delete(all, name)
	}
	maps.Copy(all, add)
	if all[queue.HeaderRedriveSubscription] = l.addressee; l.addressee == "" {
		delete(all, queue.HeaderRedriveSubscription)
	}
	return batch.Headers(nil).Merge(all)
}
