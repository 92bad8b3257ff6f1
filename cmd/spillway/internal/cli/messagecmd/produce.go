package messagecmd

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/command"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/load"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Limits of the SDK's producer.
const (
	maxLanes           = 64
	maxDeliveryTimeout = 10 * time.Minute
	// maxRecordBytes is the upper limit of --max-record.
	maxRecordBytes = 1 << 30
)

// maxIDs limits the number of message IDs in the JSON summary.
const maxIDs = 10_000

type produceFlags struct {
	format, encoding, key, delimiter string
	file, bodyColumn                 string
	fence, expected                  string
	contentType                      string
	body, keyValue, dedupID          string
	headers                          []string
	delay, ttl                       units.Duration
	deliverAt                        app.DeliverAt
	maxRecord                        units.Size
	batch, lanes                     int
	byReference, keyFromName         bool
	checksum, failFast, create       bool
	app.ProgressFlags
	inputFlags
	// verb describes the command in its summary: "produced" or "imported".
	verb string
	// ids is the maximum number of message IDs in the summary.
	ids uint64
}

// inputFlags are the input flags that produce and import share.
type inputFlags struct {
	timezone                   string
	headerLine                 uint32
	noPrecheck, skipDuplicates bool
}

func (f *inputFlags) registerTable(fs *pflag.FlagSet) {
	fs.StringVar(&f.timezone, "timezone", "", "time `zone` for timestamps that have none, such as Europe/Berlin or Local (default UTC)")
	fs.Uint32Var(&f.headerLine, "header-line", 0, "`number` of the line that names the CSV columns; the lines above it are skipped (default: detected)")
}

func (f *inputFlags) registerInput(fs *pflag.FlagSet) {
	f.registerTable(fs)
	fs.BoolVar(&f.noPrecheck, "no-precheck", false, "do not validate the file before sending; records that cannot be read are skipped")
	fs.BoolVar(&f.skipDuplicates, "skip-duplicates", false, "exit with 0 even if the topic drops messages because of their dedup_id")
}

// ProduceCommand returns `spillway produce`.
func ProduceCommand(env *app.Env) *cobra.Command {
	f := produceFlags{verb: "produced", ids: maxIDs, maxRecord: units.NewSize(queue.MaxInlineMessageBytes)}
	c := &cobra.Command{
		Use:   "produce TOPIC [FILE]...",
		Short: "Send messages from a file or standard input",
		Long: `Send messages from a file or standard input, in constant memory, and wait until all are stored.

Formats:
  lines   one message per line; blank lines are skipped
  jsonl   one JSON value per line; --key '$.customer.id' sets the message key
  json    JSON values in any layout; of an array, each element is one message
  csv     one message per row, as a JSON object; the first row below any title names the columns; --key COLUMN
  parquet one message per row, as a JSON object with typed values; --key COLUMN or --key '$.customer.id';
          binary columns become base64, and NaN and infinite numbers become null
  deb822  one message per stanza of "Field: value" lines, as apt-cache dumpavail prints them;
          --key 'Source|Package' uses the first field that exists
  raw     the whole input is one message
  messages
          the output of consume and peek with --output json: one JSON object per line with key, body, headers,
          delay, ttl and dedup_id; the original creation time is stored in the header spillway-created-at
  auto    detected from the file name or the first line
The default is lines, jsonl if --key starts with $, auto with any other --key, or csv with --delimiter,
--header-line or --body-column. A Parquet file is recognized by its content. On a terminal, the command asks
before it sends a .csv or .tsv file as plain lines, unless you pass --format lines. Binary data, such as an
image, needs --format raw.

With --format raw --by-reference, a file or pipe can have up to 5 GiB, and you can name several files, each of
which becomes one message. Four files are uploaded at a time, and only those with the same key stay in order.
An upload resumes after a broken connection, and may take any time while it makes progress.

--body-column sends one column of a CSV or Parquet file instead of the whole row. Text and bytes are sent
unchanged, structs and lists as JSON, and null as an empty body. A --key that starts with $ is a path into that body.

Except with raw, input compressed with gzip, zstd or bzip2 is decompressed, and UTF-16 with a byte order mark is converted.

Messages are stored in input order: those without a key all in one segment, and those with a key in order
within each key. --lanes 4 sends four batches at a time instead, which spreads messages without a key over the
segments and keeps only the order within each key.

A file is validated before anything is sent, and rejected if a problem affects the whole file, such as a wrong
encoding. Individual records that cannot be read or have expired are reported and skipped, and the exit code
is 6. It is also 6 if the topic drops messages as duplicates of a dedup_id in the input.`,
		Example: `  echo 'hello' | spillway produce orders
  spillway produce orders --key-value c42 --body '{"total": 12}'
  spillway produce orders orders.jsonl --key '$.customer'
  spillway produce orders orders.parquet --key customer --body-column payload
  spillway produce videos *.mp4 --format raw --by-reference --key-from-name --content-type video/mp4
  apt-cache dumpavail | spillway produce debian --format deb822 --key 'Source|Package' --checksum
  spillway consume orders copy --create --output json | spillway produce orders2 --create --format messages`,
		RunE: func(c *cobra.Command, args []string) error {
			if c.Flags().Changed("file") {
				if len(args) > 1 {
					return exit.Usagef("specify either FILE or --file, not both")
				}
				args = []string{args[0], f.file}
			}
			set, err := f.settings(c.Flags(), app.Getenv(env.LookupEnv, command.EnvHops))
			if err := cmp.Or(err, f.deliverAt.Validate(c.Flags()), f.applyLiterals(c.Flags(), args, &set)); err != nil {
				return err
			}
			if err := f.applyUploadFlags(c.Flags(), args[1:], &set); err != nil {
				return err
			}
			return runProduce(c.Context(), env, args, f, set)
		},
	}
	f.registerFlags(c)
	return c
}

func (f *produceFlags) registerFlags(c *cobra.Command) {
	fs := c.Flags()
	f.registerFormat(fs)
	fs.StringVar(&f.file, "file", "", "`path` of the input; the same as the argument FILE")
	fs.StringVar(&f.keyValue, "key-value", "", "the `key` of every message")
	fs.BoolVar(&f.keyFromName, "key-from-name", false, "use the name of each uploaded file, without its folder, as the key")
	fs.StringVar(&f.contentType, "content-type", "",
		"media `type` of every message, stored as the header content-type; auto takes it from the extension of each uploaded file")
	fs.StringVar(&f.body, "body", "", "send one message with this `text` instead of reading input")
	fs.StringVar(&f.dedupID, "dedup-id", "",
		"deduplication `id` for the single message of --body or --format raw; it is stored once within the topic's --dedup-window")
	fs.Var(&f.delay, "delay", "delay of every message, up to the topic's --max-delay")
	f.deliverAt.Register(fs, "every message")
	fs.Var(&f.ttl, "ttl", "time to live of every message")
	fs.IntVar(&f.batch, "batch", 0, "maximum number of messages per request (default 5000, or 500 with several lanes)")
	fs.IntVar(&f.lanes, "lanes", 0,
		"number of parallel requests; with more than 1, only messages with the same key stay in order (default 1)")
	fs.BoolVar(&f.byReference, "by-reference", false, "upload bodies directly to the object store and submit references")
	fs.BoolVar(&f.checksum, "checksum", false, "print a checksum of all bodies, independent of their order")
	fs.BoolVar(&f.failFast, "fail-fast", false, "stop at the first record or message that fails")
	fs.BoolVar(&f.create, "create", false, "create the topic if it does not exist")
	fs.StringVar(&f.fence, "fence", "", "fencing `token` of the topic's exclusive writer (see spillway topic fence)")
	fs.StringVar(&f.expected, "expected-offset", "",
		"store the whole input atomically, and only if these are the next `offsets`: SEGMENT=OFFSET,... or a number if the topic has only ever had one segment")
	app.NotWith(c, "expected-offset", "batch", "lanes", "by-reference")
	app.NotWith(c, "key-from-name", "key-value")
	f.registerInput(fs)
	f.Register(c)
}

// registerFormat adds the flags that say how an input becomes messages.
func (f *produceFlags) registerFormat(fs *pflag.FlagSet) {
	fs.StringVar(&f.format, "format", "", "`format` of the input: lines, jsonl, json, csv, parquet, deb822, raw, messages or auto (default lines)")
	fs.StringVar(&f.key, "key", "", "source of the message key: a $.path, column or field, depending on the format")
	fs.StringVar(&f.bodyColumn, "body-column", "", "send this `column` of a CSV or Parquet file as the body, instead of the whole row")
	fs.StringVar(&f.encoding, "encoding", "", "character `encoding` of the input, such as latin1; a byte order mark overrides it")
	fs.StringVar(&f.delimiter, "delimiter", ",",
		"`character` that separates CSV columns, \\t for a tab; if omitted, semicolons, tabs and | are detected")
	fs.StringArrayVar(&f.headers, "header", nil, "header for every message, as `name=value`; may be repeated")
	fs.Var(&f.maxRecord, "max-record", "maximum size of one record")
}

// produceSettings are the validated flags of produce or import.
type produceSettings struct {
	load   load.Options
	sender client.ProducerOptions
	// expected is nil unless the input is sent as one conditional request.
	expected client.Offsets
	// journal, if not nil, opens the state file that lets a later run resume this one.
	journal func(*source, *client.Topic, fingerprintFunc) (_ *load.Journal, mayDuplicate bool, _ error)
	// folder lists the input files if the input is a folder.
	folder []input.File
	// isImport is set for import: the input may be an export, and every message in it must be stored.
	isImport bool
	// framed is set if the format has a header even when there are no messages. An empty file then indicates a failed
	// copy.
	framed bool
	// body, if not nil, is the value of --body, which replaces the input.
	body *string
	// keyFromName and typeFromName derive the key and the content type of an uploaded file from its name.
	keyFromName, typeFromName bool
}

func (f *produceFlags) settings(fs *pflag.FlagSet, hops string) (produceSettings, error) {
	var s produceSettings
	in := input.Options{Encoding: f.encoding, Key: f.key, BodyColumn: f.bodyColumn, MaxRecordBytes: int(f.maxRecord.Bytes)}
	var err error
	switch {
	case f.format != "":
		if in.Format, err = input.ParseFormat(f.format); err != nil {
			return s, exit.Usagef("--format: %w", err)
		}
	case strings.HasPrefix(f.key, "$"):
		in.Format = input.JSONL
	case f.key != "":
		in.Format = input.Auto
	}
	if fs.Changed("delimiter") {
		if in.Delimiter, err = parseDelimiter(f.delimiter); err != nil {
			return s, err
		}
		if f.format == "" || in.Format == input.Auto {
			in.Format = input.CSV
		}
		if in.Format != input.CSV {
			return s, exit.Usagef("--delimiter needs --format csv")
		}
	}
	if in.Format == input.Raw && f.key+f.encoding != "" {
		return s, exit.Usagef("--key and --encoding cannot be used with --format raw, which sends the body unchanged")
	}
	if err := cmp.Or(app.CheckRange("--max-record", f.maxRecord.Bytes, 1, maxRecordBytes), app.CheckRange("--batch", cmp.Or(f.batch, 1), 1, queue.MaxBatchRecords),
		app.CheckRange("--lanes", cmp.Or(f.lanes, 1), 1, maxLanes)); err != nil {
		return s, err
	}
	s.sender = client.ProducerOptions{MaxBatchMessages: f.batch, Lanes: f.lanes, Ordered: f.lanes <= 1, ByReference: f.byReference, Fence: f.fence}
	if fs.Changed("expected-offset") {
		s.sender.ByReference = false
		if s.expected, err = parseExpected(f.expected); err != nil {
			return s, err
		}
	}
	s.load = load.Options{Input: in, DeliverAt: f.deliverAt.Time, TTL: f.ttl.D, FailFast: f.failFast, KeepIDs: f.ids, Checksum: f.checksum}
	if f.delay.Given {
		s.load.Delay = &f.delay.D
	}
	if s.load.Headers, err = setting.Pairs("--header", f.headers); err != nil {
		return s, err
	}
	s.load.Headers = command.WithHops(s.load.Headers, hops)
	return s, queue.ValidateHeaders("--header", s.load.Headers)
}

// applyLiterals applies --key-value, --body and --dedup-id to s.
func (f *produceFlags) applyLiterals(fs *pflag.FlagSet, args []string, s *produceSettings) error {
	s.body, s.load.Key = setting.IfSet(fs, "body", &f.body), []byte(f.keyValue)
	s.load.DedupID = f.dedupID
	if fs.Changed("dedup-id") {
		if err := queue.ValidateToken("--dedup-id", f.dedupID, queue.MaxDedupIDBytes); err != nil {
			return err
		}
	}
	switch {
	case f.dedupID != "" && s.body == nil && s.load.Input.Format != input.Raw:
		return exit.Usagef("--dedup-id applies to a single message: use --body or --format raw, or give each message a dedup_id with --format messages")
	case fs.Changed("key-value") && f.keyValue == "":
		return exit.Usagef("--key-value is empty")
	case f.key != "" && (f.keyValue != "" || s.body != nil):
		return exit.Usagef("--key names the field of the input that holds the key; to set the key itself, use only --key-value")
	case s.body == nil:
		return nil
	case len(args) > 1 || f.format+f.encoding != "" || fs.Changed("delimiter"):
		return exit.Usagef("--body is sent unchanged, and cannot be used with FILE, --format, --encoding or --delimiter")
	}
	s.load.Input.Format = input.Raw
	return nil
}

func parseDelimiter(s string) (rune, error) {
	if s == `\t` {
		return '\t', nil
	}
	r, n := utf8.DecodeRuneInString(s)
	if n == 0 || n != len(s) || r == '"' || r == '\n' || r == '\r' || r == utf8.RuneError {
		return 0, exit.Usagef("--delimiter: %q is not one character", s)
	}
	return r, nil
}

func runProduce(ctx context.Context, env *app.Env, args []string, f produceFlags, set produceSettings) error {
	s, err := env.Connect(ctx)
	if err != nil {
		return err
	}
	defer s.Client.Close()
	src, err := openInput(ctx, env, s, args, &set)
	if err != nil {
		return err
	}
	defer src.close()
	if set.framed && src.size == 0 {
		return exit.Usagef("%s is empty: was it copied completely?", src.name)
	}
	run := &produceRun{Env: env, s: s, topic: args[0], src: src, produceSettings: set}
	if err := run.resolveTableFormat(ctx, &f); err != nil {
		return err
	}
	if !f.create && src.size >= slowCheckBytes { // report a misspelled topic before the slow validation
		if _, err := run.findTopic(ctx, &f); err != nil {
			return err
		}
	}
	if err := run.checkInput(ctx, f.inputFlags); err != nil {
		return err
	}
	if err := run.openTopic(ctx, &f); err != nil {
		return err
	}
	if run.uploadsWholeInput() && src.size < 0 {
		release, err := src.spool(ctx, f.maxRecord.Bytes)
		if err != nil {
			return err
		}
		defer release()
	}
	total, send, err := run.prepare()
	if err != nil {
		return err
	}
	started := time.Now()
	var bar *app.Progress
	if f.Shown(env, app.IsTerminal(src.r)) {
		bar = app.StartProgress(env.Stderr, total, true, func() (int64, string) {
			return src.read.Load(), render.MessagesText(run.counts.Sent.Load(), run.counts.Failed.Load(), time.Since(started))
		})
	}
	sum, err := send(ctx)
	bar.End()
	run.report.End()
	read, sent, failed := run.counts.Read.Load(), run.counts.Sent.Load(), run.counts.Failed.Load()
	interrupted := errors.Is(err, exit.ErrInterrupted)
	if read == 0 && err != nil && !interrupted {
		return inputError(src, err)
	}
	if printErr := printProduced(env, s, &run.counts, sum, time.Since(started), f); err == nil {
		err = printErr
	}
	switch {
	case errors.Is(err, load.ErrFailFast):
		return &exit.PartialError{Failed: failed, Total: read, What: f.verb + ", and it stopped there"}
	case err != nil && !interrupted && sent == 0:
		return inputError(src, err)
	case err != nil:
		return err
	}
	return run.outcome(&f)
}
