package bucketbackup

import (
	"context"
	"encoding/binary"
	"io"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A log or a snapshot is a stream of entries (entry.go), which is cut into files wherever one is full. So an object of any size
// needs no multipart upload, and many small ones share a request.
//
// A file consists of the magic, its part of the stream, and the CRC32C of its name and the preceding bytes, little endian.
const (
	magic        = "SPLWLOG1"
	checksumSize = 4
	maxFileBytes = 8 << 20
	// readAheadFiles is how many files a restore fetches at once.
	readAheadFiles = 16
	// readTimeout ends a read that never returns. It is long because the files that are fetched at once share the bandwidth.
	readTimeout = 10 * time.Minute
)

// streamWriter cuts a stream into files.
type streamWriter struct {
	// store stores the next file, for which seal returns the bytes. last is set if the file is stored by flush.
	store func(seal func(name string) []byte, last bool) error
	buf   []byte
}

func (w *streamWriter) Write(p []byte) (int, error) {
	for rest := p; len(rest) > 0; {
		if len(w.buf) == maxFileBytes {
			if err := w.store(w.seal, false); err != nil {
				return 0, err
			}
		}
		n := min(len(rest), maxFileBytes-len(w.buf))
		w.buf, rest = append(w.buf, rest[:n]...), rest[n:]
	}
	return len(p), nil
}

// flush stores a file even if it is empty.
func (w *streamWriter) flush() error { return w.store(w.seal, true) }

func (w *streamWriter) seal(name string) []byte {
	file := append(append(make([]byte, 0, len(magic)+len(w.buf)+checksumSize), magic...), w.buf...)
	w.buf = w.buf[:0]
	return binary.LittleEndian.AppendUint32(file, checksum(name, file))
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

// getFile retries for a while, because a restore reads thousands of files, and one failure would discard its progress.
func getFile(ctx context.Context, bucket Bucket, name string) ([]byte, error) {
	for pause := firstPause; ; pause *= 2 {
		attempt, cancel := context.WithTimeout(ctx, readTimeout)
		file, err := bucket.Get(attempt, name)
		transient := queue.Is(err, queue.KindUnavailable) || queue.Is(err, queue.KindThrottled) || err != nil && attempt.Err() != nil
		cancel()
		if !transient || pause > maxPause || backoff.Sleep(ctx, pause) != nil {
			return file, err
		}
	}
}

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
	case string(file[:len(magic)]) != magic:
		return nil, &queue.Error{Op: "restore", Subject: name, Kind: queue.KindCorrupt, Message: "a newer version of Spillway has written this file"}
	}
	return file[len(magic):end], nil
}

// streamReader joins files to their stream, and fetches them ahead of their use.
type streamReader struct {
	files <-chan chan fetched
	rest  []byte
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
	return &streamReader{files: files}
}

func (r *streamReader) Read(p []byte) (int, error) {
	for len(r.rest) == 0 {
		if r.err != nil {
			return 0, r.err
		}
		result, ok := <-r.files
		if !ok {
			return 0, io.EOF
		}
		file := <-result
		r.rest, r.err = file.data, file.err
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}
