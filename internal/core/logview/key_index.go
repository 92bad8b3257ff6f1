package logview

import (
	"math/bits"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file finds the messages of some keys in a long backlog, without looking at those of the others.

const (
	// keyBlockLen is how many consecutive offsets share a keyIndex.
	keyBlockLen = 1 << 16
	// maxKeyIndexes limits their cache to about eight million messages. That takes 20 MB with a few thousand keys, and 120 MB if all keys differ.
	maxKeyIndexes = 128
)

// keyIndex lists the positions in one block of a segment by key. It never changes, so requests share it.
type keyIndex struct {
	// The positions of keys[i] are positions[starts[i]:starts[i+1]].
	keys      []KeyHash
	starts    []int32
	positions []uint16
	// unknown has the positions whose keys were not cached.
	unknown positionSet
}

// positionSet has a bit for each position in a block.
type positionSet [keyBlockLen / 64]uint64

func (s *positionSet) add(pos int)      { s[pos/64] |= 1 << (pos % 64) }
func (s *positionSet) has(pos int) bool { return s[pos/64]&(1<<(pos%64)) != 0 }

// newKeyIndex indexes the cached keys of the block that starts at first.
func (v *View) newKeyIndex(first queue.Offset) *keyIndex {
	index := &keyIndex{starts: []int32{0}}
	numbers, numberAt := make(map[KeyHash]int32), make([]int32, keyBlockLen)
	var keys []KeyHash
	for pos := 0; pos < keyBlockLen; {
		keys = v.CachedKeys(keys[:0], record.OffsetRange{Lo: first + queue.Offset(pos), Hi: first + keyBlockLen})
		if len(keys) == 0 {
			index.unknown.add(pos)
			pos++
		}
		for _, key := range keys {
			n, ok := numbers[key]
			if !ok {
				n = int32(len(index.keys))
				numbers[key], index.keys, index.starts = n, append(index.keys, key), append(index.starts, 0)
			}
			numberAt[pos] = n
			index.starts[n]++
			pos++
		}
	}
	// The counts become the ends of the lists, which are then filled backwards.
	for n := 1; n < len(index.starts); n++ {
		index.starts[n] += index.starts[n-1]
	}
	index.positions = make([]uint16, index.starts[len(index.keys)])
	for pos, n := range numberAt {
		if !index.unknown.has(pos) {
			index.starts[n]--
			index.positions[index.starts[n]] = uint16(pos)
		}
	}
	return index
}

// Candidates are the messages of one block that may have one of some keys.
type Candidates struct {
	Block record.OffsetRange
	// Keys is the number of the block's distinct keys.
	Keys int
	set  positionSet
}

// CandidatesAt returns the messages in the block of off whose keys are wanted or unknown. It reads no store, and takes time in proportion to the
// block's distinct keys. If the key at off has been cached since the block was indexed, it indexes the block again.
func (v *View) CandidatesAt(off queue.Offset, wanted func(KeyHash) bool) *Candidates {
	id, first := stripeID{v.ID, off / keyBlockLen}, off-off%keyBlockLen
	index, ok := v.s.keys.indexes.Get(id)
	if !ok || index.unknown.has(int(off-first)) && len(v.CachedKeys(nil, record.OffsetRange{Lo: off, Hi: off + 1})) > 0 {
		index = v.newKeyIndex(first)
		v.s.keys.indexes.Add(id, index)
	}
	c := &Candidates{Block: record.OffsetRange{Lo: first, Hi: first + keyBlockLen}, Keys: len(index.keys), set: index.unknown}
	for i, key := range index.keys {
		if !wanted(key) {
			continue
		}
		for _, pos := range index.positions[index.starts[i]:index.starts[i+1]] {
			c.set.add(int(pos))
		}
	}
	return c
}

// Next returns the first candidate from off on, or the end of the block. off must be in the block.
func (c *Candidates) Next(off queue.Offset) queue.Offset {
	for pos := int(off - c.Block.Lo); pos < keyBlockLen; pos += 64 - pos%64 {
		if word := c.set[pos/64] >> (pos % 64); word != 0 {
			return c.Block.Lo + queue.Offset(pos+bits.TrailingZeros64(word))
		}
	}
	return c.Block.Hi
}
