package messagecmd

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/load"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/sqsdrain"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// defaultImportRecordBytes is the default of --max-record. It is large because an export can contain bodies that were
// sent by reference. It also limits the memory that an unclosed quote can consume.
const defaultImportRecordBytes = 256 << 20

type importFlags struct {
	produceFlags
	// inputFormat is the format of the file. produceFlags.format is always "messages".
	inputFormat, state string
	restart            bool
	// follow and receivers apply to an SQS queue.
	follow    bool
	receivers int
}

// ImportCommand returns `spillway import`.
func ImportCommand(env *app.Env) *cobra.Command {
	f := importFlags{produceFlags: produceFlags{
		verb: "imported", format: string(input.Messages), maxRecord: units.NewSize(defaultImportRecordBytes),
	}}
	c := &cobra.Command{
		Use:   "import TOPIC [FILE]",
		Short: "Load messages from an export or an SQS queue into a topic",
		Long: `Copy messages from an export into a topic. The input is a file, a folder of files as Spark writes it,
s3://BUCKET/KEY or standard input, and may be compressed.

Each message keeps its key, body, headers, dedup_id, remaining time to live, and order within its key. It gets
a new ID, and its original creation time is stored in the header spillway-created-at. A delayed message that
was scheduled under a name replaces the waiting message of that name, which needs the right produce.

Files from other programs need only a "body" column or field, or body_base64 for binary bodies. Optional fields
are key, headers (in a table, a JSON object or a map), created_at, ttl or expires_at, delay or visible_at, and
dedup_id. A Parquet export does not record the remaining time to live, so its messages get their full TTL again.

To resume an interrupted import of a file, run the same command again; no message is stored twice. Until the import
is complete, its progress is saved in FILE.import-TOPIC.json (for an S3 object, in the current folder) or in the file
that --state names. Standard input needs --state to be resumable. An import cannot be resumed after a purge, a
truncation or a restore has removed its messages.

A file is validated before anything is sent, and rejected if a problem affects the whole file, such as a wrong
encoding or a column that cannot be converted. Individual records that cannot be read or have expired are reported
and skipped, and the exit code is 6. It is also 6 if the topic drops messages as duplicates of a dedup_id.

` + importSQSHelp,
		Example: `  spillway import orders orders.jsonl.zst --create
  spillway import orders s3://backups/orders.jsonl.gz
  spillway import orders https://sqs.us-east-1.amazonaws.com/123456789012/orders --follow
  spillway export orders | spillway import orders --create --endpoint https://queue.example.com`,
		RunE: func(c *cobra.Command, args []string) error {
			if sqsdrain.IsAddress(args[0]) { // not quoted, because a URL may contain a secret
				return exit.Usagef("name the topic to import into before the SQS queue: spillway import TOPIC QUEUE_URL")
			}
			fromSQS := len(args) > 1 && sqsdrain.IsAddress(args[1])
			if err := validateImportFlags(c, fromSQS); err != nil {
				return err
			}
			if fromSQS {
				return importFromSQS(c.Context(), env, args[0], args[1], &f)
			}
			set, err := f.settings(strings.TrimPrefix(strings.Join(args[1:], ""), "-"))
			if err != nil {
				return err
			}
			return runProduce(c.Context(), env, args, f.produceFlags, set)
		},
	}
	fs := c.Flags()
	fs.StringVar(&f.inputFormat, "format", "", "`format` of the input: jsonl, csv or parquet (default: from the file extension)")
	fs.StringVar(&f.encoding, "encoding", "", "character `encoding` of the input, such as latin1; a byte order mark overrides it")
	fs.StringVar(&f.delimiter, "delimiter", "", "`character` that separates CSV columns (default: detected)")
	fs.Var(&f.maxRecord, "max-record", "maximum size of one body")
	fs.BoolVar(&f.create, "create", false, "create the topic if it does not exist")
	fs.StringVar(&f.state, "state", "", "`file` that saves the import's progress (default FILE.import-TOPIC.json)")
	fs.BoolVar(&f.restart, "restart", false, "start over instead of resuming an interrupted import")
	fs.BoolVar(&f.failFast, "fail-fast", false, "stop at the first record or message that fails")
	fs.BoolVarP(&f.follow, "follow", "f", false, "keep waiting for new SQS messages, also through outages, until interrupted")
	fs.IntVar(&f.receivers, "receivers", defaultSQSReceivers, "`number` of batches to move from SQS concurrently")
	f.registerInput(fs)
	f.Register(c)
	return c
}

// settings validates the flags for the named input. name is empty for standard input.
func (f *importFlags) settings(name string) (produceSettings, error) {
	set := produceSettings{sender: client.ProducerOptions{Ordered: true}, isImport: true}
	set.load = load.Options{FailFast: f.failFast, Input: input.Options{
		Format: input.Messages, Encoding: f.encoding, MaxRecordBytes: int(f.maxRecord.Bytes),
	}}
	if err := app.CheckRange("--max-record", f.maxRecord.Bytes, 1, maxRecordBytes); err != nil {
		return set, err
	}
	err := f.resolveFormat(&set, name)
	if err != nil {
		return set, exit.Usagef("%s: %w", cmp.Or(name, "standard input"), err)
	}
	if f.delimiter != "" {
		if set.load.Input.Delimiter, err = parseDelimiter(f.delimiter); err != nil {
			return set, err
		}
	}
	if name != "" || f.state != "" {
		set.journal = func(src *source, t *client.Topic, beginning fingerprintFunc) (*load.Journal, bool, error) {
			if src.version == "" && f.state == "" {
				return nil, false, nil // a pipe may have different content next time
			}
			return openJournal(src, t, cmp.Or(f.state, defaultStatePath(name, t.Name)), f.restart, beginning)
		}
	}
	return set, nil
}

// resolveFormat determines the format of a file. For a folder it lists the files, which must all have the same format.
func (f *importFlags) resolveFormat(set *produceSettings, name string) (err error) {
	in := &set.load.Input
	if info, statErr := os.Stat(name); statErr != nil || !info.IsDir() {
		in.Format, set.framed, err = input.ImportFormat(name, f.inputFormat)
		return err
	}
	if set.folder, err = input.ListFolder(name); err != nil {
		return err
	}
	for i, file := range set.folder {
		format, framed, err := input.ImportFormat(file.Name, f.inputFormat)
		switch {
		case err != nil:
			return fmt.Errorf("%s: %w", file.Name, err)
		case i > 0 && format != in.Format:
			return fmt.Errorf("%s and %s have different formats: import them one by one", set.folder[0].Name, file.Name)
		case framed && file.Size == 0:
			return fmt.Errorf("%s is empty: was it copied completely?", file.Name)
		}
		in.Format = format
	}
	return nil
}

// defaultStatePath returns the default path of the state file: next to a file, or in the current folder for an S3
// object.
func defaultStatePath(name, topic string) string {
	if strings.HasPrefix(name, s3Scheme) {
		name = path.Base(name)
	} else {
		name = filepath.Clean(name) // next to a folder, not inside it
	}
	return name + ".import-" + topic + ".json"
}

// openJournal opens the state file of an interrupted import, or starts a new one. See load.OpenJournal for
// mayDuplicate.
func openJournal(src *source, t *client.Topic, file string, restart bool, beginning fingerprintFunc) (_ *load.Journal, mayDuplicate bool, _ error) {
	if restart {
		if err := os.Remove(file); err != nil && !os.IsNotExist(err) {
			return nil, false, err
		}
	}
	return load.OpenJournal(file, fmt.Sprintf("%s to topic %s (%s)", src.version, t.Name, t.ID), beginning)
}

// resume verifies that the topic still contains what earlier runs imported, and reports where this run continues.
func (run *produceRun) resume(ctx context.Context, t *client.Topic, mayDuplicate bool) error {
	err := run.RetryUnavailable(ctx, run.s, false, func() error { return run.journal.Verify(ctx, run.s.Client, t) })
	if err != nil || run.journal.Read == 0 && run.journal.Cut == 0 {
		return err
	}
	run.Notify("continuing after %s that were imported before", render.MessageCount(run.journal.Sent))
	if mayDuplicate {
		run.Notify("the earlier run was more than %v ago: if it was killed, up to 5,000 of the following messages may be stored twice",
			queue.ProducerWindow)
	}
	return nil
}

// fingerprintFunc returns a fingerprint of the first records of an input, or "" if the input cannot be read again.
type fingerprintFunc = func(records uint64) (string, error)

// fingerprinter returns a fingerprintFunc that opens the input separately, so that it does not disturb other readers.
func (s *produceSettings) fingerprinter(ctx context.Context, src *source, topic queue.TopicID) fingerprintFunc {
	return func(records uint64) (string, error) {
		if src.size < 0 {
			return "", nil
		}
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		o := s.load.Input
		o.Notice, o.EmptyRow, o.TrailingRows = nil, nil, nil
		sum, err := load.Beginning(input.Concat(ctx, src.files, o), records)
		return string(topic) + " " + sum, err
	}
}

// explainResume prints how to resume an import that stopped at its first failure or at a truncated input.
// before is the progress at the start of this run.
func (run *produceRun) explainResume(before load.Progress, isTruncated bool) error {
	at := run.journal.Progress
	if at.Read == 0 {
		return nil // no progress was saved
	}
	hint := "the same command continues the import"
	// The file can be corrected only if the failed record is not among those already saved as done.
	if at.Cut == 0 && (isTruncated || at.Read-before.Read == run.counts.Sent.Load()) {
		fix := "correct it in the file, and the same command continues the import; without --fail-fast it is skipped"
		hint = "without --fail-fast the same command skips it and continues the import"
		if isTruncated {
			fix = "copy the file again, and the same command continues the import"
			hint = fix
		}
		beginning, err := run.fingerprint(at.Read)
		if err != nil {
			return err
		}
		if beginning != "" {
			if err := run.journal.Stop(beginning); err != nil {
				return err
			}
			hint = fix
		}
	}
	_, _ = fmt.Fprintln(run.Stderr, "spillway: "+hint)
	return nil
}
