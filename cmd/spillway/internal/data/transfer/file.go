package transfer

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// filePart is the length of a part of a file.
	filePart = 8 << 20
	// unfinished and its state are what stands beside an output until it is complete.
	unfinished = ".partial"
	stateOf    = ".partial.json"
)

// File is an output in a folder.
type File struct {
	Path string
	// Overwrite replaces a file that is there.
	Overwrite bool
}

func (f *File) partBytes(int) int { return filePart }

func (f *File) load(context.Context) (*state, error) {
	s, err := readState(f.Path + stateOf)
	if err != nil {
		return nil, err
	}
	there, err := os.Stat(f.Path)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return s, nil
	case err != nil:
		return nil, err
	case there.IsDir():
		return nil, queue.Invalid("output", nil, "%s is a folder", f.Path)
	case f.Overwrite || s != nil && s.Complete && there.Size() == s.Size: // it was interrupted just before its end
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
		return nil, nil //nolint:nilnil // there is none
	}
	if err != nil {
		return nil, err
	}
	s := new(state)
	if err := json.Unmarshal(text, s); err != nil {
		return nil, fmt.Errorf("%s is damaged; --restart begins anew: %w", path, err)
	}
	return s, nil
}

func (f *File) begin(_ context.Context, s *state) error {
	out, err := os.Create(f.Path + unfinished)
	if err != nil {
		return err
	}
	return errors.Join(out.Close(), writeState(f.Path+stateOf, s))
}

// add writes behind the last part that the state knows of: what an interrupted write has left there goes.
func (f *File) add(_ context.Context, data []byte, s *state) (err error) {
	out, err := os.OpenFile(f.Path+unfinished, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	at := s.Size - int64(len(data))
	size, err := out.Seek(0, io.SeekEnd)
	if err == nil && size < at {
		err = fmt.Errorf("%s has %d bytes, not the %d that were written; --restart begins anew", out.Name(), size, at)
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
	return writeState(f.Path+stateOf, s)
}

// writeState replaces a state, atomically.
func writeState(path string, s any) error {
	text, err := json.Marshal(s)
	if err != nil {
		return err
	}
	out, err := os.Create(path + ".new")
	if err != nil {
		return err
	}
	_, err = out.Write(text)
	err = errors.Join(err, out.Sync(), out.Close())
	if err != nil {
		return err
	}
	return os.Rename(out.Name(), path)
}

func (f *File) finish(_ context.Context, s *state) error {
	if partial, err := os.Stat(f.Path + unfinished); err == nil {
		if partial.Size() != s.Size {
			return fmt.Errorf("%s has %d bytes, not the %d that were written; --restart begins anew", f.Path+unfinished, partial.Size(), s.Size)
		}
		// A file that somebody else has put there since stays.
		if _, err := os.Lstat(f.Path); err == nil && !f.Overwrite {
			return exists(f.Path)
		}
		if err := os.Rename(f.Path+unfinished, f.Path); err != nil {
			return err
		}
	}
	there, err := os.Stat(f.Path)
	if err == nil && there.Size() != s.Size {
		err = fmt.Errorf("%s has %d bytes, not the %d that were written", f.Path, there.Size(), s.Size)
	}
	if err != nil {
		return err
	}
	return os.Remove(f.Path + stateOf)
}

// Restart removes what an export has left that was not finished.
func (f *File) Restart(context.Context) error {
	for _, name := range []string{f.Path + unfinished, f.Path + stateOf} {
		if err := os.Remove(name); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	return nil
}

// Stream is an output that only grows, such as a pipe. An export to it cannot be continued.
type Stream struct{ W io.Writer }

func (*Stream) partBytes(int) int                    { return 256 << 10 }
func (*Stream) load(context.Context) (*state, error) { return nil, nil } //nolint:nilnil // there is none
func (*Stream) begin(context.Context, *state) error  { return nil }
func (*Stream) finish(context.Context, *state) error { return nil }

// Restart implements Target.
func (*Stream) Restart(context.Context) error { return nil }

func (t *Stream) add(_ context.Context, data []byte, _ *state) error {
	_, err := t.W.Write(data)
	return err
}
