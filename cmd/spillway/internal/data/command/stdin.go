package command

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spillway-mq/spillway/internal/lib/osfile"
)

// stdin is the standard input of one command. The command sees its end only after the whole content.
type stdin interface {
	// file returns the file to pass to the command.
	file() *os.File
	// started is called once the command runs.
	started(ctx context.Context, p *os.Process)
	// finish is called when the command has exited, or could not start. It returns an error if the command must count as
	// failed, whatever its exit code. The content is not read after finish has returned.
	finish(ctx context.Context, succeeded bool) error
}

// completeStdin is a file or pipe that has the whole content before the command starts.
type completeStdin struct{ f *os.File }

func (s completeStdin) file() *os.File                     { return s.f }
func (completeStdin) started(context.Context, *os.Process) {}

func (s completeStdin) finish(context.Context, bool) error {
	_ = s.f.Close()
	return nil
}

// spoolStdin copies content to a temporary file. It serves where no watchdog can guard a pipe.
func spoolStdin(content io.Reader) (stdin, error) {
	f, err := osfile.CreateScratch("spillway-input-")
	if err != nil {
		return nil, fmt.Errorf("create the command's input in the temporary folder (%s): %w", osfile.TempDirVariable, err)
	}
	if _, err = io.Copy(f, content); err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	if err != nil {
		return nil, errors.Join(FetchError(err), f.Close())
	}
	return completeStdin{f}, nil
}

// FetchError describes a failure to get the body of a message.
func FetchError(err error) error {
	if strings.HasPrefix(err.Error(), "fetch body") { // the SDK has said so already
		return err
	}
	return fmt.Errorf("fetch body: %w", err)
}
