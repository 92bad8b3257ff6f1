package compact

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxFileBody is the largest body in a file; of larger ones, which were uploaded by themselves, there is only the size.
	maxFileBody = queue.MaxInlineMessageBytes
	// chunkBytes is the size of the parts of a file in memory.
	chunkBytes = 1 << 20
)

// filesOf is the prefix of a topic's files.
func filesOf(topic queue.TopicID) string { return blob.PrefixFiles + string(topic) + "/" }

// fileKey is the object of the messages of a range that became visible on a day. The range is in its name, so that the same plan
// gives the same files, and retention knows a file's last message.
func fileKey(topic queue.TopicID, day queue.Millis, r record.FilesRange) string {
	return fmt.Sprintf("%sday=%s/%s-%012d-%012d.parquet", filesOf(topic), day.Time().Format("2006-01-02"), r.Segment, r.From, r.To-1)
}

// rangeOf is the range of a file.
func rangeOf(key string) (r record.FilesRange, ok bool) {
	parts := strings.Split(strings.TrimSuffix(key[strings.LastIndexByte(key, '/')+1:], ".parquet"), "-")
	if len(parts) != 3 {
		return r, false
	}
	r.Segment = queue.SegmentID(parts[0])
	_, err := fmt.Sscanf(parts[1]+" "+parts[2], "%d %d", &r.From, &r.To)
	r.To++
	return r, err == nil
}

// parts are the bytes of a file, in pieces that do not move when it grows.
type parts struct {
	list [][]byte
	size int64
}

// Write implements io.Writer.
func (p *parts) Write(b []byte) (int, error) {
	p.size += int64(len(b))
	for rest := b; len(rest) > 0; {
		last := len(p.list) - 1
		if last < 0 || len(p.list[last]) == chunkBytes {
			p.list = append(p.list, make([]byte, 0, chunkBytes))
			last++
		}
		n := min(len(rest), chunkBytes-len(p.list[last]))
		p.list[last], rest = append(p.list[last], rest[:n]...), rest[n:]
	}
	return len(b), nil
}

func (p *parts) reader() io.Reader {
	readers := make([]io.Reader, len(p.list))
	for i := range readers {
		readers[i] = bytes.NewReader(p.list[i])
	}
	return io.MultiReader(readers...)
}

// file is one that is being written.
type file struct {
	FileWriter
	parts parts
}

// write writes the files of a range, one for each day, but for those that exist.
func (f *filing) write(ctx context.Context, r record.FilesRange) error {
	head, err := f.head(ctx, r.Segment)
	if err != nil {
		return ignoreMissing(err)
	}
	files := make(map[queue.Millis]*file)
	err = f.rows(ctx, head, r, func(row *queue.Row) error {
		if row.Expires != 0 && row.Expires <= f.now {
			return nil
		}
		row.Segment = r.Segment
		at := dayOf(row.Visible)
		if files[at] == nil {
			files[at] = &file{}
			files[at].FileWriter = f.NewFileWriter(&files[at].parts)
		}
		return files[at].Write(row)
	})
	if err != nil {
		return err
	}
	for _, at := range slices.Sorted(maps.Keys(files)) {
		if err := f.put(ctx, fileKey(f.point.Topic, at, r), files[at]); err != nil {
			return err
		}
		f.files++
	}
	return nil
}

func (f *filing) put(ctx context.Context, key string, out *file) error {
	if err := out.Close(); err != nil {
		return err
	}
	_, err := f.Blob.Put(ctx, key, out.parts.reader(), blob.Expected{Size: out.parts.size})
	if queue.Is(err, queue.KindExists) {
		return nil // by a run that crashed
	}
	return err
}

// some are messages of a ref: count from first on, counted in the ref.
type some struct {
	located
	first, count uint32
}

// rows gives the messages of a range that are readable.
func (f *filing) rows(ctx context.Context, head *record.Head, r record.FilesRange, write func(*queue.Row) error) error {
	var list []some
	bytes, from := int64(0), max(r.From, head.Start)
	for found, err := range f.Log.Refs(ctx, head, from) {
		if err != nil {
			return err
		}
		loc, begin := located{found.Ref, found.End()}, found.Offset
		if begin >= r.To {
			break
		}
		if loc.Dropped() || f.Payloads.Unreadable(loc.Ref, f.now) || f.config.Retention.Expired(loc.Ref, f.now) {
			continue
		}
		first, last := max(from, begin), min(r.To, loc.end)
		list = append(list, some{loc, uint32(first - begin), uint32(last - first)})
		if bytes += bytesOf(loc.Ref); bytes >= f.TargetBytes {
			if err := f.read(ctx, list, write); err != nil {
				return err
			}
			list, bytes = nil, 0
		}
	}
	return f.read(ctx, list, write)
}

// read gives the messages of some refs. Those that cannot be read are left out.
func (f *filing) read(ctx context.Context, list []some, write func(*queue.Row) error) error {
	var small []*record.Ref
	for _, m := range list {
		if m.small() {
			small = append(small, m.Ref)
		}
	}
	data, err := f.Service.read(ctx, small)
	if err != nil {
		return err
	}
	for _, m := range list {
		switch {
		case !m.small():
			err = f.large(ctx, m, write)
		case data[0] == nil:
			data = data[1:]
			continue
		default:
			err = m.records(data[0], m.first, write)
			data = data[1:]
		}
		if queue.Is(err, queue.KindNotFound) || queue.Is(err, queue.KindCorrupt) {
			f.Logger.LogAttrs(ctx, slog.LevelError, "messages cannot be read and are left out of the topic's files",
				slog.String("object", m.Object), slog.Any("error", err))
			err = nil
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (m *some) small() bool { return m.Kind == record.RefBatch && m.Bytes <= maxFileBody }

// large gives the messages of a large batch, in parts, or the one of an upload.
func (f *filing) large(ctx context.Context, m some, write func(*queue.Row) error) (err error) {
	if m.Kind == record.RefPayload {
		rec := batch.Record{Key: m.Key}
		if m.Bytes <= maxFileBody {
			if rec.Body, _, err = f.Log.Data(ctx, m.Ref, 0, 1); err != nil {
				return err
			}
		}
		return write(m.row(&rec, m.Bytes))
	}
	index, _, err := f.Log.Index(ctx, m.Ref)
	if err != nil {
		return err
	}
	part, bytes := m, int64(0)
	part.count = 0
	for _, entry := range index.EntriesOf(int(m.Ref.First+m.first), int(m.count)) {
		if bytes += entry.BodyLen; bytes > maxFileBody && part.count > 0 {
			if err := f.part(ctx, part, write); err != nil {
				return err
			}
			part.first, part.count, bytes = part.first+part.count, 0, entry.BodyLen
		}
		part.count++
	}
	return f.part(ctx, part, write)
}

func (f *filing) part(ctx context.Context, m some, write func(*queue.Row) error) error {
	data, base, err := f.Log.Data(ctx, m.Ref, m.Ref.First+m.first, m.count)
	if err != nil {
		return err
	}
	return m.records(data, base, write)
}

// records gives the messages, which begin at record base of an encoded batch.
func (m *some) records(data []byte, base uint32, write func(*queue.Row) error) error {
	r, err := batch.Open(data)
	if err == nil {
		err = r.Seek(int(base), int(m.count))
	}
	if err != nil {
		return err
	}
	at := *m
	var rec batch.Record
	for ; r.Next(&rec); at.first++ {
		if err := write(at.row(&rec, int64(len(rec.Body)))); err != nil {
			return err
		}
	}
	return r.Err()
}

// row is the first of the messages.
func (m *some) row(rec *batch.Record, size int64) *queue.Row {
	headers := rec.Headers.Map()
	if len(m.Headers) > 0 {
		headers = rec.Headers.Merge(batch.Headers(m.Headers).Map()).Map()
	}
	return &queue.Row{
		Offset: m.end - queue.Offset(m.Ref.Count-m.first), Key: rec.Key, Body: rec.Body, Size: size, Headers: headers,
		Created: m.Created.Add(rec.CreatedDelta), Visible: m.VisibleAt(), Expires: segment.ExpiryOf(m.Ref, rec),
	}
}

// drop deletes the files whose messages were all dropped by retention or truncation, and says whether it will have to look again.
func (f *filing) drop(ctx context.Context) (left bool, err error) {
	if f.config.Retention == (record.Retention{}) && f.start.IsZero() {
		return false, nil
	}
	starts := make(map[queue.SegmentID]queue.Offset)
	return f.deleteFiles(ctx, f.point.Topic, func(key string) (bool, error) {
		r, ok := rangeOf(key)
		if !ok {
			return false, nil
		}
		start, known := starts[r.Segment]
		if !known {
			head, err := f.head(ctx, r.Segment)
			switch {
			case err == nil:
				start = head.Start
			case queue.Is(err, queue.KindNotFound):
				start = queue.MaxOffset + 1
			default:
				return false, err
			}
			starts[r.Segment] = start
		}
		return r.To <= start, nil
	})
}

// deleteFiles deletes those of a topic's files that gone is true for; left says that there are others.
func (s *Service) deleteFiles(ctx context.Context, topic queue.TopicID, gone func(key string) (bool, error)) (left bool, err error) {
	after := ""
	for {
		page, err := s.Blob.List(ctx, filesOf(topic), after, queue.MaxPageSize)
		if err != nil {
			return left, err
		}
		after = page.Next()
		var keys []string
		for _, info := range page.Objects {
			ok, err := gone(info.Key)
			if err != nil {
				return left, err
			}
			if left = left || !ok; ok {
				keys = append(keys, info.Key)
			}
		}
		if len(keys) > 0 {
			if err := s.Blob.Delete(ctx, keys...); err != nil {
				return left, err
			}
		}
		if !page.More {
			return left, nil
		}
	}
}
