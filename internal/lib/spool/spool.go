// Package spool collects a stream of unknown length, so that it has a size and can be read again.
//
// A short stream stays in memory, which needs no writable folder. A longer one moves to a temporary file that the system deletes even
// if the process is killed.
package spool

import (
	"bytes"
	"fmt"
	"io"
	"os"

	"github.com/spillway-mq/spillway/internal/lib/osfile"
	"github.com/spillway-mq/spillway/internal/lib/tempbody"
)

// maxGrownBytes is the size above which a Buffer allocates its whole MemoryLimit. Growing step by step would copy the content several times.
const maxGrownBytes = 1 << 20

// Buffer is an io.Writer that keeps what is written to it. The caller must close it. It is not safe for concurrent use.
type Buffer struct {
	// MemoryLimit is the size above which the content moves to a file. Limit is the size above which writes fail.
	MemoryLimit, Limit int64

	memory  []byte
	file    *os.File
	untrack func()
	size    int64
	err     error
}

// Write implements io.Writer. After one failure, all writes fail. If the temporary folder is the cause, the error is a
// *tempbody.FolderError, and the content is gone.
func (b *Buffer) Write(p []byte) (int, error) {
	if b.err == nil {
		b.err = b.write(p)
	}
	if b.err != nil {
		return 0, b.err
	}
	b.size += int64(len(p))
	return len(p), nil
}

func (b *Buffer) write(p []byte) error {
	switch size := b.size + int64(len(p)); {
	case size > b.Limit:
		return fmt.Errorf("it is longer than %d bytes", b.Limit)
	case size <= b.MemoryLimit:
		if size > maxGrownBytes && size > int64(cap(b.memory)) {
			b.memory = append(make([]byte, 0, b.MemoryLimit), b.memory...)
		}
		b.memory = append(b.memory, p...)
		return nil
	}
	if err := b.writeToFile(p); err != nil {
		b.Close()
		return tempbody.Diagnose(err, b.size+int64(len(p)))
	}
	return nil
}

func (b *Buffer) writeToFile(p []byte) (err error) {
	if b.file == nil {
		if b.file, err = osfile.CreateScratch("spillway-spool-"); err != nil {
			return err
		}
		b.untrack = tempbody.Track(b.file)
		if _, err := b.file.Write(b.memory); err != nil {
			return err
		}
		b.memory = nil
	}
	_, err = b.file.Write(p)
	return err
}

// Err returns the error of the first write that has failed. The writer of the stream may have ignored it.
func (b *Buffer) Err() error { return b.err }

// Content returns a reader of all that was written. It is valid until Close.
func (b *Buffer) Content() *io.SectionReader {
	if b.file != nil {
		return io.NewSectionReader(b.file, 0, b.size)
	}
	return io.NewSectionReader(bytes.NewReader(b.memory), 0, b.size)
}

// Close deletes the temporary file, if there is one.
func (b *Buffer) Close() {
	if b.file != nil {
		_ = b.file.Close() // nothing is read from it again
		b.untrack()
	}
}
