package record

import (
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Removal says that a topic, or only the cursors of one id of a subscription, is to be removed, from Due on. It is put in the
// transaction that ends the topic or the id, and deleted after a pass over everything has found nothing more to remove.
type Removal struct {
	Due   queue.Millis  `json:"due"`
	Topic queue.TopicID `json:"topic"`
	// Name is the topic's, to be freed; "" in the removal of a subscription's id.
	Name         string               `json:"name,omitempty"`
	Subscription queue.SubscriptionID `json:"subscription,omitempty"`
	// Pending says that the topic is about to be made; see Garbage.Pending.
	Pending bool `json:"intent,omitempty"`
	// Dead says that the topic takes no commits and its name is free, for a grace period at least.
	Dead bool `json:"dead,omitempty"`
	// HeldByForks says that only segments are left, which stay until the last fork is removed.
	HeldByForks bool `json:"held,omitempty"`
	// Found says that the current pass has found something; After is the last segment that it processed.
	Found bool            `json:"found,omitempty"`
	After queue.SegmentID `json:"after,omitempty"`
}

// Key implements Record.
func (r *Removal) Key() meta.Key {
	id := "remove/" + string(r.Topic)
	if r.Subscription != "" {
		id += "/" + string(r.Subscription)
	}
	return meta.Key{WorkPK(0), WorkSK(r.Due, id)}
}

// Kind implements Record.
func (r *Removal) Kind() meta.Kind { return meta.KindRemoval }

// PutRemoval is the op that puts a removal; one of the same time is the same work.
func PutRemoval(r *Removal, ids *queue.IDs) meta.Put {
	return meta.Put{Record: r, Version: meta.NewVersion(ids)}
}

// Waiting gives a ref for each range of messages that still wait in the entry, in order. Their times and lengths are those of
// the whole entry.
func (d *Delayed) Waiting() []Ref {
	var out []Ref
	gone := d.Removed
	for i := uint32(0); i < d.Ref.Count; {
		if len(gone) > 0 && gone[0] == i {
			gone = gone[1:]
			i++
			continue
		}
		end := d.Ref.Count
		if len(gone) > 0 {
			end = min(end, gone[0])
		}
		r := d.Ref
		r.First, r.Count = r.First+i, end-i
		out = append(out, r)
		i = end
	}
	return out
}
