package record

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The leaves of a distribution are stored under further partition keys, the cursor's shards, because DynamoDB limits the writes of each
// one. A leaf's name and its partition key end in the same suffix. The leaves that are split from it stay in its shard.

const (
	leafShards     = 8
	shardSeparator = "."
	afterShards    = "/" // sorts after every suffix
	// ShardStripe is how many consecutive offsets share a shard.
	ShardStripe = 256
)

// Shard is the suffix of a shard, or empty for the cursor's own partition.
type Shard string

// ShardAt returns the shard in which a distribution creates a leaf that starts at an offset.
func ShardAt(off queue.Offset) Shard {
	return Shard(shardSeparator + strconv.Itoa(int(off/ShardStripe%leafShards)))
}

// Shards returns all shards of a cursor.
func Shards() (all []Shard) {
	for i := range queue.Offset(leafShards) {
		all = append(all, ShardAt(i*ShardStripe))
	}
	return all
}

// Of restricts a query of leaves to the shard.
func (s Shard) Of(q meta.Range) meta.Range {
	q.PK += string(s)
	return q
}

// cutShard splits the suffix off a leaf's name or a partition key.
func cutShard(name string) (string, Shard) {
	if i := strings.Index(name, shardSeparator); i >= 0 {
		return name[:i], Shard(name[i:])
	}
	return name, ""
}

// Shard returns the shard that a record is stored in.
func (c *Cursor) Shard() Shard {
	_, shard := cutShard(c.Leaf)
	return shard
}

// Shard returns the shard of the leaf that d refers to.
func (d *LeafDue) Shard() Shard {
	_, shard := cutShard(d.Leaf)
	return shard
}

// ShardPKs returns the partitions of all shards of a cursor.
func ShardPKs(sub queue.SubscriptionID, segment queue.SegmentID) (pks []string) {
	for _, shard := range Shards() {
		pks = append(pks, CursorPK(sub, segment)+string(shard))
	}
	return pks
}

// ParseCursorPK returns the arguments of CursorPK or ShardPKs.
func ParseCursorPK(pk string) (queue.SubscriptionID, queue.SegmentID) {
	sub, segment, _ := strings.Cut(strings.TrimPrefix(pk, "c/"), "/")
	segment, _ = cutShard(segment)
	return queue.SubscriptionID(sub), queue.SegmentID(segment)
}

// Sharded reports whether a cursor whose root record has l may have leaves in shards.
func (l Leaves) Sharded() bool {
	return l.Distributed() && l.Distribution.State != DistributionUnsharded
}

// Distributed reports whether a distribution may have created some of the leaves.
func (l Leaves) Distributed() bool { return l.End != 0 && l.Distribution.State != 0 }

// In returns the store for queries of the leaves of a cursor whose root record has l. Those queries include the shards, if there may
// be any. Chains are never in a shard.
func (l Leaves) In(s meta.Store) meta.Store {
	if !l.Sharded() {
		return s
	}
	return shardedLeaves{s}
}

// shardedLeaves is a store in which the leaves of all shards appear to be in the cursor's own partition.
type shardedLeaves struct{ meta.Store }

// Query implements meta.Store.
func (s shardedLeaves) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	pages, err := parallel.Map(Shards(), func(shard Shard) (meta.Page, error) { return s.Store.Query(ctx, shard.Of(q)) })
	if err != nil {
		return meta.Page{}, err
	}
	own, err := s.Store.Query(ctx, q) // last, because messages can move there from a shard
	if err != nil {
		return meta.Page{}, err
	}
	return mergePages(append(pages, own), q), nil
}

// mergePages joins the results of one query in several partitions. It ends where the first incomplete page does.
func mergePages(pages []meta.Page, q meta.Range) (merged meta.Page) {
	order := func(a, b meta.Item) int {
		if q.Reverse {
			a, b = b, a
		}
		return cmp.Compare(a.Record.Key().SK, b.Record.Key().SK)
	}
	for _, page := range pages {
		merged.Items = append(merged.Items, page.Items...)
	}
	slices.SortFunc(merged.Items, order)
	n := min(len(merged.Items), q.Limit)
	for _, page := range pages {
		if page.More && len(page.Items) > 0 {
			last, _ := slices.BinarySearchFunc(merged.Items, page.Items[len(page.Items)-1], order)
			n, merged.More = min(n, last+1), true
		}
	}
	merged.Items, merged.More = merged.Items[:n], merged.More || n < len(merged.Items)
	return merged
}
