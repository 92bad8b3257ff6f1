package record

import (
	"cmp"
	"context"
	"fmt"
	"hash/fnv"
	"slices"
	"strconv"
	"sync"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Delayed is an entry of the delayed index: messages of one produce call that become visible at the
// same time and expire at the same time. Message i of the entry is record Ref.First+i of the batch.
type Delayed struct {
	Topic   queue.TopicID `json:"topic"`
	Shard   int           `json:"shard"`
	Visible queue.Millis  `json:"visible"`
	ID      queue.EntryID `json:"id"`
	// Ref is the ref as promotion will append it, but for its run.
	Ref Ref `json:"ref"`
	// Slots has the slot of each message, ascending.
	Slots []queue.Slot `json:"slots"`
	// Sizes has the length of each message's body in bytes, so that a run of the entry knows its
	// own Ref.Bytes; nil where that is not known, and then a run takes its share of the whole.
	Sizes []uint32 `json:"sizes,omitempty"`
	// Removed lists the messages (ascending) that were cancelled, moved by an edit to an entry of
	// their own, or promoted already: an entry that spans more segments than one transaction
	// may touch is promoted in parts. Of an entry that an edit has emptied, and that stays until it is due, all are.
	Removed []uint32 `json:"gone,omitempty"`
	// Home is the id that the caller knows the message by, if the entry holds one message that
	// an edit moved here; a Forward leads from it to this entry.
	Home *queue.DelayedID `json:"home,omitempty"`
	// Purges is the topic's, as the producer knew it.
	Purges uint64 `json:"purges,omitempty"`
}

// DelayedPK is the partition of one shard of a topic's delayed index.
func DelayedPK(topic queue.TopicID, shard int) string {
	return "d/" + string(topic) + "/" + strconv.Itoa(shard)
}

// DelayedSK orders entries by visible time: 15 decimal digits (until the year 33658), then the id.
// DelayedSK(t, "") is below every entry visible at t or later.
func DelayedSK(visible queue.Millis, id queue.EntryID) string {
	return fmt.Sprintf("%015d/%s", visible, id)
}

// DelayedEnd is above every entry of a shard and below every forward.
const DelayedEnd = "a"

// DelayedKey is where an entry stands.
func DelayedKey(topic queue.TopicID, shard int, visible queue.Millis, id queue.EntryID) meta.Key {
	return meta.Key{DelayedPK(topic, shard), DelayedSK(visible, id)}
}

// Key implements Record.
func (d *Delayed) Key() meta.Key { return DelayedKey(d.Topic, d.Shard, d.Visible, d.ID) }

// Kind implements Record.
func (d *Delayed) Kind() meta.Kind { return meta.KindDelayed }

// Forward leads from the id by which a caller knows a delayed message to the entry that an edit
// moved it to.
type Forward struct {
	Topic queue.TopicID   `json:"topic"`
	Home  queue.DelayedID `json:"home"`
	// Visible and Entry are the new entry's; Entry is empty once the message was promoted
	// before its home's visible time, so that a late edit is told so.
	Visible queue.Millis  `json:"visible,omitempty"`
	Entry   queue.EntryID `json:"entry,omitempty"`
}

// ForwardPK is the partition of a topic's forwards.
func ForwardPK(topic queue.TopicID) string { return "f/" + string(topic) }

// ForwardKey is where the forward of a delayed message stands.
func ForwardKey(topic queue.TopicID, home queue.DelayedID) meta.Key {
	return meta.Key{ForwardPK(topic), DelayedSK(home.Visible, home.Entry) + "/" + strconv.FormatUint(uint64(home.Index), 10)}
}

// Key implements Record.
func (f *Forward) Key() meta.Key { return ForwardKey(f.Topic, f.Home) }

// Kind implements Record.
func (f *Forward) Kind() meta.Kind { return meta.KindForward }

// DelayShard is the shard of an entry in an index of so many shards, a power of 2.
func DelayShard(id queue.EntryID, shards int) int {
	h := fnv.New32a()
	_, _ = h.Write([]byte(id)) // a hash never fails
	x := h.Sum32()
	return int((x ^ x>>16) % uint32(max(shards, 1)))
}

// FetchDelayed reads an entry, however many shards the index had when it was put. NotFound if there is none.
func FetchDelayed(ctx context.Context, s meta.Store, topic queue.TopicID, visible queue.Millis, id queue.EntryID) (d *Delayed, v meta.Version, err error) {
	last := -1
	for shards := 1; shards <= queue.DelayShards; shards *= 2 {
		shard := DelayShard(id, shards)
		if shard == last {
			continue
		}
		last = shard
		if d, v, err = meta.Fetch[*Delayed](ctx, s, DelayedKey(topic, shard, visible, id)); !queue.Is(err, queue.KindNotFound) {
			break
		}
	}
	return d, v, err
}

// DelayShardsOf reads how many shards a topic's delayed index has. Of a topic that is gone it may have had all.
func DelayShardsOf(ctx context.Context, s meta.Store, topic queue.TopicID) (int, error) {
	t, _, err := meta.Fetch[*Topic](ctx, s, TopicKey(topic))
	if queue.Is(err, queue.KindNotFound) {
		return queue.DelayShards, nil
	}
	if err != nil {
		return 0, err
	}
	return max(t.DelayShards, 1), nil
}

// QueryDelayed reads entries of an index of so many shards, in order of visible time. The range's partition is not looked
// at, and a page may hold Limit entries of each shard.
func QueryDelayed(ctx context.Context, s meta.Store, topic queue.TopicID, shards int, q meta.Range) (meta.Page, error) {
	pages, errs := make([]meta.Page, max(shards, 1)), make([]error, max(shards, 1))
	var wg sync.WaitGroup
	for shard := range pages {
		of := q
		of.PK = DelayedPK(topic, shard)
		if len(pages) == 1 {
			return s.Query(ctx, of)
		}
		wg.Go(func() { pages[shard], errs[shard] = s.Query(ctx, of) })
	}
	wg.Wait()
	if err := cmp.Or(errs...); err != nil {
		return meta.Page{}, err
	}
	var all meta.Page
	end := DelayedEnd // what lies behind it may not be all there is
	for _, page := range pages {
		all.Items = append(all.Items, page.Items...)
		if n := len(page.Items); page.More && n > 0 {
			all.More, end = true, min(end, page.Items[n-1].Record.Key().SK)
		}
	}
	all.Items = slices.DeleteFunc(all.Items, func(item meta.Item) bool { return item.Record.Key().SK > end })
	slices.SortFunc(all.Items, func(a, b meta.Item) int { return cmp.Compare(a.Record.Key().SK, b.Record.Key().SK) })
	return all, nil
}
