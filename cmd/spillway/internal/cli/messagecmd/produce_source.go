package messagecmd

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
	"github.com/spillway-mq/spillway/internal/config/exit"
)

// s3Scheme is the prefix of an S3 object URL.
const s3Scheme = "s3://"

// source is the input of produce or import. It counts the bytes read, including those read again after a Seek.
type source struct {
	name string
	r    io.Reader
	// version identifies the content without reading it. It is saved in an import's state file.
	version string
	// size is -1 if it is not known.
	size  int64
	read  atomic.Int64
	close func()
	// files gives repeatable access to the content, and is nil for a stream. A folder has files but no r.
	files []input.File
	// uploads lists the inputs if there are several. The source then has neither r nor files.
	uploads []uploadFile
}

// countedFiles returns the files, wrapped so that reads add to s.read.
func (s *source) countedFiles() []input.File {
	files := slices.Clone(s.files)
	for i := range files {
		files[i].Open = func() (io.ReaderAt, func(), error) {
			content, release, err := s.files[i].Open()
			return countingReader{content, &s.read}, release, err
		}
	}
	return files
}

// stdinFile returns the unread part of standard input if that is a regular file, and nil otherwise.
func stdinFile(stdin io.Reader) []input.File {
	f, ok := stdin.(*os.File)
	if !ok {
		return nil
	}
	info, err := f.Stat()
	if err != nil || !info.Mode().IsRegular() {
		return nil
	}
	at, err := f.Seek(0, io.SeekCurrent)
	if err != nil {
		return nil
	}
	return []input.File{input.FileOf(io.NewSectionReader(f, at, info.Size()-at), info.Size()-at)}
}

// folderSource returns a source for the files of a folder.
func folderSource(name string, files []input.File) *source {
	s := &source{name: name, files: files, close: func() {}}
	listing := sha256.New()
	for _, f := range files {
		s.size += f.Size
		_, _ = fmt.Fprintln(listing, f.Name, f.Size, f.Modified.UnixNano())
	}
	s.version = fmt.Sprintf("%d files of %d bytes, listing %.8x", len(files), s.size, listing.Sum(nil))
	return s
}

// Read implements io.Reader.
func (s *source) Read(p []byte) (int, error) {
	n, err := s.r.Read(p)
	s.read.Add(int64(n))
	return n, err
}

// Seek implements io.Seeker for a file.
func (s *source) Seek(offset int64, whence int) (int64, error) {
	f, ok := s.r.(io.Seeker)
	if !ok {
		return 0, errors.ErrUnsupported
	}
	return f.Seek(offset, whence)
}

// fifo is a named pipe. Opening one blocks until there is a writer, so it is opened by the first Read, which can be
// interrupted.
type fifo struct {
	name string
	file *os.File
}

// Read implements io.Reader.
func (f *fifo) Read(p []byte) (n int, err error) {
	if f.file == nil {
		if f.file, err = os.Open(f.name); err != nil {
			return 0, err
		}
	}
	return f.file.Read(p)
}

func openInput(ctx context.Context, env *app.Env, conn *app.Connection, args []string, set *produceSettings) (*source, error) {
	if set.body != nil {
		return &source{name: "--body", r: strings.NewReader(*set.body), size: -1, close: func() {}}, nil
	}
	if set.folder != nil {
		return folderSource(args[1], set.folder), nil
	}
	if len(args) > 2 {
		return filesSource(args[1:])
	}
	if len(args) < 2 || args[1] == "-" {
		if app.IsTerminal(env.Stdin) {
			_, _ = fmt.Fprintln(env.Stderr, "reading from the terminal; press Ctrl-D to finish")
		}
		return &source{name: "standard input", r: env.Stdin, size: -1, close: func() {}, files: stdinFile(env.Stdin)}, nil
	}
	if strings.HasPrefix(args[1], s3Scheme) {
		o, err := s3Object(ctx, env, args[1])
		if err != nil {
			return nil, err
		}
		r, err := o.Open(ctx, func(ctx context.Context, call func() error) error {
			return env.RetryUnavailable(ctx, conn, false, call)
		})
		if err != nil {
			return nil, err
		}
		return &source{
			name: args[1], r: io.NewSectionReader(r, 0, r.Size), size: r.Size, version: args[1] + " " + r.Tag, close: func() {},
			files: []input.File{input.FileOf(r, r.Size)},
		}, nil
	}
	if info, err := os.Stat(args[1]); err == nil && info.Mode()&os.ModeNamedPipe != 0 {
		return &source{name: args[1], r: &fifo{name: args[1]}, size: -1, close: func() {}}, nil
	}
	f, err := os.Open(args[1])
	if errors.Is(err, os.ErrNotExist) && filepath.Ext(args[1]) == "" {
		return nil, fmt.Errorf("%w; to send it as text: spillway produce %s --body %s", err, args[0], render.ShellQuote(args[1]))
	}
	if err != nil {
		return nil, err
	}
	s := &source{name: args[1], r: f, size: -1, close: func() { _ = f.Close() }}
	info, err := f.Stat()
	switch {
	case err != nil:
		s.close()
		return nil, err
	case info.IsDir():
		s.close()
		return nil, folderError(args[0], args[1])
	case info.Mode().IsRegular():
		s.size, s.files = info.Size(), []input.File{input.FileOf(f, info.Size())}
		s.version = fmt.Sprintf("%d bytes of %s", s.size, info.ModTime().UTC().Format(time.RFC3339Nano))
	}
	return s, nil
}

// folderError says how to send the files of a folder, such as a partitioned Parquet dataset.
func folderError(topic, folder string) error {
	files, err := input.ListFolder(folder)
	if err != nil {
		return exit.Usagef("%s is a folder, and produce reads one file", folder)
	}
	quoted := render.ShellQuote(folder)
	return exit.Usagef("%s is a folder, and produce reads one file. If its rows have a \"body\" column, run: spillway import %s %s. "+
		"To send whole rows, without the columns that are only in folder names, run: "+
		`find %s -type f -name %s -exec spillway produce %s {} \;`,
		folder, topic, quoted, quoted, render.ShellQuote("[!._]*"+filepath.Ext(files[0].Name)), topic)
}

// countingReader is an io.ReaderAt that counts the bytes read.
type countingReader struct {
	io.ReaderAt
	read *atomic.Int64
}

// ReadAt implements io.ReaderAt.
func (c countingReader) ReadAt(p []byte, off int64) (int, error) {
	n, err := c.ReaderAt.ReadAt(p, off)
	c.read.Add(int64(n))
	return n, err
}
