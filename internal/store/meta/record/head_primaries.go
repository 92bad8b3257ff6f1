package record

import (
	"errors"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// MaxHeadPrimaries bounds Head.Primaries. A head forgets its oldest entry to make room for a new one.
const MaxHeadPrimaries = 16

// Primaries says on which database primary each part of a segment was appended, oldest first. It has the role of Kafka's
// leader epochs: a failover can take back the end of a segment and give its offsets to other messages, but a primary
// assigns each offset only once. So two versions of a segment that share an entry have the same messages up to the point
// where either version ends that entry.
//
// The zero entry stands for the messages that were appended before any primary was recorded, and an empty list means
// that entry alone. Entries are compared only for equality, because timelines start again after a restore or pg_upgrade.
// A list is immutable.
type Primaries []PrimaryStart

// PrimaryStart is the first offset of a segment that was appended on a primary.
type PrimaryStart struct {
	Primary primary.ID
	First   queue.Offset
}

// CommonPrefix compares the segment with an earlier observation: the offsets below end, in a head whose Primaries were
// seen, or ended with seen. It returns the offset below which the segment still has the same messages. That is end if
// nothing was lost. The head must have been read after the observation.
//
// If the lists share no entry, because one has forgotten too many, nothing is known to be the same. CommonPrefix then
// returns 0 and false.
func (h *Head) CommonPrefix(seen Primaries, end queue.Offset) (common queue.Offset, known bool) {
	current := h.Primaries.orUnrecorded()
	for _, entry := range slices.Backward(seen.orUnrecorded()) {
		i := slices.Index(current, entry)
		if i < 0 {
			end = min(end, entry.First) // everything that was appended on this primary is lost
			continue
		}
		if i+1 < len(current) {
			end = min(end, current[i+1].First)
		}
		return min(end, h.Next), true
	}
	return 0, false
}

func (p Primaries) orUnrecorded() Primaries {
	if len(p) == 0 {
		return Primaries{{}}
	}
	return p
}

// afterAppend returns the list after messages were appended at first. A zero ID leaves it unchanged.
func (p Primaries) afterAppend(id primary.ID, first queue.Offset) Primaries {
	if id == (primary.ID{}) || len(p) > 0 && p[len(p)-1].Primary == id {
		return p
	}
	return slices.Concat(p.orUnrecorded().newest(MaxHeadPrimaries-1), Primaries{{id, first}})
}

func (p Primaries) newest(n int) Primaries { return p[max(0, len(p)-n):] }

// valid reports whether the entries are in the order of their offsets, and within a segment that ends at next.
func (p Primaries) valid(next queue.Offset) bool {
	for _, entry := range slices.Backward(p) {
		if entry.First > next {
			return false
		}
		next = entry.First
	}
	return true
}

// primaries codes a list that is not empty.
func (c *coder) primaries(p *Primaries) {
	list(c, p, 3, func(entry *PrimaryStart) {
		number(c, &entry.Primary.Timeline)
		number(c, &entry.Primary.Started)
		number(c, &entry.First)
	})
	if len(*p) == 0 {
		c.fail(errors.New("the primaries are missing"))
	}
}
