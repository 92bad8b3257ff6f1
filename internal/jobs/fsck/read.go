package fsck

import (
	"errors"
	"io"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// chunkBytes is about how many bytes of a batch are in memory at once.
const chunkBytes = 32 << 20

// reread tries to read the messages of a ref whose bytes seem bad, and reports those that cannot be.
func (l *look) reread(seg queue.SegmentID, off queue.Offset, r *record.Ref) error {
	bad, kind, err := l.unreadable(r)
	for _, at := range bad {
		at.Lo, at.Hi = off+at.Lo, off+at.Hi
		l.lose(seg, at, l.loss(r, kind))
	}
	return err
}

// rereadDelayed does the same for messages that are not in a segment yet.
func (l *look) rereadDelayed(d *record.Delayed, r *record.Ref) error {
	bad, kind, err := l.unreadable(r)
	if len(bad) == 0 || err != nil {
		return err
	}
	f := l.loss(r, kind)
	f.Topic = string(d.Topic) // named later
	for _, at := range bad {
		f.Messages += uint64(at.Hi - at.Lo)
	}
	f.Text = strings.Replace(f.Text, "these", "delayed", 1)
	l.found = append(l.found, f)
	return nil
}

// loss is the finding for messages of a ref, without their places.
func (l *look) loss(r *record.Ref, kind queue.Kind) *Finding {
	l.told[r.Object] = true
	f := &Finding{
		Kind: Corrupt, Key: r.Object, File: l.file(object{key: r.Object, inline: r.Inline}),
		Text: "the bytes of these messages are damaged", Effect: unreadable, Remedy: restore,
	}
	if kind == queue.KindNotFound {
		f.Kind, f.Text = Missing, "the bytes of these messages are gone"
	}
	return f
}

// lose reports messages that cannot be read, joined with those before them.
func (l *look) lose(seg queue.SegmentID, at record.OffsetRange, f *Finding) {
	f.of(seg, at.Lo, at.Hi)
	if was := l.lost; was != nil && was.Segment == seg && l.lostEnd == at.Lo && was.Text == f.Text &&
		(was.Key == f.Key || was.File == f.File && f.File != "") {
		was.Last = f.Last
		was.Messages += f.Messages
	} else {
		l.lost = f
		l.found = append(l.found, f)
	}
	l.lostEnd = at.Hi
}

// unreadable gives the messages of a ref that cannot be read, by their place in it, and why. The error is of a store that does
// not answer.
func (l *look) unreadable(r *record.Ref) (bad []record.OffsetRange, kind queue.Kind, err error) {
	step := r.Count
	if r.Bytes > chunkBytes {
		step = max(1, uint32(int64(r.Count)*chunkBytes/r.Bytes))
	}
	if r.Kind == record.RefBatch {
		if _, _, err := l.log.Index(l.ctx, r); lasting(err) {
			return []record.OffsetRange{{Lo: 0, Hi: queue.Offset(r.Count)}}, queue.KindOf(err), nil
		}
	}
	for first := uint32(0); first < r.Count; first += step {
		some, why, err := l.halves(r, first, min(step, r.Count-first))
		if err != nil {
			return nil, 0, err
		}
		if len(some) > 0 {
			bad, kind = append(bad, some...), why
		}
	}
	return record.JoinRanges(bad), kind, nil
}

// halves reads count messages, and if that fails each half of them.
func (l *look) halves(r *record.Ref, first, count uint32) (bad []record.OffsetRange, kind queue.Kind, err error) {
	err = l.try(r, first, count)
	switch {
	case err == nil:
		return nil, 0, nil
	case !lasting(err):
		return nil, 0, err
	case count == 1 || !queue.Is(err, queue.KindCorrupt):
		return []record.OffsetRange{{Lo: queue.Offset(first), Hi: queue.Offset(first + count)}}, queue.KindOf(err), nil
	}
	half := count / 2
	bad, kind, err = l.halves(r, first, half)
	if err != nil {
		return nil, 0, err
	}
	more, why, err := l.halves(r, first+half, count-half)
	if len(more) > 0 {
		kind = why
	}
	return append(bad, more...), kind, err
}

// lasting reports whether trying again would end with the same error.
func lasting(err error) bool {
	switch queue.KindOf(err) {
	case queue.KindNotFound, queue.KindCorrupt, queue.KindInvalid:
		return err != nil
	default:
		return false
	}
}

// try reads count messages of a ref, first being 0 for its own first.
func (l *look) try(r *record.Ref, first, count uint32) error {
	if r.Kind == record.RefPayload && !r.Inline {
		return l.body(r)
	}
	data, base, err := l.log.Data(l.ctx, r, r.First+first, count)
	if err != nil || r.Kind == record.RefPayload {
		return err
	}
	index, err := l.log.ParsedIndex(r, data)
	if err != nil {
		return err
	}
	rd, err := index.Open(data)
	if err != nil {
		return err
	}
	if err := rd.Seek(int(base), int(count)); err != nil {
		return err
	}
	for rd.Next(&l.message) {
		continue
	}
	return rd.Err()
}

// body reads an uploaded body, which may be large.
func (l *look) body(r *record.Ref) error {
	in, _, err := l.Blob.Open(l.ctx, r.Object, blob.Span{Pos: r.Pos, Len: r.Len})
	if err != nil {
		return err
	}
	sum := blob.NewCRC32C()
	_, err = io.Copy(sum, in)
	if err = errors.Join(err, in.Close()); err == nil && r.HasCRC && sum.Sum32() != r.CRC {
		err = &queue.Error{Op: "check body", Subject: r.Object, Kind: queue.KindCorrupt, Message: "it differs from its checksum"}
	}
	return err
}
