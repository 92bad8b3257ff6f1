package topicrestore

import (
	"context"
	"fmt"

	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// refsPerCheck is the number of refs whose bodies are looked up together.
const refsPerCheck = 256

// loss counts messages that cannot be restored. Delayed of them were delayed.
type loss struct {
	Messages uint64 `json:"messages,omitempty"`
	Delayed  uint64 `json:"delayed,omitempty"`
	Bytes    int64  `json:"bytes,omitempty"`
}

func (l *loss) add(other loss) {
	l.Messages += other.Messages
	l.Delayed += other.Delayed
	l.Bytes += other.Bytes
}

func lossOfRef(ref *record.Ref) loss { return loss{Messages: uint64(ref.Count), Bytes: ref.Bytes} }

func lossOfEntry(entry *record.Delayed) loss {
	return loss{Messages: uint64(waiting(entry)), Delayed: uint64(waiting(entry)), Bytes: int64(entry.WaitingBytes())}
}

// missing describes the messages that are still to be copied, and whose pages or bodies do not exist.
type missing struct {
	loss
	// offsets has those that are in segments.
	offsets map[queue.SegmentID][]record.OffsetRange
	// object is one of the missing objects, if there are any.
	object string
}

// candidate is a run of messages that may be missing. Its segment is empty if they are delayed.
type candidate struct {
	placedRef
	segment queue.SegmentID
	loss    loss
}

// missingFinder looks up the bodies of candidates.
type missingFinder struct {
	from    *source
	pending []candidate
	// exists has the objects that were looked up, because many refs can point into one.
	exists lru.Cache[string, bool]
	found  missing
}

// findMissing finds the missing messages after the checkpoint. It downloads no object, so it does not notice a damaged one.
func (r *restore) findMissing(ctx context.Context) (missing, error) {
	f := &missingFinder{from: r.from, exists: lru.New[string, bool](lru.FleetSize)}
	f.found.offsets = make(map[queue.SegmentID][]record.OffsetRange)
	from := r.state.Offset
	for _, h := range r.from.heads[r.state.Segment:] {
		for ref, err := range r.from.refs(ctx, h, from) {
			if err == nil && (ref.missing || r.from.readable(&ref.Ref)) {
				err = f.add(ctx, candidate{ref, h.Segment, lossOfRef(&ref.Ref)})
			}
			if err != nil {
				return missing{}, err
			}
		}
		from = 0
	}
	for entry, err := range r.from.delayed(ctx, r.state.Shard, r.state.Delayed) {
		if err == nil {
			err = f.add(ctx, candidate{placedRef: placedRef{Ref: entry.Ref}, loss: lossOfEntry(entry)})
		}
		if err != nil {
			return missing{}, err
		}
	}
	err := f.flush(ctx)
	return f.found, err
}

func (f *missingFinder) add(ctx context.Context, c candidate) error {
	if !c.missing && c.Len == 0 { // an empty body is never read
		return nil
	}
	f.pending = append(f.pending, c)
	if len(f.pending) < refsPerCheck {
		return nil
	}
	return f.flush(ctx)
}

func (f *missingFinder) flush(ctx context.Context) error {
	var refs []*record.Ref
	index := make(map[string]int)
	for i := range f.pending {
		c := &f.pending[i]
		if _, seen := index[c.Object]; !seen && !c.missing {
			index[c.Object], refs = len(refs), append(refs, &c.Ref)
		}
	}
	f.from.log.PrefetchPayloads(ctx, refs)
	exists, err := parallel.Map(refs, func(ref *record.Ref) (bool, error) { return f.lookUp(ctx, ref) })
	if err != nil {
		return err
	}
	for i := range f.pending {
		c := &f.pending[i]
		if !c.missing && exists[index[c.Object]] {
			continue
		}
		f.found.add(c.loss)
		if !c.missing && !c.Inline {
			f.found.object = c.Object
		}
		if c.segment != "" {
			run := record.OffsetRange{Lo: c.offset, Hi: c.offset + queue.Offset(c.Count)}
			f.found.offsets[c.segment] = rangeset.Append(f.found.offsets[c.segment], run)
		}
	}
	f.pending = f.pending[:0]
	return nil
}

// lookUp reports whether the object or the payload record of a ref exists.
func (f *missingFinder) lookUp(ctx context.Context, ref *record.Ref) (exists bool, err error) {
	if exists, known := f.exists.Get(ref.Object); known {
		return exists, nil
	}
	if ref.Inline {
		_, _, err = f.from.log.Data(ctx, ref, ref.First, ref.Count)
	} else {
		_, err = f.from.objects.Head(ctx, ref.Object)
	}
	if err != nil && !isLost(err) {
		return false, err
	}
	exists = !queue.Is(err, queue.KindNotFound)
	f.exists.Add(ref.Object, exists)
	return exists, nil
}

// explainMissing returns the likely cause of the missing messages as a clause, or "" if none are missing.
func (r *restore) explainMissing(ctx context.Context, from Source) string {
	switch {
	case r.missing.Messages == 0:
		return ""
	case r.missing.object == "":
		return "the copy lacks their records"
	case from.ExplainMissing == nil:
		return "objects such as " + r.missing.object + " do not exist"
	}
	return "objects such as " + r.missing.object + " do not exist, and " + from.ExplainMissing(ctx)
}

// missingError returns the error for the messages that findMissing has found.
func (r *restore) missingError(cause string) error {
	total := r.totals.Stored + r.totals.Delayed
	message := fmt.Sprintf("%d of its %d messages cannot be restored: %s; --allow-missing restores the topic ", r.missing.Messages, total, cause)
	if rest := total - r.missing.Messages - r.state.Lost.Messages; rest > 0 {
		message += fmt.Sprintf("with the other %d", rest)
	} else {
		message += "without messages"
	}
	return &queue.Error{Op: op, Subject: r.Topic, Kind: queue.KindCorrupt, Message: message}
}
