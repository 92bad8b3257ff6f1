package messagecmd

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/pkg/client"
)

// resultFlags are the flags with which `spillway job ack` stores a result.
type resultFlags struct {
	text, file string
	pairs      []string
	// given and headers are set by parse.
	given   bool
	headers map[string]string
}

func (f *resultFlags) register(c *cobra.Command) {
	fs := c.Flags()
	fs.StringVar(&f.text, "result", "", "`text` to store in the subscription's result topic")
	fs.StringVar(&f.file, "result-file", "", "`file` of up to 5 GiB to store as the result, or - for standard input")
	fs.StringArrayVar(&f.pairs, "result-header", nil, "header of the result, as `name=value`; may be repeated")
	c.PreRunE = f.parse
}

func (f *resultFlags) parse(c *cobra.Command, args []string) (err error) {
	fs := c.Flags()
	f.given = fs.Changed("result") || fs.Changed("result-file")
	switch {
	case fs.Changed("result") && fs.Changed("result-file"):
		return exit.Usagef("--result cannot be used with --result-file")
	case len(f.pairs) > 0 && !f.given:
		return exit.Usagef("--result-header needs --result or --result-file")
	case f.file == "-" && len(args) > 0 && args[len(args)-1] == "-":
		return exit.Usagef("the receipt and the result cannot both come from standard input")
	}
	f.headers, err = setting.Pairs("--result-header", f.pairs)
	return cmp.Or(err, app.RejectEmpty(fs, "result-file"))
}

// prepare reads the result, and uploads it if it is large.
func (f *resultFlags) prepare(ctx context.Context, env *app.Env, s *app.Connection, job client.JobReference) (client.JobResult, error) {
	if f.file == "" {
		return s.Client.PrepareResult(ctx, job, strings.NewReader(f.text), int64(len(f.text)), f.headers)
	}
	content, release, err := openSized(ctx, env, f.file)
	if err != nil {
		return client.JobResult{}, fmt.Errorf("--result-file: %w", err)
	}
	defer release()
	return s.Client.PrepareResult(ctx, job, content, content.Size(), f.headers)
}
