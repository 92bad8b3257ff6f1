package cli

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/load"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/transfer"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// largestImported is the default of --max-record. An export may have bodies that were sent by reference; a quote that is not closed
// takes as much memory.
const largestImported = 256 << 20

type importFlags struct {
	produceFlags
	// inputFormat is that of the file; produceFlags.format is always messages.
	inputFormat, state string
	restart            bool
}

func (a *app) importCommand() *cobra.Command {
	f := importFlags{produceFlags: produceFlags{
		verb: "imported", format: string(input.Messages), maxRecord: units.NewSize(largestImported),
	}}
	c := &cobra.Command{
		Use:   "import TOPIC [FILE]",
		Short: "Copy messages from an export into a topic",
		Long: `Copy messages from an export into a topic: from a file, a folder of files as Spark writes it, s3://BUCKET/KEY or
standard input, compressed or not.

Each message keeps its key, body, headers, dedup_id and remaining time to live, and its place among those with
the same key. It gets a new ID; the time of its creation becomes the header spillway-created-at.

Files of other programs need only a column or field "body". They may have key, headers (in a table a JSON object,
or a map), created_at, ttl or expires_at, delay or visible_at, and dedup_id besides, and binary bodies as
body_base64. An exported Parquet file has no remaining time to live: its messages get all of it again.

An import that was interrupted continues when the same command runs again, and stores no message twice. Until it
is complete, how far it is stands in FILE.import-TOPIC.json, or where --state says; for an object or standard
input in the current folder. It is not continued if a purge, a truncation or a restore has removed its messages.

A file is checked before anything is sent, and refused if it has a fault as a whole, such as another encoding or a
column that cannot be converted. Single records that cannot be read or have expired are reported and skipped, and
the exit code is 6. It is 6, too, if the topic drops messages because it has seen their dedup_id.`,
		Example: `  spillway import orders orders.jsonl.zst --create
  spillway import orders s3://backups/orders.jsonl.gz
  spillway export orders | spillway import orders --create --endpoint https://queue.example.com`,
		RunE: func(c *cobra.Command, words []string) error {
			set, err := f.settings(strings.TrimPrefix(strings.Join(words[1:], ""), "-"))
			if err != nil {
				return err
			}
			return a.produce(c.Context(), words, f.produceFlags, set)
		},
	}
	fs := c.Flags()
	fs.StringVar(&f.inputFormat, "format", "", "`format` of the input: jsonl, csv or parquet (default: by the ending of its name)")
	fs.StringVar(&f.encoding, "encoding", "", "character `encoding` of the input, such as latin1; UTF-8 and UTF-16 are recognised")
	fs.StringVar(&f.delimiter, "delimiter", "", "`character` that separates csv columns (default: recognised)")
	fs.Var(&f.maxRecord, "max-record", "maximum size of one body")
	fs.BoolVar(&f.create, "create", false, "create the topic if it does not exist")
	fs.StringVar(&f.state, "state", "", "`file` that keeps how far the import is (default FILE.import-TOPIC.json)")
	fs.BoolVar(&f.restart, "restart", false, "begin anew instead of continuing an import that was interrupted")
	fs.BoolVar(&f.failFast, "fail-fast", false, "stop at the first record or message that fails")
	f.declareReading(fs)
	f.register(c)
	return c
}

// settings are the flags, validated, for an input of that name; it is empty for standard input.
func (f *importFlags) settings(name string) (settings, error) {
	set := settings{sender: client.ProducerOptions{Ordered: true}, copies: true}
	set.load = load.Options{FailFast: f.failFast, Input: input.Options{
		Format: input.Messages, Encoding: f.encoding, MaxRecordBytes: int(f.maxRecord.Bytes),
	}}
	if err := within("--max-record", f.maxRecord.Bytes, 1, largestRecord); err != nil {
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
		set.journal = func(src *source, t *client.Topic, beginning beginningFunc) (*transfer.Journal, bool, error) {
			if src.version == "" && f.state == "" {
				return nil, false, nil // a pipe has other content the next time
			}
			return openJournal(src, t, cmp.Or(f.state, stateName(name, t.Name)), f.restart, beginning)
		}
	}
	return set, nil
}

// resolveFormat finds the format of a file, or the files of a folder and the format that they share.
func (f *importFlags) resolveFormat(set *settings, name string) (err error) {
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
			return fmt.Errorf("%s is empty: was it copied whole?", file.Name)
		}
		in.Format = format
	}
	return nil
}

// stateName is where an import is noted unless told otherwise: beside a file, and for an object in the current folder.
func stateName(name, topic string) string {
	if strings.HasPrefix(name, s3Scheme) {
		name = path.Base(name)
	} else {
		name = filepath.Clean(name) // beside a folder, not in it
	}
	return name + ".import-" + topic + ".json"
}

// openJournal continues an import, or begins one. doubt is that of transfer.OpenJournal.
func openJournal(src *source, t *client.Topic, file string, restart bool, beginning beginningFunc) (_ *transfer.Journal, doubt bool, _ error) {
	if restart {
		if err := os.Remove(file); err != nil && !os.IsNotExist(err) {
			return nil, false, err
		}
	}
	return transfer.OpenJournal(file, fmt.Sprintf("%s to topic %s (%s)", src.version, t.Name, t.ID), beginning)
}

// resume verifies that the topic still has what earlier runs have imported, and says where this run continues.
func (j *job) resume(ctx context.Context, t *client.Topic, doubt bool) error {
	err := j.outlast(ctx, j.s, false, func() error { return j.journal.Verify(ctx, j.s.client, t) })
	if err != nil || j.journal.Read == 0 && j.journal.Cut == 0 {
		return err
	}
	j.say("continuing after %s that were imported before", countOf(j.journal.Sent))
	if doubt {
		j.say("that was over %v ago: if it was killed, up to 5,000 messages after these may be there twice", queue.ProducerWindow)
	}
	return nil
}

// beginningFunc gives what stands for the first records of an input; "" if it cannot be read again.
type beginningFunc = func(records uint64) (string, error)

// beginning reads the input by itself, beside whatever else reads it.
func (s *settings) beginning(ctx context.Context, src *source, topic queue.TopicID) beginningFunc {
	return func(records uint64) (string, error) {
		if src.size < 0 {
			return "", nil
		}
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		o := s.load.Input
		o.Notice, o.EmptyRow = nil, nil
		sum, err := load.Beginning(input.Concat(ctx, src.files, o), records)
		return string(topic) + " " + sum, err
	}
}

// stopped says how an import goes on that stopped at the first failure, or where its input is cut off. before is where it began.
func (j *job) stopped(before load.Progress, cutOff bool) error {
	at := j.journal.Progress
	if at.Read == 0 {
		return nil // nothing is noted
	}
	hint := "the same command continues the import"
	// Otherwise what failed is among the records that are done.
	if at.Cut == 0 && (cutOff || at.Read-before.Read == j.counts.Sent.Load()) {
		fix := "correct it in the file, and the same command continues the import; without --fail-fast it is left out"
		hint = "without --fail-fast the same command leaves it out and continues the import"
		if cutOff {
			fix = "copy the file again, and the same command continues the import"
			hint = fix
		}
		beginning, err := j.beginning(at.Read)
		if err != nil {
			return err
		}
		if beginning != "" {
			if err := j.journal.Stop(beginning); err != nil {
				return err
			}
			hint = fix
		}
	}
	_, _ = fmt.Fprintln(j.Stderr, "spillway: "+hint)
	return nil
}
