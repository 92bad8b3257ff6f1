package segment

import (
	"bytes"
	"context"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
)

// This file reads parts of batches for requests that need only the index, or only the beginning of each body.

// MinPrefixCost is how much a long body should count towards the size of a page, however little of it is returned. A
// compressed body has to be read whole, so the size of its prefix alone would not bound what a page reads.
const MinPrefixCost = 64 << 10

// BodyPrefix is the beginning of a message's body.
type BodyPrefix struct {
	Data []byte
	// Size is the length of the whole body.
	Size int64
}

// NeedsRangeReads reports whether IndexAlone and BodyPrefixes read ranges of a ref's bytes. Other refs are cached, are
// stored in a payload record, or have so few bytes that a second request would cost more than reading all of them.
func (l *Log) NeedsRangeReads(ref *record.Ref) bool {
	return !ref.Inline && ref.Len-int64(ref.Prefix) > maxGap && !l.IsCached(ref)
}

// IndexAlone is like Index, but avoids reading the bodies.
func (l *Log) IndexAlone(ctx context.Context, ref *record.Ref) (*batch.Index, []byte, error) {
	if l.NeedsRangeReads(ref) {
		return l.indexByRange(ctx, ref)
	}
	return l.Index(ctx, ref)
}

// BodyPrefixes returns up to n bytes of each body of the records [first, first+count) of a batch ref, or of the one body
// of a payload ref. A long body costs a range read of n bytes unless it is compressed. Checksums cover whole bodies, so
// the result of such a read is not verified. Errors are those of Data.
func (l *Log) BodyPrefixes(ctx context.Context, ref *record.Ref, first, count, n int) ([]BodyPrefix, error) {
	if ref.Kind == record.RefPayload {
		data, err := l.payloadPrefix(ctx, ref, n)
		return []BodyPrefix{{Data: data, Size: ref.Len}}, err
	}
	index, _, err := l.IndexAlone(ctx, ref)
	if err != nil {
		return nil, err
	}
	prefixes := make([]BodyPrefix, 0, count)
	for _, e := range index.EntriesOf(first, count) {
		prefixes = append(prefixes, BodyPrefix{Size: e.BodyLen})
	}
	if len(prefixes) != count {
		return nil, corrupt(ref, "the ref's run is not in its batch")
	}
	for done := 0; done < count && n > 0; {
		filled, err := l.fillPrefixes(ctx, ref, index, first+done, prefixes[done:], n)
		if err != nil {
			return nil, err
		}
		done += filled
	}
	return prefixes, nil
}

func (l *Log) payloadPrefix(ctx context.Context, ref *record.Ref, n int) ([]byte, error) {
	switch {
	case n == 0:
		return nil, nil
	case ref.Len > int64(n) && l.NeedsRangeReads(ref):
		return l.blob.Get(ctx, ref.Object, blob.Span{Pos: ref.Pos, Len: int64(n)}, nil)
	}
	data, err := l.readCached(ctx, ref)
	return data[:min(n, len(data))], err
}

// fillPrefixes sets the Data of as many of prefixes as one read covers, and returns their number, which is at least 1.
// prefixes[0] belongs to the record first.
func (l *Log) fillPrefixes(
	ctx context.Context, ref *record.Ref, index *batch.Index, first int, prefixes []BodyPrefix, n int,
) (count int, err error) {
	// A compressed body can only be read with its whole block. Bodies above MaxBlockBytes are never compressed.
	cutByRange := func(p BodyPrefix) bool {
		return p.Size > int64(n)+maxGap && (index.Header().Codec == batch.CodecNone || p.Size > batch.MaxBlockBytes)
	}
	var bodies []byte
	var span blob.Span
	switch {
	case ReadWhole(ref) && !l.NeedsRangeReads(ref):
		count = len(prefixes)
		bodies, err = l.readCached(ctx, ref)
	case cutByRange(prefixes[0]):
		pos, _ := index.Span(first, 1)
		prefixes[0].Data, err = l.blob.Get(ctx, ref.Object, blob.Span{Pos: ref.Pos + pos, Len: int64(n)}, nil)
		return 1, err
	default:
		// The limit keeps many long compressed bodies from being in memory at once.
		for size := int64(0); count < len(prefixes) && !cutByRange(prefixes[count]) && size < wholeBatchBytes; count++ {
			size += prefixes[count].Size
		}
		span.Pos, span.Len = index.Span(first, count)
		if span.Len > 0 {
			bodies, err = l.blob.Get(ctx, ref.Object, blob.Span{Pos: ref.Pos + span.Pos, Len: span.Len}, nil)
		}
	}
	if err != nil {
		return 0, err
	}
	reader, err := index.OpenRun(bodies, span.Pos, first, count)
	if err != nil {
		return 0, err
	}
	var rec batch.Record
	for i := 0; reader.Next(&rec); i++ {
		prefixes[i].Data = bytes.Clone(rec.Body[:min(n, len(rec.Body))]) // the reader reuses its buffer
	}
	return count, reader.Err()
}
