package export

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spillway-mq/spillway/internal/lib/osfile"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// filePart is the part size for a file.
	filePart = 8 << 20
	// These suffixes name the partial output and its state file, which exist until the output is complete.
	partialSuffix = ".partial"
	stateSuffix   = ".partial.json"
)

// File is a Target in the local file system.
type File struct {
	Path string
	// Overwrite allows replacing an existing file.
	Overwrite bool
}

func (f *File) partBytes(int) int { return filePart }

func (f *File) load(context.Context) (*state, error) {
	s, err := readState(f.Path + stateSuffix)
	if err != nil {
		return nil, err
	}
	existing, err := os.Stat(f.Path)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return s, nil
	case err != nil:
		return nil, err
	case existing.IsDir():
		return nil, queue.Invalid("output", nil, "%s is a folder", f.Path)
	case f.Overwrite || s != nil && s.Complete && existing.Size() == s.Size: // the latter: a run was interrupted after the final rename
		return s, nil
	}
	return nil, exists(f.Path)
}

func exists(name string) error {
	return &queue.Error{Op: "export", Subject: name, Kind: queue.KindExists, Message: "the output exists; --overwrite replaces it"}
}

func readState(path string) (*state, error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil //nolint:nilnil // no saved state
	}
	if err != nil {
		return nil, err
	}
	return parseState(path, text)
}

// parseState decodes the content of the state file or object with the given name.
func parseState(name string, text []byte) (*state, error) {
	s := new(state)
	if err := json.Unmarshal(text, s); err != nil {
		return nil, fmt.Errorf("%s is damaged; --restart starts over: %w", name, err)
	}
	return s, nil
}

func (f *File) begin(_ context.Context, s *state) error {
	out, err := os.Create(f.Path + partialSuffix)
	if err != nil {
		return err
	}
	return errors.Join(out.Close(), writeState(f.Path+stateSuffix, s))
}

// add writes after the last part recorded in the state, discarding anything that an interrupted write left there.
func (f *File) add(_ context.Context, data []byte, s *state) (err error) {
	out, err := os.OpenFile(f.Path+partialSuffix, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	at := s.Size - int64(len(data))
	size, err := out.Seek(0, io.SeekEnd)
	if err == nil && size < at {
		err = fmt.Errorf("%s has %d bytes, not the %d that were written; --restart starts over", out.Name(), size, at)
	}
	if err == nil {
		err = out.Truncate(at)
	}
	if err == nil {
		_, err = out.WriteAt(data, at)
	}
	if err == nil {
		err = out.Sync()
	}
	if err != nil {
		return err
	}
	return writeState(f.Path+stateSuffix, s)
}

// writeState atomically replaces a state file.
func writeState(path string, s any) error {
	text, err := json.Marshal(s)
	if err != nil {
		return err
	}
	return osfile.WriteFile(path, text, 0o666)
}

func (f *File) finish(_ context.Context, s *state) error {
	if partial, err := os.Stat(f.Path + partialSuffix); err == nil {
		if partial.Size() != s.Size {
			return fmt.Errorf("%s has %d bytes, not the %d that were written; --restart starts over", f.Path+partialSuffix, partial.Size(), s.Size)
		}
		// Keep a file that someone else has created in the meantime.
		if _, err := os.Lstat(f.Path); err == nil && !f.Overwrite {
			return exists(f.Path)
		}
		if err := osfile.Rename(f.Path+partialSuffix, f.Path); err != nil {
			return err
		}
	}
	existing, err := os.Stat(f.Path)
	if err == nil && existing.Size() != s.Size {
		err = fmt.Errorf("%s has %d bytes, not the %d that were written", f.Path, existing.Size(), s.Size)
	}
	if err != nil {
		return err
	}
	return os.Remove(f.Path + stateSuffix)
}

// Restart implements Target.
func (f *File) Restart(context.Context) error {
	for _, name := range []string{f.Path + partialSuffix, f.Path + stateSuffix} {
		if err := os.Remove(name); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	return nil
}

// Stream is an append-only Target, such as a pipe. An export to a Stream cannot be resumed.
type Stream struct{ W io.Writer }

func (*Stream) partBytes(int) int                    { return 256 << 10 }
func (*Stream) load(context.Context) (*state, error) { return nil, nil } //nolint:nilnil // no saved state
func (*Stream) begin(context.Context, *state) error  { return nil }
func (*Stream) finish(context.Context, *state) error { return nil }

// Restart implements Target.
func (*Stream) Restart(context.Context) error { return nil }

func (t *Stream) add(_ context.Context, data []byte, _ *state) error {
	_, err := t.W.Write(data)
	return err
}
