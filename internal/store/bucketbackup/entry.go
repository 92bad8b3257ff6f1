package bucketbackup

import (
	"encoding/binary"
	"errors"
	"io"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// An entry is one of these bytes, a key, and the fields that the comment names. Numbers are unsigned varints, and keys, values
// and chunks have their length before them.
const (
	setRecord    = 'R' // the value
	deleteRecord = 'r'
	// The chunks end with an empty one. The last number is 1, or 0 if the object could not be read to its end and does not count.
	createObject = 'O' // size, time of creation, chunks, a number
	deleteObject = 'o' // only in the first version, whose logs and snapshots have the objects themselves
	// These entries change the index (index.go). The key of a bundle's entry is its generation.
	setBundle    = 'B' // number, parts, objects, droppedAt, and the IDs of objects that move to it
	forgetBundle = 'b' // number
	removeObject = 'x' // the key is an objectID
	setSchedule  = 'T' // the fields of schedule; the key is empty
	// pendingObject occurs only in the folder's journal.
	pendingObject = 'U'
	// endSnapshot has an empty key. Without it, the last parts of a snapshot could be missing unnoticed.
	endSnapshot = 'E'
)

const chunkBytes = 256 << 10

// appendEntry encodes an entry in memory.
func appendEntry(to []byte, kind byte, key string, numbers ...uint64) []byte {
	to = appendField(append(to, kind), []byte(key))
	for _, n := range numbers {
		to = binary.AppendUvarint(to, n)
	}
	return to
}

func appendField(to, field []byte) []byte {
	return append(binary.AppendUvarint(to, uint64(len(field))), field...)
}

// appendRecord encodes a deletion if value is nil.
func appendRecord(to []byte, key string, value []byte) []byte {
	if value == nil {
		return appendEntry(to, deleteRecord, key)
	}
	return appendField(appendEntry(to, setRecord, key), value)
}

// entryWriter writes entries to a stream. It keeps the first error of the stream, and writes nothing after that.
type entryWriter struct {
	stream     streamWriter
	err        error
	bytes      int64
	buf, chunk []byte
}

func (w *entryWriter) write(p []byte) {
	if w.err == nil {
		_, w.err = w.stream.Write(p)
		w.bytes += int64(len(p))
	}
}

func (w *entryWriter) number(n uint64) {
	w.buf = binary.AppendUvarint(w.buf[:0], n)
	w.write(w.buf)
}

func (w *entryWriter) field(p []byte) {
	w.number(uint64(len(p)))
	w.write(p)
}

func (w *entryWriter) begin(kind byte, key string) {
	w.buf = appendEntry(w.buf[:0], kind, key)
	w.write(w.buf)
}

// record writes a deletion if value is nil.
func (w *entryWriter) record(key string, value []byte) {
	w.buf = appendRecord(w.buf[:0], key, value)
	w.write(w.buf)
}

// object copies an object into the stream, and returns the error of reading it. The stream stays valid after such an error.
func (w *entryWriter) object(key string, info blob.Info, content io.Reader) (err error) {
	w.begin(createObject, key)
	w.number(uint64(info.Size))
	w.number(uint64(queue.MillisOf(info.Modified)))
	if w.chunk == nil {
		w.chunk = make([]byte, chunkBytes)
	}
	for err == nil && w.err == nil {
		var n int
		n, err = content.Read(w.chunk)
		if n > 0 {
			w.field(w.chunk[:n])
		}
	}
	w.field(nil)
	if errors.Is(err, io.EOF) {
		w.number(1)
		return nil
	}
	w.number(0)
	return err
}

// flush stores the rest of the stream.
func (w *entryWriter) flush() error {
	if w.err == nil {
		w.err = w.stream.flush()
	}
	return w.err
}

// errMalformed means that intact files do not form a valid stream.
var errMalformed = errors.New("is not followed by the rest of its content")

// entryReader reads entries from a stream. It keeps the first error, and returns zero values after that.
type entryReader struct {
	stream *streamReader
	err    error
	// counted is the last result of objectCounts.
	counted bool
}

// next begins the next entry. It returns false at the end of the stream, and after an error.
func (r *entryReader) next() (kind byte, key string, ok bool) {
	if r.err != nil {
		return 0, "", false
	}
	kind, err := r.stream.ReadByte()
	if errors.Is(err, io.EOF) {
		return 0, "", false
	}
	r.fail(err)
	key = string(r.field())
	return kind, key, r.err == nil
}

func (r *entryReader) fail(err error) {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		err = errMalformed
	}
	if r.err == nil {
		r.err = err
	}
}

func (r *entryReader) number() (n uint64) {
	if r.err == nil {
		var err error
		n, err = binary.ReadUvarint(r.stream)
		r.fail(err)
	}
	return n
}

// field never returns nil without an error, because a nil value would mean a deletion.
func (r *entryReader) field() []byte {
	size := r.number()
	if size > max(chunkBytes, 2*meta.MaxRecordBytes) {
		r.fail(errMalformed)
	}
	if r.err != nil {
		return nil
	}
	p := make([]byte, size)
	_, err := io.ReadFull(r.stream, p)
	r.fail(err)
	return p
}

// object reads the fields of createObject up to the content. The caller must read that to its end, and then call objectCounts.
func (r *entryReader) object(key string) (blob.Info, io.Reader) {
	size, created := r.number(), r.number()
	return blob.Info{Key: key, Size: int64(size), Modified: time.UnixMilli(int64(created))}, &chunkReader{entries: r}
}

func (r *entryReader) objectCounts() bool {
	r.counted = r.number() == 1
	return r.counted
}

// skipObject reads the fields of createObject.
func (r *entryReader) skipObject() {
	_, content := r.object("")
	_, _ = io.Copy(io.Discard, content) // r keeps the error
	r.objectCounts()
}

// applyFunc reads the rest of an entry, and applies it.
type applyFunc func(kind byte, key string, entries *entryReader) error

// applyAll applies the entries up to the end of the stream, and reports whether the last one was endSnapshot.
func (r *entryReader) applyAll(apply applyFunc) (ended bool) {
	for {
		kind, key, ok := r.next()
		if !ok {
			return ended
		}
		ended = kind == endSnapshot
		if !ended {
			r.fail(apply(kind, key, r))
		}
	}
}

// chunkReader reads the chunks of one object.
type chunkReader struct {
	entries *entryReader
	rest    []byte
	ended   bool
}

func (c *chunkReader) Read(p []byte) (int, error) {
	if len(c.rest) == 0 && !c.ended {
		c.rest = c.entries.field()
		c.ended = len(c.rest) == 0
	}
	if c.entries.err != nil {
		return 0, c.entries.err
	}
	if c.ended {
		return 0, io.EOF
	}
	n := copy(p, c.rest)
	c.rest = c.rest[n:]
	return n, nil
}
