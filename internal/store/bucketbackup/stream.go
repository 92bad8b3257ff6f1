package bucketbackup

import (
	"context"
	"encoding/binary"
	"errors"
	"io"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A log, a snapshot or a bundle is a stream of entries (entry.go), which is cut into files wherever one is full. So an object of any size
// needs no multipart upload, and many small ones share a request.
//
// A file consists of the magic, its part of the stream, and the CRC32C of its name and the preceding bytes, little endian.
const (
	magic        = "SPLWLOG2"
	firstMagic   = "SPLWLOG1"
	checksumSize = 4
	// maxFileBytes bounds the memory of a server and of a restore.
	maxFileBytes = 8 << 20
	// readAheadFiles is how many files a restore fetches at once.
	readAheadFiles = 16
)

// streamWriter cuts a stream into files.
type streamWriter struct {
	// store stores the next file, for which seal returns the bytes. They are valid until store returns. last is set if the file is
	// stored by flush.
	store func(seal func(name string) []byte, last bool) error
	// file is the file that is stored next, without its checksum. Its memory is reused.
	file []byte
}

func (w *streamWriter) Write(p []byte) (int, error) {
	const full = len(magic) + maxFileBytes
	for rest := p; len(rest) > 0; {
		if len(w.file) == full {
			if err := w.store(w.seal, false); err != nil {
				return 0, err
			}
		}
		w.open()
		n := min(len(rest), full-len(w.file))
		w.file, rest = append(w.file, rest[:n]...), rest[n:]
	}
	return len(p), nil
}

// flush stores a file even if it is empty.
func (w *streamWriter) flush() error {
	w.open()
	return w.store(w.seal, true)
}

// open begins a file, unless one is open.
func (w *streamWriter) open() {
	if len(w.file) == 0 {
		w.file = append(w.file, magic...)
	}
}

func (w *streamWriter) seal(name string) []byte {
	file := binary.LittleEndian.AppendUint32(w.file, checksum(name, w.file))
	w.file = file[:0]
	return file
}

func checksum(name string, content []byte) uint32 {
	sum := blob.NewCRC32C()
	_, _ = io.WriteString(sum, name) // a hash never fails
	_, _ = sum.Write(content)
	return sum.Sum32()
}

// fileError says that a file of the backup is missing or damaged.
type fileError struct {
	name, problem string
}

func (e *fileError) Error() string { return "the file " + e.name + " " + e.problem }

// readFile returns a file's part of its stream.
func readFile(ctx context.Context, bucket Bucket, name string) ([]byte, error) {
	file, err := getFile(ctx, bucket, name)
	end := len(file) - checksumSize
	switch {
	case queue.Is(err, queue.KindNotFound):
		return nil, &fileError{name, "is missing"}
	case queue.Is(err, queue.KindCorrupt): // the bucket has its own checksum
		return nil, &fileError{name, "is damaged"}
	case err != nil:
		return nil, err
	case end < len(magic) || binary.LittleEndian.Uint32(file[end:]) != checksum(name, file[:end]):
		return nil, &fileError{name, "is damaged"}
	case string(file[:len(magic)]) != magic && string(file[:len(magic)]) != firstMagic:
		return nil, &queue.Error{Op: "restore", Subject: name, Kind: queue.KindCorrupt, Message: "a newer version of Spillway has written this file"}
	}
	return file[len(magic):end], nil
}

// streamReader joins files to their streams, and fetches them ahead of their use.
type streamReader struct {
	names []string
	files <-chan chan fetched
	// begun counts the files that were taken from files. The current stream ends when it reaches end.
	begun, end int
	// onFileEnd, unless nil, gets the index of a file when a read goes beyond it.
	onFileEnd func(int)
	rest      []byte
	// err is returned once rest is used up.
	err error
}

type fetched struct {
	data []byte
	err  error
}

// newStreamReader reads the files in the given order. It stops fetching when ctx ends.
func newStreamReader(ctx context.Context, bucket Bucket, names []string) *streamReader {
	files := make(chan chan fetched, readAheadFiles-1)
	go func() {
		defer close(files)
		for _, name := range names {
			result := make(chan fetched, 1)
			select {
			case files <- result:
			case <-ctx.Done():
				return
			}
			go func() {
				data, err := readFile(ctx, bucket, name)
				result <- fetched{data, err}
			}()
		}
	}()
	return &streamReader{names: names, files: files}
}

// nextFile moves on to the next file of the current stream.
func (r *streamReader) nextFile() {
	if r.begun > 0 && r.onFileEnd != nil {
		r.onFileEnd(r.begun - 1)
	}
	if r.begun == r.end {
		r.err = io.EOF
		return
	}
	r.begun++
	r.err = context.Canceled // the only reason for files to be closed early
	if result, ok := <-r.files; ok {
		file := <-result
		r.rest, r.err = file.data, file.err
	}
}

// fill returns nil if rest is not empty afterwards.
func (r *streamReader) fill() error {
	for len(r.rest) == 0 {
		if r.err != nil {
			return r.err
		}
		r.nextFile()
	}
	return nil
}

func (r *streamReader) Read(p []byte) (int, error) {
	err := r.fill()
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, err
}

func (r *streamReader) ReadByte() (byte, error) {
	var b [1]byte
	_, err := r.Read(b[:])
	return b[0], err
}

// applyStream applies the stream that the next count files form. After a *fileError, the following stream can still be read.
func (r *streamReader) applyStream(count int, isSnapshot bool, apply applyFunc) error {
	for r.begun < r.end {
		r.nextFile()
	}
	r.end, r.rest, r.err = r.end+count, nil, nil
	entries := &entryReader{stream: r}
	if ended := entries.applyAll(apply); isSnapshot && !ended {
		entries.fail(errMalformed)
	}
	if errors.Is(entries.err, errMalformed) {
		return &fileError{r.names[r.begun-1], errMalformed.Error()}
	}
	return entries.err
}
