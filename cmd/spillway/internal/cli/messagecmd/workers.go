package messagecmd

import (
	"context"
	"errors"
	"io"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/pkg/client"
)

// Workers runs the equivalent of `consume --follow --exec` as a part of another command.
type Workers struct{ flags consumeFlags }

// Register adds the flags of the workers to fs.
func (w *Workers) Register(fs *pflag.FlagSet) { w.flags.registerCommand(fs) }

func (f *consumeFlags) registerCommand(fs *pflag.FlagSet) {
	fs.StringVar(&f.exec, "exec", "", "shell `command` to run for each job, as in spillway consume")
	fs.IntVar(&f.workers, "workers", 1, "number of commands to run at a time")
	fs.StringVar(&f.input, "input", inputStdin, "`way` in which the command gets the body: stdin, file or url")
}

// HasCommand reports whether --exec is set.
func (w *Workers) HasCommand() bool { return w.flags.exec != "" }

// Validate checks the flags.
func (w *Workers) Validate() error {
	w.flags.output, w.flags.start = app.OutputRaw, client.Earliest
	w.flags.follow, w.flags.quiet = true, true
	return w.flags.check()
}

// Run runs the command for each message until the sealed topic ends or ctx is canceled. The subscription's backoff
// delays the retries. The commands' output is their result if isResult is set, and otherwise goes to stdout.
func (w *Workers) Run(ctx context.Context, env *app.Env, topic, subscription string, isResult bool, stdout io.Writer) error {
	f := w.flags
	f.result, f.useBackoff, f.checkCommand, f.commandOutput, f.noun = isResult, true, true, stdout, "job"
	err := runConsume(ctx, env, []string{topic, subscription}, f)
	switch {
	case exit.CodeOf(err) == exit.Partial: // other workers may have retried what has failed here
		return nil
	case errors.Is(err, app.ErrReaderGone): // it would give the exit code 0, although jobs remain
		return errors.New("standard output was closed, so the workers have stopped")
	}
	return err
}
