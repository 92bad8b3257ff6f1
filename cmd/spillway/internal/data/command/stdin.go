package command

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spillway-mq/spillway/internal/lib/osfile"
	"github.com/spillway-mq/spillway/internal/lib/tempbody"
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
		return nil, tempbody.Diagnose(err, 1)
	}
	untrack := tempbody.Track(f)
	size, err := io.Copy(f, content)
	if err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	s := spooledStdin{completeStdin{f}, untrack}
	if err == nil {
		return s, nil
	}
	s.close()
	if tempbody.IsAbout(err, f.Name()) {
		return nil, tempbody.Diagnose(err, size+1)
	}
	return nil, FetchError(err)
}

// spooledStdin is the result of spoolStdin.
type spooledStdin struct {
	completeStdin
	untrack func()
}

func (s spooledStdin) finish(context.Context, bool) error {
	s.close()
	return nil
}

func (s spooledStdin) close() {
	_ = s.f.Close()
	s.untrack()
}

// FetchError describes a failure to get the body of a message.
func FetchError(err error) error {
	if strings.HasPrefix(err.Error(), "fetch body") { // the SDK has said so already
		return err
	}
	return fmt.Errorf("fetch body: %w", err)
}
