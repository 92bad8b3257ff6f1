package compact

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// filesTime is how long a topic's files are written before it is the turn of other work.
	filesTime = time.Minute
	// maxFileDays bounds the days whose files are written at once.
	maxFileDays = 2
	day         = 24 * time.Hour
)

// FileWriter writes messages to one file.
type FileWriter interface {
	Write(row *queue.Row) error
	Close() error
}

// filing writes the files of one topic (docs/internals/decisions/0032).
type filing struct {
	*Service
	config  *record.TopicConfig
	now     queue.Millis
	point   *record.FilesCheckpoint
	version meta.Version
	// segments are those that may have messages without a file, predecessors first.
	segments []*record.Segment
	// until is when it is the turn of other work.
	until time.Time
	// start is the topic's.
	start record.Cut
	files int
}

// files writes the files that a topic lacks, if a day has ended since the last time, or the segment that brings it here has enough
// messages for a file. done is false if the work has to be done again.
func (s *Service) files(ctx context.Context, w *record.Work) (r Report, done bool, err error) {
	found, err := s.Meta.GetAll(ctx, []meta.Key{record.TopicKey(w.Topic), record.FilesKey(w.Topic)})
	if err != nil {
		return r, false, err
	}
	topic, there := found[0].Record.(*record.Topic)
	point, begun := found[1].Record.(*record.FilesCheckpoint)
	if !there || topic.State == record.TopicDeleting || !begun && topic.Config.Files == "" {
		return r, true, nil
	}
	if !begun {
		point = &record.FilesCheckpoint{Topic: w.Topic}
	}
	f := &filing{
		Service: s, config: &topic.Config, now: s.Clock.Millis(), until: time.Now().Add(filesTime), point: point, version: found[1].Version,
		start: topic.Start,
	}
	if s.NewFileWriter == nil {
		return r, false, nil // another process has to do it
	}
	due := f.point.Due <= s.horizon(f.now)
	if !due && len(f.point.Plan) == 0 {
		if full, err := f.full(ctx, w.Segment); err != nil || !full {
			return r, err == nil, err
		}
	}
	if err := f.load(ctx, topic); err != nil {
		return r, false, err
	}
	if !due {
		f.segments = slices.DeleteFunc(f.segments, func(seg *record.Segment) bool { return seg.ID != w.Segment })
	}
	through, err := f.run(ctx)
	switch {
	case err != nil:
	case !through:
		done, err = f.again(ctx, w, f.Clock.Millis())
	case due:
		done, err = f.end(ctx, w)
	default:
		done, err = f.save(ctx)
	}
	return Report{Files: f.files}, done, err
}

// full reports whether a segment has enough messages for a file.
func (f *filing) full(ctx context.Context, id queue.SegmentID) (bool, error) {
	if f.config.Files == "" {
		return false, nil
	}
	head, err := f.head(ctx, id)
	if err != nil {
		return false, ignoreMissing(err)
	}
	mark, open := f.point.Marks[id]
	return (open || head.Epoch > f.point.Behind) && head.Bytes >= mark.Bytes+uint64(f.FileBytes), nil
}

// head reads that of one of the topic's own segments, as the topic sees it.
func (f *filing) head(ctx context.Context, id queue.SegmentID) (*record.Head, error) {
	head, _, err := meta.Fetch[*record.Head](ctx, f.Meta, record.HeadKey(id))
	if err != nil {
		return nil, err
	}
	return record.Lineage{}.Bounded(head, f.start), nil
}

func ignoreMissing(err error) error {
	if queue.Is(err, queue.KindNotFound) {
		return nil
	}
	return err
}

// load lists the topic's segments. The checkpoint that was read is copied, because records do not change.
func (f *filing) load(ctx context.Context, topic *record.Topic) error {
	all, _, err := f.segmentsOf(ctx, topic.ID)
	if err != nil {
		return err
	}
	point := *f.point
	point.Marks = make(map[queue.SegmentID]record.FilesMark)
	f.segments = slices.DeleteFunc(all, func(seg *record.Segment) bool {
		mark, open := f.point.Marks[seg.ID]
		// Of the segments that were made since the topic was read some may be missing.
		if !open && seg.Epoch <= f.point.Behind || seg.Epoch > topic.Epoch {
			return true
		}
		point.Marks[seg.ID] = mark
		return false
	})
	point.Behind = topic.Epoch
	f.point = &point
	return nil
}

// run writes files until nothing is left to write; through is false if it is the turn of other work before.
func (f *filing) run(ctx context.Context) (through bool, err error) {
	left := f.segments
	for {
		for len(f.point.Plan) > 0 {
			if !f.goOn(ctx) || time.Now().After(f.until) {
				return false, nil
			}
			r := f.point.Plan[0]
			if err := f.write(ctx, r); err != nil {
				return false, err
			}
			if mark, open := f.point.Marks[r.Segment]; open {
				mark.Next = r.To
				f.point.Marks[r.Segment] = mark
			}
			f.point.Plan = f.point.Plan[1:]
		}
		if f.config.Files == "" {
			return true, nil
		}
		if left, err = f.plan(ctx, left); err != nil || len(f.point.Plan) == 0 {
			return err == nil, err
		}
		if saved, err := f.save(ctx); err != nil || !saved {
			return false, err
		}
	}
}

// save stores the checkpoint, with other records; not saved if another compactor has changed it.
func (f *filing) save(ctx context.Context, beside ...meta.Op) (saved bool, err error) {
	record := *f.point
	put := meta.Put{Record: &record, If: meta.Absent(), Version: meta.NewVersion(f.IDs)}
	if f.version != 0 {
		put.If = meta.At(f.version)
	}
	if _, err := f.Meta.Transact(ctx, append([]meta.Op{put}, beside...)); err != nil {
		return false, ignoreRefusal(err)
	}
	f.version = put.Version
	return true, nil
}

// end deletes old files, and has the topic looked at again after the current period.
func (f *filing) end(ctx context.Context, w *record.Work) (done bool, err error) {
	left, err := f.drop(ctx)
	if err != nil {
		return false, err
	}
	if f.config.Files == "" && !left {
		f.point.Due = 0
		return f.save(ctx)
	}
	// What is compacted by then is read with few requests. It is not a full minute (see fullMinute).
	f.point.Due = f.horizon(f.periodStart().Add(f.FilePeriod+f.Age+f.Age/2)) + 1
	return f.again(ctx, w, f.point.Due)
}

// again saves the checkpoint and has the topic looked at again, in place of w.
func (f *filing) again(ctx context.Context, w *record.Work, due queue.Millis) (saved bool, err error) {
	next := &record.Work{Due: due, Segment: w.Segment, Topic: w.Topic}
	return f.save(ctx, meta.Put{Record: next, Version: meta.NewVersion(f.IDs)})
}

// periodStart is when the current period began: messages that were visible before it are written.
func (f *filing) periodStart() queue.Millis {
	return f.now - f.now%queue.Millis(f.FilePeriod.Milliseconds())
}

// plan chooses the next ranges to write, of about one file together, and gives the segments that may have more.
func (f *filing) plan(ctx context.Context, left []*record.Segment) ([]*record.Segment, error) {
	bytes := int64(0)
	for len(left) > 0 && bytes < f.FileBytes {
		r, size, more, err := f.next(ctx, left[0].ID)
		if err != nil {
			return left, err
		}
		if r.To > r.From {
			f.point.Plan = append(f.point.Plan, r)
			bytes += size
		}
		if more {
			break // from the end of this range
		}
		left = left[1:]
	}
	return left, nil
}

// next finds the messages of a segment that are to be written next: up to the last that was visible before the current period, or
// as many as fill a file. more says that the range ended early.
func (f *filing) next(ctx context.Context, id queue.SegmentID) (r record.FilesRange, size int64, more bool, err error) {
	mark := f.point.Marks[id]
	head, err := f.head(ctx, id)
	if err != nil {
		return r, 0, false, ignoreMissing(err)
	}
	from := max(mark.Next, head.Start)
	r = record.FilesRange{Segment: id, From: from, To: from}
	if head.Sealed && from == head.Next {
		delete(f.point.Marks, id)
		return r, 0, false, nil
	}
	days := make(map[queue.Millis]bool)
	bytes := int64(0)
	for found, err := range f.Log.Refs(ctx, head, from) {
		if err != nil {
			return r, 0, false, err
		}
		loc := located{found.Ref, found.End()}
		at := loc.VisibleAt()
		days[dayOf(at)] = true
		ended, old := at < f.periodStart(), loc.Created <= f.now.Add(-f.Age)
		huge := loc.Kind == record.RefBatch && loc.Bytes > f.FileBytes && (ended || old)
		if r.To > from && (len(days) > maxFileDays || huge) {
			return r, size, true, nil
		}
		if huge {
			r.To, err = f.cut(ctx, loc, from)
			return r, f.FileBytes, true, err
		}
		if loc.Kind == record.RefBatch || loc.Bytes <= maxFileBody {
			bytes += loc.Bytes
		}
		full := old && bytes >= f.FileBytes
		if ended || full {
			r.To, size = loc.end, bytes
		}
		if full {
			return r, size, true, nil
		}
	}
	mark.Bytes = head.Bytes - min(head.Bytes, uint64(bytes-size))
	f.point.Marks[id] = mark
	return r, size, false, nil
}

// cut says up to where the messages of a large batch fill a file, from an offset on.
func (f *filing) cut(ctx context.Context, loc located, from queue.Offset) (queue.Offset, error) {
	index, _, err := f.Log.Index(ctx, loc.Ref)
	if err != nil {
		return 0, err
	}
	to := max(from, loc.end-queue.Offset(loc.Count))
	left, bytes := int(loc.end-to), int64(0)
	for _, e := range index.EntriesOf(int(loc.First+loc.Count)-left, left) {
		bytes += e.BodyLen
		if to++; bytes >= f.FileBytes {
			break
		}
	}
	return to, nil
}

func dayOf(at queue.Millis) queue.Millis { return at - at%queue.Millis(day.Milliseconds()) }
