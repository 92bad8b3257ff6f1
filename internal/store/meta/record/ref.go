package record

import (
	"bytes"
	"fmt"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// RefKind says what a ref's bytes are.
type RefKind uint8

// The kinds of refs. The numbers are stored.
const (
	// RefBatch: the span holds a batch in the format of docs/internals/formats.md; the ref has its
	// run of records [First, First+Count).
	RefBatch RefKind = 1
	// RefPayload: the span is the body of one message whose key and headers the ref carries.
	RefPayload RefKind = 2
)

// RefID identifies the call that appended a ref and the ref's place in it: random bytes, drawn by the
// server. With First it identifies an append among all of a segment.
type RefID [16]byte

// Ref says where the bytes of messages are, and what a reader must know before fetching them.
// Immutable.
type Ref struct {
	Kind RefKind `json:"kind"`
	// Inline: the bytes are in the Payload record whose id is Object; else in the blob Object.
	Inline bool   `json:"inline,omitempty"`
	ID     RefID  `json:"id"`
	Object string `json:"object"`
	// Pos and Len are the byte span of the batch or payload in the object.
	Pos int64 `json:"pos"`
	Len int64 `json:"len"`
	// First and Count are the run of records; 0 and 1 for a payload.
	First uint32 `json:"first"`
	Count uint32 `json:"count"`
	// Total is the number of records that refs own in the object together; when all of them were dropped the object is
	// deleted. 0 means unknown: the object is kept. With a Reference, Total counts the records owned under that
	// ObjectReference (docs/internals/decisions/0007).
	Total     uint32 `json:"total,omitempty"`
	Reference RefID  `json:"hold,omitzero"`
	// Prefix is the length of the batch's header, index and block table, so that a run can be
	// fetched by two ranges; 0 for a payload.
	Prefix uint32 `json:"prefix,omitempty"`
	// CRC, if HasCRC, is a payload's CRC32C, or a batch's header checksum, which covers the index and
	// through it every body.
	CRC    uint32 `json:"crc,omitempty"`
	HasCRC bool   `json:"has_crc,omitempty"`
	// Created is the commit time by the server's clock; a record's own times count from it.
	Created queue.Millis `json:"created"`
	// Visible is when the messages became or become visible; 0 stands for Created.
	Visible queue.Millis `json:"visible,omitempty"`
	// DefaultTTL, in ms, holds for records that have no ttl of their own; 0 is none.
	DefaultTTL int64 `json:"default_ttl,omitempty"`
	// MinExpires is the earliest expiry among the messages, 0 if none expires. MaxExpires is the
	// latest, 0 if any never expires.
	MinExpires queue.Millis `json:"min_expires,omitempty"`
	MaxExpires queue.Millis `json:"max_expires,omitempty"`
	// Bytes is the length of all bodies together, uncompressed.
	Bytes int64 `json:"bytes"`
	// Slot and Key are a payload message's; Headers (the block form of the batch format) are a
	// payload message's, or are laid over the headers of each record of a batch: that is how a
	// dead letter carries its reason.
	Slot    queue.Slot `json:"slot,omitempty"`
	Key     []byte     `json:"key,omitempty"`
	Headers []byte     `json:"headers,omitempty"`
}

// VisibleAt is when the messages became or become visible.
func (r *Ref) VisibleAt() queue.Millis {
	if r.Visible != 0 {
		return r.Visible
	}
	return r.Created
}

// BytesOfLast is about the length of the last n bodies.
func (r *Ref) BytesOfLast(n queue.Offset) uint64 {
	return uint64(r.Bytes) * min(uint64(n), uint64(r.Count)) / uint64(r.Count)
}

// GoneAt is when readers stop using a payload record with an expiry in its ID, some time before the store may delete it; 0 for
// other bytes. Not every store deletes such records: readers use PayloadExpiry.
func (r *Ref) GoneAt() queue.Millis {
	if !r.Inline {
		return 0
	}
	at := PayloadExpires(r.Object)
	if at == 0 {
		return 0
	}
	return at.Add(-payloadMargin)
}

// Expired reports whether the time to live of every message of the ref is over at now.
func (r *Ref) Expired(now queue.Millis) bool { return r.MaxExpires != 0 && r.MaxExpires <= now }

// PartlyExpired reports whether any message of the ref has expired at now.
func (r *Ref) PartlyExpired(now queue.Millis) bool { return r.MinExpires != 0 && r.MinExpires <= now }

// Same reports whether r and o are the same append: the same run of the same bytes, under the same
// headers.
func (r *Ref) Same(o *Ref) bool {
	return r.ID == o.ID && r.First == o.First && r.Count == o.Count && r.Object == o.Object &&
		r.Created == o.Created && bytes.Equal(r.Headers, o.Headers)
}

// RefPage is an immutable record of older refs of one segment: a head's tail, rolled.
type RefPage struct {
	Segment queue.SegmentID
	// First is the offset of the first message of Refs[0].
	First queue.Offset
	Refs  []Ref
	// Rolled is the head's LastAppend when it was rolled: no ref of the page was appended later.
	Rolled queue.Millis
}

// HeadPK is the partition of a segment's head and pages.
func HeadPK(segment queue.SegmentID) string { return "s/" + string(segment) }

// pagePrefix begins the sort key of a page.
const pagePrefix = "page/"

// PageKey is the key of the page that begins at first, in hexadecimal digits, so that sort keys have the order of offsets.
func PageKey(segment queue.SegmentID, first queue.Offset) meta.Key {
	return meta.Key{HeadPK(segment), fmt.Sprintf("%s%016x", pagePrefix, uint64(first))}
}

// PagesFrom is the range of pages of a segment that start at or after first.
func PagesFrom(segment queue.SegmentID, first queue.Offset, limit int) meta.Range {
	return meta.Range{PK: HeadPK(segment), From: PageKey(segment, first).SK, To: "page0", Limit: limit}
}

// PageAt is the range whose one item is the newest page that starts at or below offset.
func PageAt(segment queue.SegmentID, offset queue.Offset) meta.Range {
	return meta.Range{PK: HeadPK(segment), From: pagePrefix, To: PageKey(segment, offset+1).SK, Limit: 1, Reverse: true}
}

// Key implements Record.
func (p *RefPage) Key() meta.Key { return PageKey(p.Segment, p.First) }

// Kind implements Record.
func (p *RefPage) Kind() meta.Kind { return meta.KindPage }

// Next is the offset after the page's last message.
func (p *RefPage) Next() queue.Offset { return p.First + queue.Offset(CountOf(p.Refs)) }

// CountOf is the number of messages of refs.
func CountOf(refs []Ref) uint64 {
	var n uint64
	for i := range refs {
		n += uint64(refs[i].Count)
	}
	return n
}

func containsRef(tail []Ref, r *Ref) bool {
	for i := range tail {
		if tail[i].Same(r) {
			return true
		}
	}
	return false
}
