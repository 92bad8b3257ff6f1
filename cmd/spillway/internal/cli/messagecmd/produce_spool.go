package messagecmd

import (
	"bytes"
	"context"
	"fmt"
	"io"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
	"github.com/spillway-mq/spillway/internal/lib/osfile"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// spool gives a stream of more than memoryLimit bytes a size and makes it seekable, as an upload and its retries require.
// A shorter stream stays in memory, so that it can be sent from a container without a writable folder.
func (s *source) spool(ctx context.Context, memoryLimit int64) (release func(), _ error) {
	if len(s.files) == 1 && s.files[0].Size > memoryLimit { // standard input is redirected from a file
		content, release, err := s.files[0].Open()
		s.setContent(content, s.files[0].Size)
		return release, err
	}
	stream := input.Interruptible(ctx, io.LimitReader(s.r, queue.MaxUploadBytes+1))
	head, err := io.ReadAll(io.LimitReader(stream, memoryLimit+1))
	if err != nil {
		return nil, inputError(s, err)
	}
	if int64(len(head)) <= memoryLimit {
		s.setContent(bytes.NewReader(head), int64(len(head)))
		return func() {}, nil
	}
	file, err := osfile.CreateScratch("spillway-upload-")
	if err != nil {
		return nil, s.spoolError(err)
	}
	release = func() { _ = file.Close() }
	size, err := io.Copy(file, io.MultiReader(bytes.NewReader(head), stream))
	switch {
	case err != nil:
		release()
		return nil, s.spoolError(err)
	case size > queue.MaxUploadBytes:
		release()
		return nil, tooLongToUpload(s.name)
	}
	s.setContent(file, size)
	return release, nil
}

func (s *source) setContent(content io.ReaderAt, size int64) {
	s.r, s.size = io.NewSectionReader(content, 0, size), size
}

func (s *source) spoolError(err error) error {
	return fmt.Errorf("copy %s to the temporary folder (%s) for the upload: %w", s.name, osfile.TempDirVariable, err)
}
