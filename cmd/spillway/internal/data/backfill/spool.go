package backfill

import (
	"bytes"
	"fmt"
	"io"
	"os"

	"github.com/spillway-mq/spillway/internal/lib/osfile"
)

// memoryBytes is the size up to which a spool needs no temporary file.
const memoryBytes = 16 << 20

// spool holds bytes that are appended and later read by position. They are the first fileBytes of file, followed by buffer.
type spool struct {
	file      *os.File
	fileBytes int64
	buffer    []byte
}

func newSpool() *spool {
	return &spool{buffer: make([]byte, 0, memoryBytes)} // growing would copy it several times, and untouched pages cost nothing
}

func (s *spool) size() int64 { return s.fileBytes + int64(len(s.buffer)) }

func (s *spool) close() {
	if s.file != nil {
		_ = s.file.Close()
	}
}

// append adds the parts. Once there is a file, a large part is written to it without a copy in memory.
func (s *spool) append(parts ...[]byte) error {
	for _, part := range parts {
		if len(s.buffer)+len(part) <= memoryBytes && (s.file == nil || len(part) < largeBytes) {
			s.buffer = append(s.buffer, part...)
		} else if err := s.spill(part); err != nil {
			return fmt.Errorf("copy the jobs to the temporary folder (%s): %w", osfile.TempDirVariable, err)
		}
	}
	return nil
}

// spill writes the buffer to the file, and then part.
func (s *spool) spill(part []byte) (err error) {
	if s.file == nil {
		if s.file, err = osfile.CreateScratch("spillway-backfill-"); err != nil {
			return err
		}
	}
	for _, content := range [][]byte{s.buffer, part} {
		if _, err := s.file.Write(content); err != nil {
			return err
		}
		s.fileBytes += int64(len(content))
	}
	s.buffer = s.buffer[:0]
	return nil
}

// ReadAt implements io.ReaderAt.
func (s *spool) ReadAt(p []byte, at int64) (n int, err error) {
	if at < s.fileBytes {
		n, err = io.NewSectionReader(s.file, 0, s.fileBytes).ReadAt(p, at)
		if n == len(p) || at+int64(n) < s.fileBytes {
			return n, err
		}
	}
	rest, err := bytes.NewReader(s.buffer).ReadAt(p[n:], at+int64(n)-s.fileBytes)
	return n + rest, err
}
