package cli

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
)

// slowCheckBytes is the input size from which validation is slow enough to announce.
const slowCheckBytes = 256 << 20

// inputFlags are the input flags that produce and import share.
type inputFlags struct {
	timezone                   string
	noPrecheck, skipDuplicates bool
}

func (f *inputFlags) registerInput(fs *pflag.FlagSet) {
	fs.StringVar(&f.timezone, "timezone", "", "time `zone` for timestamps that have none, such as Europe/Berlin or Local (default UTC)")
	fs.BoolVar(&f.noPrecheck, "no-precheck", false, "do not validate the file before sending; records that cannot be read are skipped")
	fs.BoolVar(&f.skipDuplicates, "skip-duplicates", false, "exit with 0 even if the topic drops messages because of their dedup_id")
}

// checkInput completes the input options. If the input can be read twice, it also looks for problems that affect the
// whole input, before a topic is created or anything is sent.
func (j *produceJob) checkInput(ctx context.Context, f inputFlags) (err error) {
	in := &j.load.Input
	in.Name, in.Resumable = j.src.name, j.produceSettings.journal != nil
	if f.timezone != "" {
		if in.Zone, err = time.LoadLocation(f.timezone); err != nil {
			return exit.Usagef("--timezone: %q is not a zone such as Europe/Berlin, UTC or Local", f.timezone)
		}
	}
	said := make(map[string]bool)
	in.Notice = func(text string) {
		if !said[text] {
			said[text] = true
			j.notify("%s: %s", j.src.name, text)
		}
	}
	if in.Format == input.Parquet && j.src.files == nil {
		return exit.Usagef("%s: Parquet needs random access and cannot be read from a stream: specify a file", in.Name)
	}
	if len(j.folder) > 1 {
		j.notify("%s: reading %d files in the order of their names", j.src.name, len(j.folder))
	}
	if f.noPrecheck || j.src.files == nil || in.Format == input.Raw {
		return nil
	}
	if j.src.size >= slowCheckBytes {
		j.notify("checking %s before sending; --no-precheck skips that", j.src.name)
	}
	*in, err = input.Check(ctx, j.src.files, *in)
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case errors.As(err, new(*input.FileFault)):
		err = fmt.Errorf("%w; nothing was sent (--no-precheck sends the records that can be read)", err)
	}
	return inputError(j.src, err)
}
