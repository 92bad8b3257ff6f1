package wire

import (
	"encoding/binary"

	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// FrameKind identifies the type of a frame's payload.
type FrameKind uint8

// The kinds of frames. The numbers are part of the format.
const (
	// FrameBatch has an encoded batch as its payload, and delivers the records [First, First+Count).
	FrameBatch FrameKind = 1
	// FramePayload has the body of one message as its payload. The key and the headers are in the frame's header.
	FramePayload FrameKind = 2
)

// Frame is one delivery in the binary stream: consecutive messages of one segment, under one claim.
type Frame struct {
	Kind    FrameKind
	Segment queue.SegmentID
	// Offset is the offset of the first message. Count is the number of messages, 1 to queue.MaxBatchRecords.
	Offset queue.Offset
	Count  int
	// First is the index of the first message within the batch that Payload holds or Reference points to.
	First uint32
	// Claimed reports whether Claim, Attempt and ClaimExpires are set. Records that are read as a log are not claimed.
	Claimed      bool
	Claim        queue.ClaimID
	Attempt      uint32
	ClaimExpires queue.Millis
	// Created is the commit time, to which the records' own times are relative. Visible is when the messages became
	// visible, or 0 if they were not delayed.
	Created, Visible queue.Millis
	// If OneExpiry is set, and always for a FramePayload, Expires is the expiry of every message. Otherwise each
	// record's own TTL applies, or DefaultTTL (in milliseconds) if it has none. A value of 0 means no expiry.
	OneExpiry  bool
	Expires    queue.Millis
	DefaultTTL int64
	// Slot, Key and Headers describe the message of a FramePayload. For a FrameBatch, Headers override the headers of
	// each record.
	Slot    queue.Slot
	Key     []byte
	Headers batch.Headers
	// CRC is the CRC32C of a FramePayload's body, if HasCRC is set. A batch contains its own checksums.
	CRC    uint32
	HasCRC bool
	// Reference locates the bytes of a delivery by reference. Payload then holds only the batch's header, index and
	// block table, or is empty for a FramePayload.
	Reference *FrameReference
	// Payload is an encoded batch, or a body.
	Payload []byte
	// Opened optionally holds the index of the batch in Payload, which saves validating it again. It is not sent.
	Opened *batch.Index
	// LastAttempt and RunAlone are as in a Message.
	LastAttempt, RunAlone bool
}

// FrameReference is a presigned GET of an object, or of a part of it.
type FrameReference struct {
	URL string
	// Headers must be sent unchanged with the GET request.
	Headers batch.Headers
	Expires queue.Millis
	// Pos and Len are the bytes of the object that hold the batch or the body.
	Pos, Len int64
}

const (
	// FrameVersion is the version of the frame header. There is only one so far.
	FrameVersion = 1
	// MaxFrameHeaderBytes limits a frame's header. It is enough for a key, the headers of a dead letter and a presigned
	// URL.
	MaxFrameHeaderBytes = 128 << 10
	// MaxFramePayloadBytes limits a frame's payload. It allows for an index and twice the bodies of the largest claim,
	// because the server slices a batch only if that saves more than half of it.
	MaxFramePayloadBytes = 2*queue.MaxClaimBytes + queue.MaxBatchIndexBytes

	flagReference   = 1 << 0
	flagClaimed     = 1 << 1
	flagCRC         = 1 << 2
	flagOneExpiry   = 1 << 3
	flagLastAttempt = 1 << 4
	flagRunAlone    = 1 << 5
	flagsKnown      = flagReference | flagClaimed | flagCRC | flagOneExpiry | flagLastAttempt | flagRunAlone

	idChars = 16
	// fixedHeader is the size of the header's fixed fields: version 1, kind 1, flags 2, segment 16, offset 8, count 4,
	// first 4, claim 12, attempt 4, claim expires 8, created 8, visible 8, expires 8, default ttl 8, slot 2, crc 4. The
	// length-prefixed key and headers follow.
	fixedHeader = 98
)

// AppendHeader appends everything that precedes the payload: the length of the header (u32), the header, and the length
// of the payload (u64). The caller writes the payload next. All numbers are little-endian.
//
// The header has these fields, in order:
//
//   - version (u8), kind (u8) and flags (u16; 1: by reference, 2: claimed, 4: has a CRC, 8: one expiry,
//     16: last attempt, 32: run alone)
//   - segment id (16 characters), offset (u64), count (u32) and first record (u32)
//   - claim id (12 bytes) and attempt (u32)
//   - claim expiry, commit time, visible time, expiry and default TTL (i64 each, in milliseconds)
//   - slot (u16) and CRC (u32)
//   - key and headers, each prefixed with its length as a uvarint
//   - only by reference: the URL and its headers, each length-prefixed, then expiry, position and length (i64 each)
func (f *Frame) AppendHeader(dst []byte) []byte {
	le := binary.LittleEndian
	start := len(dst)
	dst = append(dst, 0, 0, 0, 0, FrameVersion, byte(f.Kind))
	dst = le.AppendUint16(dst, f.flags())
	var id [idChars]byte
	copy(id[:], f.Segment)
	dst = append(dst, id[:]...)
	dst = le.AppendUint64(dst, uint64(f.Offset))
	dst = le.AppendUint32(dst, uint32(f.Count))
	dst = le.AppendUint32(dst, f.First)
	dst = append(dst, f.Claim[:]...)
	dst = le.AppendUint32(dst, f.Attempt)
	for _, v := range [...]int64{
		int64(f.ClaimExpires), int64(f.Created), int64(f.Visible), int64(f.Expires), f.DefaultTTL,
	} {
		dst = le.AppendUint64(dst, uint64(v))
	}
	dst = le.AppendUint16(dst, uint16(f.Slot))
	dst = le.AppendUint32(dst, f.CRC)
	dst = appendBytes(dst, f.Key)
	dst = appendBytes(dst, f.Headers)
	if r := f.Reference; r != nil {
		dst = appendBytes(dst, []byte(r.URL))
		dst = appendBytes(dst, r.Headers)
		for _, v := range [...]int64{int64(r.Expires), r.Pos, r.Len} {
			dst = le.AppendUint64(dst, uint64(v))
		}
	}
	le.PutUint32(dst[start:], uint32(len(dst)-start-4))
	return le.AppendUint64(dst, uint64(len(f.Payload)))
}

func (f *Frame) flags() uint16 {
	var flags uint16
	if f.Reference != nil {
		flags |= flagReference
	}
	if f.Claimed {
		flags |= flagClaimed
	}
	if f.HasCRC {
		flags |= flagCRC
	}
	if f.OneExpiry {
		flags |= flagOneExpiry
	}
	if f.LastAttempt {
		flags |= flagLastAttempt
	}
	if f.RunAlone {
		flags |= flagRunAlone
	}
	return flags
}

func appendBytes(dst, b []byte) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(b)))
	return append(dst, b...)
}
