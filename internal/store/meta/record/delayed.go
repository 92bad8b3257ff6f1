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

// Delayed is an entry of the delayed index: the messages of one produce request that have the same visible time and the
// same expiry. Message i of the entry is record Ref.First+i of the batch.
type Delayed struct {
	Topic   queue.TopicID `json:"topic"`
	Shard   int           `json:"shard"`
	Visible queue.Millis  `json:"visible"`
	ID      queue.EntryID `json:"id"`
	// Ref is the ref that promotion appends, except that promotion selects the run.
	Ref Ref `json:"ref"`
	// Slots has the slot of each message, in ascending order.
	Slots []queue.Slot `json:"slots"`
	// Sizes has the body size of each message, from which a run of the entry computes its Ref.Bytes. If it is nil, a
	// run gets a proportional share of the total.
	Sizes []uint32 `json:"sizes,omitempty"`
	// Removed lists, in ascending order, the messages that were canceled, moved to an entry of their own by an edit, or
	// already promoted. (An entry that spans more segments than one transaction can change is promoted in parts.) An
	// entry that an edit has emptied lists all of its messages, and stays until it is due.
	Removed []uint32 `json:"gone,omitempty"`
	// Home is set if the entry holds a single message that an edit moved here. It is the ID by which the caller knows
	// the message, and a Redirect leads from that ID to this entry.
	Home *queue.DelayedID `json:"home,omitempty"`
	// Purges is Topic.Purges as the producer knew it.
	Purges uint64 `json:"purges,omitempty"`

	Advisory Advisory `json:"-"`
}

// IDOf returns the ID that the send of message i has returned.
func (d *Delayed) IDOf(i uint32) queue.DelayedID {
	return *cmp.Or(d.Home, &queue.DelayedID{Visible: d.Visible, Entry: d.ID, Index: i})
}

// DelayedPK returns the partition of one shard of a topic's delayed index.
func DelayedPK(topic queue.TopicID, shard int) string {
	return "d/" + string(topic) + "/" + strconv.Itoa(shard)
}

// DelayedSK returns the sort key of an entry: the visible time as 15 decimal digits (enough until the year 33658), then
// the ID. DelayedSK(t, "") is below every entry that is visible at t or later.
func DelayedSK(visible queue.Millis, id queue.EntryID) string {
	return fmt.Sprintf("%015d/%s", visible, id)
}

// DelayedEnd is a sort key above every entry of a shard.
const DelayedEnd = "a"

// DelayedKey returns the key of an entry.
func DelayedKey(topic queue.TopicID, shard int, visible queue.Millis, id queue.EntryID) meta.Key {
	return meta.Key{PK: DelayedPK(topic, shard), SK: DelayedSK(visible, id)}
}

// Key implements meta.Record.
func (d *Delayed) Key() meta.Key { return DelayedKey(d.Topic, d.Shard, d.Visible, d.ID) }

// Kind implements meta.Record.
func (d *Delayed) Kind() meta.Kind { return meta.KindDelayed }

// Redirect maps the ID by which a caller knows a delayed message to the entry that an edit moved it to.
// Its kind is named "forward" in reports.
type Redirect struct {
	Topic queue.TopicID   `json:"topic"`
	Home  queue.DelayedID `json:"home"`
	// Visible and Entry identify the new entry. Entry is empty if the message was promoted before the visible time of
	// its home, so that a late edit can report that.
	Visible queue.Millis  `json:"visible,omitempty"`
	Entry   queue.EntryID `json:"entry,omitempty"`
}

// RedirectPK returns the partition of a topic's redirects.
func RedirectPK(topic queue.TopicID) string { return "f/" + string(topic) }

// RedirectKey returns the key of a delayed message's redirect.
func RedirectKey(topic queue.TopicID, home queue.DelayedID) meta.Key {
	return meta.Key{PK: RedirectPK(topic), SK: DelayedSK(home.Visible, home.Entry) + "/" + strconv.FormatUint(uint64(home.Index), 10)}
}

// Key implements meta.Record.
func (f *Redirect) Key() meta.Key { return RedirectKey(f.Topic, f.Home) }

// Kind implements meta.Record.
func (f *Redirect) Kind() meta.Kind { return meta.KindRedirect }

// DelayShard returns the shard of an entry in an index with the given number of shards, which is a power of 2.
func DelayShard(id queue.EntryID, shards int) int {
	h := fnv.New32a()
	_, _ = h.Write([]byte(id)) // a hash never fails
	x := h.Sum32()
	return int((x ^ x>>16) % uint32(max(shards, 1)))
}

// FetchDelayed reads an entry, however many shards the index had when the entry was written. It returns KindNotFound if
// the entry does not exist.
func FetchDelayed(
	ctx context.Context, s meta.Store, topic queue.TopicID, visible queue.Millis, id queue.EntryID,
) (d *Delayed, v meta.Version, err error) {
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

// DelayShardsOf reads the number of shards of a topic's delayed index. For a deleted topic it returns the maximum.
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

// QueryDelayed reads entries from all shards of an index, in order of visible time. It ignores q.PK, and the page may
// have up to q.Limit entries from each shard. It includes damaged entries, because no other entry depends on them.
func QueryDelayed(ctx context.Context, s meta.Store, topic queue.TopicID, shards int, q meta.Range) (meta.Page, error) {
	pages, errs := make([]meta.Page, max(shards, 1)), make([]error, max(shards, 1))
	var wg sync.WaitGroup
	for shard := range pages {
		shardRange := q
		shardRange.PK, shardRange.IncludeDamaged = DelayedPK(topic, shard), true
		if len(pages) == 1 {
			return s.Query(ctx, shardRange)
		}
		wg.Go(func() { pages[shard], errs[shard] = s.Query(ctx, shardRange) })
	}
	wg.Wait()
	if err := cmp.Or(errs...); err != nil {
		return meta.Page{}, err
	}
	var all meta.Page
	end := DelayedEnd // the merged page is complete only up to this key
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

// Waiting returns a ref for each range of messages that are still in the entry, in order. Each ref has the times and
// sizes of the whole entry.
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
		r.Cut(i, end-i)
		out = append(out, r)
		i = end
	}
	return out
}

// WaitingBytes returns the size of the bodies that are still in the entry. Without Sizes it is an estimate.
func (d *Delayed) WaitingBytes() uint64 {
	waiting := len(d.Slots) - len(d.Removed)
	if waiting == 0 || len(d.Sizes) != len(d.Slots) {
		return d.Ref.BytesOfLast(queue.Offset(waiting))
	}
	bytes := uint64(d.Ref.Bytes)
	for _, i := range d.Removed {
		bytes -= min(bytes, uint64(d.Sizes[i]))
	}
	return bytes
}
