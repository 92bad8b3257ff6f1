package messagecmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/export"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/internal/lib/osfile"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

type exportFlags struct {
	from, to, output, format string
	overwrite, restart       bool
	failFast, skipDelayed    bool
	app.ProgressFlags
}

// ExportCommand returns `spillway export`.
func ExportCommand(env *app.Env) *cobra.Command {
	f := exportFlags{from: client.Earliest, output: "-"}
	c := &cobra.Command{
		Use:   "export TOPIC",
		Short: "Copy the messages of a topic to a file, S3 or standard output",
		Long: `Copy the messages of a topic to a file, S3 or standard output, without claiming them.

The output contains each message that was in the topic when the command started, once and in order within each
key. This includes messages that were redriven to one subscription. The file extension selects the format:
  .jsonl    one JSON object per line, as consume and peek print with --output json
  .csv      one row per message, for spreadsheets
  .parquet  one row per message, for DuckDB, Spark and others; without dedup_id
Append .gz or .zst to compress a text format. "spillway import" reads all of these.

To resume an interrupted export, run the same command again. Until the export is complete, the file is named
NAME.partial and its progress is saved in NAME.partial.json.

These messages are reported and omitted, and the exit code is then 6: unreadable messages, delayed messages that
are not visible yet, and messages that a purge, a truncation or retention removes before they are copied.
"spillway delayed list --output json" prints delayed messages in a format that import reads.`,
		Example: `  spillway export orders -o orders.jsonl.zst
  spillway export orders --from yesterday --to today -o orders.csv
  spillway export orders -o s3://backups/orders.jsonl.gz
  spillway export orders | jq -r .key | sort | uniq -c`,
		RunE: func(c *cobra.Command, args []string) error { return exportTopic(c.Context(), env, args[0], f) },
	}
	fs := c.Flags()
	fs.StringVar(&f.from, "from", f.from, "start at this `time` (when messages became visible), this long ago, or at this message ID")
	fs.StringVar(&f.to, "to", "", "stop before this `time` or message ID (default: the current end of the topic)")
	fs.StringVarP(&f.output, "output", "o", f.output, "`file` or s3://BUCKET/KEY to write; - for standard output")
	fs.StringVar(&f.format, "format", "", "`format` of the output: jsonl, csv or parquet (default: from the file extension)")
	fs.BoolVar(&f.overwrite, "overwrite", false, "replace the output if it exists")
	fs.BoolVar(&f.restart, "restart", false, "start over instead of resuming an interrupted export")
	fs.BoolVar(&f.failFast, "fail-fast", false, "stop at the first message that cannot be read")
	fs.BoolVar(&f.skipDelayed, "skip-delayed", false, "exit with 0 even if delayed messages are omitted")
	f.Register(c)
	return c
}

func exportTopic(ctx context.Context, env *app.Env, topic string, f exportFlags) error {
	e := &export.Export{Topic: topic, FailFast: f.failFast}
	var err error
	if e.Form, err = export.FormOf(strings.TrimPrefix(f.output, "-"), f.format); err != nil {
		return exit.Usagef("%w", err)
	}
	if e.From, err = parseBound(env, "--from", f.from); err != nil {
		return err
	}
	if e.To, err = parseBound(env, "--to", f.to); err != nil {
		return err
	}
	if from, to := e.From.Time, e.To.Time; !to.IsZero() && from.After(to) {
		return exit.Usagef("--from %s is after --to %s", from.Local().Format(time.RFC3339), to.Local().Format(time.RFC3339))
	}
	if from, to := e.From.ID.Segment, e.To.ID.Segment; from != "" && to != "" && from != to {
		return exit.Usagef("--from and --to: the messages are in different segments")
	}
	s, err := env.Connect(ctx)
	if err != nil {
		return err
	}
	defer s.Client.Close()
	e.Client = s.Client
	r := env.Reporter("message", s.Endpoint)
	defer r.End()
	e.Persist = func(ctx context.Context, call func() error) error {
		return r.RetryUnavailable(ctx, s.Timeout, false, call)
	}
	e.Report = func(id queue.MessageID, err error) { r.Failed(id.String(), err) }
	if f.output == "-" {
		var end func()
		ctx, end = env.CancelOnReaderExit(ctx)
		defer end()
		app.CatchBrokenPipe()
		e.Target = &export.Stream{W: env.Stdout}
	} else if e.Target, err = exportTarget(ctx, env, f); err != nil {
		return err
	}
	var t *client.Topic
	err = e.Persist(ctx, func() (err error) {
		t, err = s.Client.GetTopic(ctx, topic)
		return err
	})
	if err != nil {
		return err
	}
	e.TopicID, e.Delayed = t.ID, t.Messages.Delayed
	e.HasRetentionAge = t.Config.Retention != nil && t.Config.Retention.Age != nil && *t.Config.Retention.Age > 0
	// The ID distinguishes the topic from a deleted one of the same name. This text is saved with the export's progress
	// and compared when it resumes, so it must not change.
	e.Command = fmt.Sprintf("export %s --from %s --to %s --format %s (topic %s)", topic, render.ShellQuote(f.from),
		render.ShellQuote(f.to), e.Form, t.ID)
	if f.restart {
		if err := e.Persist(ctx, func() error { return e.Target.Restart(ctx) }); err != nil {
			return err
		}
	}
	if err := e.Open(ctx); err != nil {
		return err
	}
	if !e.Continues.IsZero() {
		env.Notify("continuing the export that began %s; newer messages are not in it (--restart starts over)",
			render.RelativeTime(time.Since(e.Continues)))
	}
	c, err := runExport(ctx, env, e, f)
	if err != nil {
		return err
	}
	return reportOmitted(env, t, c, f)
}

// parseBound parses --from or --to.
func parseBound(env *app.Env, flag, text string) (b export.Bound, err error) {
	if text == "" {
		return b, nil
	}
	if b.ID, err = queue.ParseMessageID(text); err == nil {
		return b, nil
	}
	p, err := env.ParseTimePosition(flag, text)
	if flag == "--from" && p.Word == client.Latest || flag == "--to" && p.Word == client.Earliest {
		return b, exit.Usagef("%s: there are no messages %s the %s",
			flag, map[bool]string{true: "after", false: "before"}[flag == "--from"], p.Word)
	}
	b.Time = p.Time.Millis().Time()
	if flag == "--to" && b.Time.After(time.Now()) {
		env.Notify("--to is in the future: messages produced between now and then are not in the export")
	}
	return b, err
}

// exportTarget returns the destination that --output names.
func exportTarget(ctx context.Context, env *app.Env, f exportFlags) (export.Target, error) {
	if strings.HasPrefix(f.output, s3Scheme) {
		o, err := s3Object(ctx, env, f.output)
		o.Overwrite = f.overwrite
		return &o, err
	}
	path := f.output
	if linked, err := filepath.EvalSymlinks(path); err == nil { // otherwise the output would replace the link
		path = linked
	}
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() && !info.IsDir() { // such as /dev/null
		out, err := os.OpenFile(path, os.O_WRONLY, 0)
		return &export.Stream{W: out}, err // closed when the process exits
	}
	return &export.File{Path: path, Overwrite: f.overwrite}, nil
}

// s3Object returns the S3 object at url, with credentials and region from the default AWS configuration.
func s3Object(ctx context.Context, env *app.Env, url string) (export.Object, error) {
	o, err := export.ParseURL(url)
	if err != nil {
		return o, exit.Usagef("%w", err)
	}
	cfg, err := app.AWSConfig(ctx, "")
	if err != nil {
		return o, err
	}
	if cfg.Region == "" {
		return o, exit.Usagef("no AWS region: set AWS_REGION, or set a region in your AWS profile")
	}
	_, pathStyle := app.Emulator(cfg.BaseEndpoint)
	o.S3 = s3.NewFromConfig(cfg, func(so *s3.Options) {
		so.UsePathStyle = pathStyle
		// The export computes the checksums of its parts itself.
		so.RequestChecksumCalculation = aws.RequestChecksumCalculationWhenRequired
		so.ResponseChecksumValidation = aws.ResponseChecksumValidationWhenRequired
	})
	return o, nil
}

// runExport runs the export with a progress bar, and prints its summary.
func runExport(ctx context.Context, env *app.Env, e *export.Export, f exportFlags) (export.Counts, error) {
	start := time.Now()
	var bar *app.Progress
	if f.Shown(env, f.output == "-") {
		before := e.Done.Load()
		bar = app.StartProgress(env.Stderr, int64(e.Total), false, func() (int64, string) {
			done := e.Done.Load()
			return int64(done), fmt.Sprintf("%s of %s, %s/s", units.Group(done), render.MessageCount(e.Total),
				render.Rate(done-before, time.Since(start)))
		})
	}
	c, err := e.Run(ctx)
	bar.End()
	gone := osfile.IsBrokenPipe(err) || errors.Is(context.Cause(ctx), app.ErrReaderGone)
	if gone {
		return c, app.ErrReaderGone
	}
	if err != nil && f.output != "-" {
		env.Notify("%s of %s are done; the same command continues the export",
			units.Group(c.Messages), render.MessageCount(e.Total))
	}
	if err != nil {
		return c, err
	}
	w := env.Stdout
	if f.output == "-" {
		w = env.Stderr
	}
	elapsed := time.Since(start)
	_, err = fmt.Fprintf(w, "exported %s, %s in %s\n",
		render.MessageCount(c.Messages), units.FormatBytes(float64(c.Bytes)), elapsed.Round(time.Millisecond))
	if expired := c.Gone - c.Removed; expired > 0 {
		_, _ = fmt.Fprintf(w, "left out %s that had expired or were removed\n", render.MessageCount(expired))
	}
	return c, err
}

// reportOmitted reports what an import of the output will not restore. The returned error counts the messages that are
// missing although they can still be consumed, or could when the export began.
func reportOmitted(env *app.Env, t *client.Topic, c export.Counts, f exportFlags) error {
	if c.Redriven > 0 {
		env.Notify("the export has %s redriven to one subscription; after an import, every subscription gets them", render.MessageCount(c.Redriven))
	}
	if c.WithoutDedupID > 0 {
		env.Notify("the dedup_id of %s is not in the export; .jsonl and .csv keep it", render.MessageCount(c.WithoutDedupID))
	}
	if c.Removed > 0 {
		env.Notify("not in the export: %s that a purge, a truncation or retention removed before the export could copy them",
			render.MessageCount(c.Removed))
	}
	missing := c.Unreadable + c.Removed
	if c.Delayed > 0 {
		count, hint := render.MessageCount(c.Delayed), ""
		if t.Messages.DelayedMore {
			count = "more than " + count
		}
		if !f.skipDelayed {
			missing += c.Delayed
			hint = ", and --skip-delayed accepts an export without them"
		}
		env.Notify("not in the export: %s not visible yet; spillway delayed list %s --max 1000000 --output json prints them for import%s",
			count, t.Name, hint)
	}
	if missing > 0 {
		return &exit.PartialError{Failed: missing, Total: c.Messages + missing, What: "exported"}
	}
	return nil
}
