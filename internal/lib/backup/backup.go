// Package backup writes and reads the file of `spillway backup` (docs/internals/formats.md, "Backup file"), as a stream.
//
// Vocabulary: a backup is a tar archive. Its first entry is the label, with the version; its last the seal, with the
// checksum of everything before; those between are the files of a data folder.
//
// Invariants: only Writer.Close makes a backup whole; Read accepts no other, and no name that leads out of a folder.
// Memory does not depend on the size.
//
// Non-goals: which files belong together (pkg/local), compression, encryption, protection from deliberate changes.
package backup

import (
	"archive/tar"
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"strings"
	"time"
)

const (
	// Magic is how every backup begins: the name of its label.
	Magic    = "spillway-backup.json"
	sealName = "spillway-backup.crc32c"
	version  = 1

	blockBytes  = 512
	sealBytes   = 9
	bufferBytes = 256 << 10
)

type label struct {
	Version int       `json:"version"`
	Created time.Time `json:"created"`
}

// Summary describes a whole backup.
type Summary struct {
	// Created is when it began: it has everything that was acknowledged before.
	Created time.Time `json:"created"`
	// Files counts those of the data folder; Bytes is the length of the backup.
	Files uint64 `json:"files"`
	Bytes int64  `json:"bytes"`
}

// FileFunc takes one file. Its name is relative to the data folder, with "/".
type FileFunc func(name string, size int64, modified time.Time, content io.Reader) error

// tally sees every byte of a backup, and stops it when its context ends.
type tally struct {
	ended func() error
	crc   uint32
	bytes int64
}

func newTally(ctx context.Context) *tally {
	return &tally{ended: func() error { return context.Cause(ctx) }}
}

func (t *tally) Write(b []byte) (int, error) {
	t.crc = crc32.Update(t.crc, crc32.MakeTable(crc32.Castagnoli), b)
	t.bytes += int64(len(b))
	return len(b), t.ended()
}

func (t *tally) seal() string { return fmt.Sprintf("%08x\n", t.crc) }

// Writer writes a backup.
type Writer struct {
	out  *bufio.Writer
	tar  *tar.Writer
	seen *tally
	sum  Summary
}

// NewWriter begins a backup, which fails once ctx has ended.
func NewWriter(ctx context.Context, to io.Writer, created time.Time) (*Writer, error) {
	w := &Writer{out: bufio.NewWriterSize(to, bufferBytes), seen: newTally(ctx)}
	w.tar = tar.NewWriter(io.MultiWriter(w.seen, w.out))
	created = created.UTC().Truncate(time.Second)
	text, err := json.Marshal(label{version, created})
	if err == nil {
		err = w.Add(Magic, int64(len(text)), created, strings.NewReader(string(text)))
	}
	w.sum = Summary{Created: created}
	return w, err
}

func (w *Writer) header(name string, size int64, modified time.Time) error {
	return w.tar.WriteHeader(&tar.Header{Name: name, Size: size, Mode: 0o600, ModTime: modified.Truncate(time.Second)})
}

// Add is a FileFunc: it adds the first size bytes of content.
func (w *Writer) Add(name string, size int64, modified time.Time, content io.Reader) error {
	if err := w.header(name, size, modified); err != nil {
		return err
	}
	w.sum.Files++
	n, err := io.CopyN(w.tar, content, size)
	if errors.Is(err, io.EOF) {
		return fmt.Errorf("%s has only %d of its %d bytes: see spillway fsck", name, n, size)
	}
	return err
}

// Close makes the backup whole. It must not be called after an error.
func (w *Writer) Close() (*Summary, error) {
	if err := w.header(sealName, sealBytes, w.sum.Created); err != nil {
		return nil, err
	}
	if _, err := io.WriteString(w.tar, w.seen.seal()); err != nil {
		return nil, err
	}
	if err := w.tar.Close(); err != nil {
		return nil, err
	}
	w.sum.Bytes = w.seen.bytes
	return &w.sum, w.out.Flush()
}
