package boltmeta

import (
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/driver"
)

// overlay holds the changes of a batch so far.
type overlay struct {
	slots map[meta.Key]*slot
	// obsolete has entries to remove from the expiry index without removing their records.
	obsolete []string
	// reindexed has entries to add to the expiry index for records that do not change.
	reindexed []string
}

// slot is a record that a batch changes.
type slot struct {
	item  *meta.Item // nil if the record is deleted
	frame []byte     // the encoded item, in the batch's arena
	// base is the stored version of the record, if that version expires. Its entry in the expiry index is replaced when
	// the slot is written.
	base *meta.Item
}

// staged is one change of a request that is still being evaluated.
type staged struct {
	key meta.Key
	slot
}

func (o *overlay) reset() {
	clear(o.slots)
	o.obsolete, o.reindexed = nil, nil
}

// add applies the changes of a request whose ops have all succeeded.
func (o *overlay) add(changes []staged) {
	for i := range changes {
		c := &changes[i]
		if have := o.slots[c.key]; have != nil {
			c.base = have.base
		}
		o.slots[c.key] = &c.slot
	}
}

// changes returns the changes of the records and of their entries in the expiry index.
func (o *overlay) changes() []change {
	changes := make([]change, 0, len(o.slots))
	for _, entry := range o.obsolete {
		changes = append(changes, change{entry, nil})
	}
	for _, entry := range o.reindexed {
		changes = append(changes, change{entry, []byte{}})
	}
	for key, sl := range o.slots {
		if old, now := driver.Expiry(sl.base), driver.Expiry(sl.item); old != now {
			if old != 0 {
				changes = append(changes, change{expiryKey(old, key), nil})
			}
			if now != 0 {
				changes = append(changes, change{expiryKey(now, key), []byte{}})
			}
		}
		changes = append(changes, change{storageKey(key), sl.frame})
	}
	return changes
}

const (
	chunkBytes = 1 << 20
	// keepChunks is how many chunks the arena keeps between batches.
	keepChunks = 4
)

// arena holds the frames of one batch. bbolt refers to a value until its transaction ends, so the frames must live
// exactly that long.
type arena struct {
	chunks [][]byte // each is either empty or in use
	at     int      // index of the current chunk
}

// tail returns the buffer to append the next frame to. It has capacity for a frame of the maximum size.
func (a *arena) tail() []byte {
	for ; a.at < len(a.chunks); a.at++ {
		if c := a.chunks[a.at]; cap(c)-len(c) >= meta.MaxRecordBytes {
			return c
		}
	}
	a.chunks = append(a.chunks, make([]byte, 0, chunkBytes))
	return a.chunks[a.at]
}

// keep marks n bytes that were appended to tail as used.
func (a *arena) keep(n int) {
	c := a.chunks[a.at]
	if len(c)+n <= cap(c) {
		a.chunks[a.at] = c[:len(c)+n]
	}
}

// reset frees all space, which invalidates all frames.
func (a *arena) reset() {
	for i := range a.chunks {
		a.chunks[i] = a.chunks[i][:0]
	}
	if len(a.chunks) > keepChunks {
		clear(a.chunks[keepChunks:])
		a.chunks = a.chunks[:keepChunks]
	}
	a.at = 0
}

// size returns the number of bytes in use.
func (a *arena) size() int {
	n := 0
	for _, c := range a.chunks {
		n += len(c)
	}
	return n
}
