package messagecmd

import (
	"context"
	"os"
	"strings"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/command"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/load"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// RecordInput reads the input formats of produce, for a command that sends the messages itself.
type RecordInput struct {
	flags produceFlags
	set   *pflag.FlagSet
}

// Register adds the flags that say how to read the input.
func (r *RecordInput) Register(fs *pflag.FlagSet) {
	r.set = fs
	r.flags.maxRecord = units.NewSize(queue.MaxInlineMessageBytes)
	r.flags.registerFormat(fs)
	r.flags.registerTable(fs)
	fs.Lookup("format").Usage = "`format` of the input: lines, jsonl, json, csv, parquet, deb822, raw, messages or auto " +
		"(default: from the file's extension, or else lines)"
}

// Read passes each record of a file, an S3 object or standard input ("-") to sender. It reports the records that cannot be
// read or that sender rejects, and then fails. sender must be synchronous, as load.Options.Synchronous describes.
func (r *RecordInput) Read(ctx context.Context, env *app.Env, s *app.Connection, path string, sender load.Sender) error {
	f := r.flags
	if f.format == "" && !r.set.Changed("delimiter") && input.FormatOfName(path) != "" {
		f.format = string(input.Auto) // unlike in produce, no existing script relies on getting the lines of a CSV file
	}
	set, err := f.settings(r.set, app.Getenv(env.LookupEnv, command.EnvHops))
	if err != nil {
		return err
	}
	src, err := openRecords(ctx, env, s, path, &set)
	if err != nil {
		return err
	}
	defer src.close()
	run := &produceRun{Env: env, s: s, src: src, produceSettings: set, allOrNothing: true}
	if err := run.resolveTableFormat(ctx, &f); err != nil {
		return err
	}
	if err := run.checkInput(ctx, f.inputFlags); err != nil {
		return err
	}
	run.prepareRecords()
	run.load.Synchronous = true
	_, err = load.Run(ctx, src, sender, run.load, &run.counts)
	run.report.End()
	if err != nil {
		return inputError(src, err)
	}
	if failed := run.counts.Failed.Load(); failed > 0 {
		return exit.Usagef("%s: %s of %s records cannot be used; nothing was sent", src.name, units.Group(failed), units.Group(run.counts.Read.Load()))
	}
	notifyOfMissingKeys(env, &run.counts, f.key)
	if run.emptyRows > 0 {
		run.notifyOfEmptyRows()
	}
	return nil
}

// openRecords is openInput without its advice about produce.
func openRecords(ctx context.Context, env *app.Env, s *app.Connection, path string, set *produceSettings) (*source, error) {
	if path != "-" && !strings.HasPrefix(path, s3Scheme) {
		info, err := os.Stat(path)
		if err != nil {
			return nil, err
		}
		if info.IsDir() {
			return nil, exit.Usagef("%s is a folder; to list its files, one in each line: find %s -type f | sort", path, render.ShellQuote(path))
		}
	}
	return openInput(ctx, env, s, []string{"", path}, set)
}
