package record

import (
	"encoding/binary"
	"fmt"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	keyListPrefix = "keys/"
	keyListEnd    = "keys0"
)

// KeyList has the key hashes of consecutive messages, so that a process need not read their batches to learn them. It is only a copy, is
// never changed, and may be missing.
type KeyList struct {
	Subscription queue.SubscriptionID
	Segment      queue.SegmentID
	// Last is the offset of the last message.
	Last    queue.Offset
	Keys    []KeyHash
	Expires queue.Millis
}

// KeyListsFrom returns the range of a cursor's lists that end at or after an offset.
func KeyListsFrom(sub queue.SubscriptionID, segment queue.SegmentID, off queue.Offset) meta.Range {
	from := (&KeyList{Subscription: sub, Segment: segment, Last: off}).Key()
	return meta.Range{PK: from.PK, From: from.SK, To: keyListEnd}
}

// First returns the offset of the first message.
func (l *KeyList) First() queue.Offset { return l.Last + 1 - queue.Offset(len(l.Keys)) }

// Key implements meta.Record.
func (l *KeyList) Key() meta.Key {
	return meta.Key{PK: CursorPK(l.Subscription, l.Segment), SK: fmt.Sprintf("%s%016x", keyListPrefix, uint64(l.Last))}
}

// Kind implements meta.Record.
func (l *KeyList) Kind() meta.Kind { return meta.KindKeyList }

// ExpiresAt implements meta.Expiring.
func (l *KeyList) ExpiresAt() queue.Millis { return l.Expires }

func (l *KeyList) setKey(key meta.Key) bool {
	last, err := strconv.ParseUint(strings.TrimPrefix(key.SK, keyListPrefix), 16, 64)
	l.Subscription, l.Segment = ParseCursorPK(key.PK)
	l.Last = queue.Offset(last)
	return err == nil && l.Key() == key
}

func (l *KeyList) code(c *coder) {
	number(c, &l.Expires)
	var hash [8]byte
	list(c, &l.Keys, len(hash), func(key *KeyHash) {
		binary.LittleEndian.PutUint64(hash[:], uint64(*key))
		c.raw(hash[:])
		if c.reading {
			*key = KeyHash(binary.LittleEndian.Uint64(hash[:]))
		}
	})
}
