package messagecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/digest"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/load"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// inputLinger is the producer's linger. Nothing waits for a single record of the input, so sending the first records at
// once would only add requests.
const inputLinger = 5 * time.Millisecond

// produceRun sends one input to a topic.
type produceRun struct {
	*app.Env
	produceSettings
	s      *app.Connection
	topic  string
	src    *source
	counts load.Counts
	report *app.Reporter // reports failed lines or files

	journal     *load.Journal // nil if the run cannot be resumed
	fingerprint fingerprintFunc
	// before is the progress of earlier runs.
	before load.Progress
	// emptyRows counts the CSV rows without any value. firstEmptyRow is the location of the first.
	emptyRows     uint64
	firstEmptyRow string
	// trailingRows counts the empty rows at the end of a file.
	trailingRows uint64
	// allOrNothing is set if the command never skips a record, and so has no --no-precheck.
	allOrNothing bool
}

// slowCheckBytes is the input size from which validation is slow enough to announce.
const slowCheckBytes = 256 << 20

// resolveTableFormat recognizes Parquet and CSV input for which no format is given, and validates the flags that apply
// only to tables.
func (run *produceRun) resolveTableFormat(ctx context.Context, f *produceFlags) error {
	in := &run.load.Input
	named := input.FormatOfName(run.src.name)
	detects := (f.format == "" || in.Format == input.Auto) && run.body == nil
	switch {
	case detects && in.Delimiter == 0 && len(run.src.files) == 1 && run.src.files[0].IsParquet():
		in.Format = input.ParquetRows
	case detects && (f.bodyColumn != "" || f.headerLine > 0) && named != input.JSON && named != input.JSONL:
		in.Format = input.CSV
	}
	switch {
	case f.bodyColumn != "" && in.Format != input.CSV && in.Format != input.ParquetRows:
		return exit.Usagef("--body-column needs --format csv or parquet")
	case f.headerLine > 0 && in.Format != input.CSV && in.Format != input.Table:
		return exit.Usagef("--header-line needs --format csv")
	case f.encoding != "" && in.Format == input.ParquetRows:
		return exit.Usagef("--encoding cannot be used with Parquet, whose text is always UTF-8")
	case in.Format == "" && named == input.CSV && app.IsTerminal(run.Stdin):
		// Without a terminal this is only a warning, because scripts rely on the default format.
		run.Notify("%s looks like CSV: --format csv sends each row as JSON, and --format lines skips this question", run.src.name)
		in.Format = input.Lines
		return run.ConfirmOrFlag(ctx, "send each line unchanged, including the header", "--format lines")
	}
	return nil
}

// checkInput completes the input options. If the input can be read twice, it also looks for problems that affect the
// whole input, before a topic is created or anything is sent.
func (run *produceRun) checkInput(ctx context.Context, f inputFlags) (err error) {
	in := &run.load.Input
	in.Name, in.Resumable = run.src.name, run.produceSettings.journal != nil
	in.ReadAhead = run.src.files != nil || run.allOrNothing // which sends nothing before the input ends
	in.HeaderLine = int(f.headerLine)
	if f.timezone != "" {
		if in.Zone, err = time.LoadLocation(f.timezone); err != nil {
			return exit.Usagef("--timezone: %q is not a zone such as Europe/Berlin, UTC or Local", f.timezone)
		}
	}
	printed := make(map[string]bool)
	in.Notice = func(text string) {
		if !printed[text] {
			printed[text] = true
			run.Notify("%s: %s", run.src.name, text)
		}
	}
	if in.Format.IsParquet() && run.src.files == nil {
		return exit.Usagef("%s: Parquet needs random access and cannot be read from a stream: specify a file", in.Name)
	}
	if len(run.folder) > 1 {
		run.Notify("%s: reading %d files in the order of their names", run.src.name, len(run.folder))
	}
	if f.noPrecheck || run.src.files == nil || in.Format == input.Raw {
		return nil
	}
	if run.src.size >= slowCheckBytes && !run.allOrNothing {
		run.Notify("checking %s before sending; --no-precheck skips that", run.src.name)
	}
	*in, err = input.Check(ctx, run.src.files, *in)
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case errors.As(err, new(*input.FileError)) && !run.allOrNothing:
		err = fmt.Errorf("%w; nothing was sent (--no-precheck sends the records that can be read)", err)
	}
	return inputError(run.src, err)
}

// findTopic returns the topic, creating it if --create is set. It retries while the server is unavailable.
func (run *produceRun) findTopic(ctx context.Context, f *produceFlags) (t *client.Topic, err error) {
	err = run.RetryUnavailable(ctx, run.s, false, func() (err error) {
		t, err = f.topicFor(ctx, run.Env, run.s, run.topic)
		return err
	})
	return t, err
}

// openTopic adapts the run to its topic, and opens the journal.
func (run *produceRun) openTopic(ctx context.Context, f *produceFlags) error {
	t, err := run.findTopic(ctx, f)
	if err != nil {
		return err
	}
	deduplicates := t.Config.DedupWindow != nil && *t.Config.DedupWindow > 0
	run.load.NoDelays, run.load.Copy = !t.Config.DelaysCount(), run.isImport && deduplicates
	run.load.Import = run.isImport
	if run.produceSettings.journal == nil {
		return nil
	}
	run.fingerprint = run.produceSettings.fingerprinter(ctx, run.src, t.ID)
	var mayDuplicate bool
	if run.journal, mayDuplicate, err = run.produceSettings.journal(run.src, t, run.fingerprint); err != nil || run.journal == nil {
		return err
	}
	return run.resume(ctx, t, mayDuplicate)
}

// prepare returns the function that sends the input, and how many bytes it will read.
func (run *produceRun) prepare() (total int64, send func(context.Context) (digest.Sum, error), err error) {
	if run.uploadsWholeInput() && run.src.size >= 0 {
		if run.src.uploads == nil && run.src.size > queue.MaxUploadBytes {
			return 0, nil, tooLongToUpload(run.src.name)
		}
		total = run.src.size
		if run.load.Checksum {
			total += run.src.size
		}
		run.report = run.Reporter("file", run.s.Endpoint)
		return total, run.sendFiles, nil
	}
	run.prepareRecords()
	if run.expected != nil {
		return run.src.size, run.sendConditional, nil
	}
	if !run.sender.ByReference {
		run.sender.Linger = inputLinger
	}
	run.sender.DeliveryTimeout = min(run.s.Timeout, maxDeliveryTimeout)
	if run.journal != nil {
		run.sender.ID, run.sender.Sent, run.load.Skip = run.journal.Producer, run.journal.Sent, run.journal.Read
		run.before, run.load.Began = run.journal.Progress, run.journal.Began
		run.counts.Resent.Store(run.journal.Continued)
	}
	producer, err := client.NewProducer(run.s.Client, run.topic, run.sender)
	if err != nil {
		return 0, nil, err
	}
	sender := load.NewProducer(producer, run.s.Client, run.topic)
	sender.RetryThrottled = func(ctx context.Context, attempt func() error) error {
		return run.report.RetryUnavailable(ctx, run.sender.DeliveryTimeout, false, attempt)
	}
	producer.OnRetry(func(err error) {
		run.counts.Resent.Store(true)
		run.report.Unavailable(err)
	})
	return run.src.size, func(ctx context.Context) (digest.Sum, error) {
		if run.journal == nil {
			return load.Run(ctx, run.src, sender, run.load, &run.counts)
		}
		steps := load.NewSteps(sender, &run.counts, run.before, run.journal.Save)
		sum, err := load.Run(ctx, run.src, steps, run.load, &run.counts)
		if err = cmp.Or(err, steps.Err()); err == nil && run.counts.EndsInRecord.Load() && run.journal.Read > 0 {
			run.Notify("%s ends in the middle of a record and may be truncated", run.src.name)
			return sum, run.explainResume(run.before, true)
		}
		if err == nil {
			return sum, run.journal.Remove()
		}
		if isTruncated := errors.Is(err, load.ErrTruncated); isTruncated || errors.Is(err, load.ErrFailFast) {
			return sum, cmp.Or(run.explainResume(run.before, isTruncated), err)
		}
		if run.counts.Sent.Load() > 0 {
			_, _ = fmt.Fprintln(run.Stderr, "spillway: the same command continues the import")
		}
		return sum, err
	}, nil
}

// prepareRecords sets up the reading of records, and the reports about those that are skipped.
func (run *produceRun) prepareRecords() {
	in := &run.load.Input
	in.Looks = func(f input.Format) {
		if f == input.CSV { // --format auto recognizes CSV only by the file's name
			run.Notify("%s looks like csv, but each line is sent as a message, including the header; "+
				"--format csv sends each row as JSON, and --format lines omits this notice", in.Name)
			return
		}
		_, _ = fmt.Fprintf(run.Stderr, "spillway: %s looks like %s, but each line is sent as a message; --format auto sends whole records\n",
			in.Name, f)
	}
	in.EmptyRow = run.countEmptyRow
	in.TrailingRows = func(count int) { run.trailingRows += uint64(count) }
	run.report = run.Reporter("line", run.s.Endpoint)
	run.load.Report = func(line int, err error) { run.report.Failed(strconv.Itoa(line), run.withUploadHint(err)) }
	if in.Format.IsParquet() {
		run.report.Noun = "row"
	}
	if in.Format.IsParquet() || run.folder != nil {
		run.load.Open = func(ctx context.Context) (input.Reader, error) {
			return input.Concat(ctx, run.src.countedFiles(), *in), nil
		}
	}
}

// withUploadHint adds the remedy to the error for an oversized record, if the command can upload its input.
func (run *produceRun) withUploadHint(err error) error {
	if run.isImport || run.allOrNothing || run.expected != nil || !errors.As(err, new(*input.TooLongError)) {
		return err
	}
	return fmt.Errorf("%w; raise that limit, or upload the whole input as one message with --format raw --by-reference", err)
}

// inputError converts an error from reading the input to a usage error that names the input. Errors that already have
// their own exit code are returned unchanged.
func inputError(src *source, err error) error {
	var e *queue.Error
	var api *client.APIError
	var usage *exit.UsageError
	if errors.As(err, &e) || errors.As(err, &usage) || errors.As(err, &api) || errors.Is(err, exit.ErrInterrupted) || errors.Is(err, os.ErrPermission) {
		return err
	}
	return exit.Usagef("%s: %w", src.name, err)
}

// topicFor returns the topic, creating it if --create is set, and verifies that it allows --delay or --deliver-at. This
// runs before any input is sent. A new topic allows the longest delay if the messages can have one.
func (f *produceFlags) topicFor(ctx context.Context, env *app.Env, s *app.Connection, topic string) (*client.Topic, error) {
	flag, delay := "--delay", f.delay
	if !f.deliverAt.Time.IsZero() { // the server decides by its own clock, so leave borderline cases to it
		flag, delay = "--deliver-at", units.NewDuration(time.Until(f.deliverAt.Time)-queue.ClockSlack)
	}
	if delay.D > queue.MaxMaxDelay {
		return nil, exit.Usagef("%s: no topic allows a delay above %d days; send the message later", flag, queue.MaxMaxDelay/(24*time.Hour))
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	t, err := s.Client.GetTopic(ctx, topic)
	if f.create && errors.Is(err, client.ErrTopicNotFound) {
		var config client.TopicConfig
		if f.delay.D > 0 || !f.deliverAt.Time.IsZero() || f.format == string(input.Messages) {
			config.MaxDelay = client.Of(queue.MaxMaxDelay.Seconds())
		}
		t, err = s.Client.CreateTopic(ctx, topic, config)
		err = env.NotifyOnSuccess(err, "created topic %s", topic)
		if errors.Is(err, client.ErrTopicExists) { // another client was first, and the user has named no settings
			t, err = s.Client.CreateTopic(ctx, topic, client.TopicConfig{})
		}
	}
	if err != nil || delay.D <= 0 {
		return t, err
	}
	var raiseLimit string
	if t.Config.MaxDelay != nil && delay.D.Seconds() > *t.Config.MaxDelay {
		if !f.delay.Given {
			delay.D = min(delay.D+queue.ClockSlack, queue.MaxMaxDelay-time.Hour).Truncate(time.Hour) + time.Hour
		}
		raiseLimit = " --max-delay " + delay.String()
	}
	switch {
	case !t.Config.DelaysCount():
		err = exit.Usagef("%s: topic %s ignores delays; to allow them: spillway topic update %s --delays allowed%s", flag, topic, topic, raiseLimit)
	case raiseLimit != "":
		err = exit.Usagef("%s: topic %s allows at most %g s; to allow more: spillway topic update %s%s", flag, topic, *t.Config.MaxDelay, topic, raiseLimit)
	}
	return t, err
}

const expectedFlag = "--expected-offset"

// onlySegment is a placeholder for the ID of a topic's only segment, until resolveSegment looks it up.
const onlySegment = queue.SegmentID("")

func parseExpected(text string) (client.Offsets, error) {
	if n, err := strconv.ParseUint(text, 10, app.OffsetBits); err == nil {
		return client.Offsets{onlySegment: queue.Offset(n)}, nil
	}
	return app.ParseCut(expectedFlag, text)
}

// collector is a load.Sender that collects the messages for a single request.
type collector struct {
	messages []client.Message
	bytes    int
}

// SendFunc implements load.Sender.
func (c *collector) SendFunc(_ context.Context, m client.Message, done func(client.Result)) error {
	c.bytes += len(m.Body)
	if len(c.messages) == queue.MaxBatchRecords || c.bytes > queue.MaxRequestBytes {
		return fmt.Errorf("with %s the input is sent in one request, which is limited to %d messages and %d bytes",
			expectedFlag, queue.MaxBatchRecords, queue.MaxRequestBytes)
	}
	c.messages = append(c.messages, m)
	done(client.Result{})
	return nil
}

// Close implements load.Sender.
func (*collector) Close(context.Context) error { return nil }

// sendConditional sends the whole input in one conditional request, so that either all messages are stored or none.
func (run *produceRun) sendConditional(ctx context.Context) (digest.Sum, error) {
	var all collector
	var read load.Counts
	run.load.FailFast = true
	sum, err := load.Run(ctx, run.src, &all, run.load, &read)
	if err != nil {
		return digest.Sum{}, fmt.Errorf("nothing was produced: %w", err)
	}
	if len(all.messages) == 0 {
		return sum, fmt.Errorf("contains no messages, and %s requires at least one", expectedFlag)
	}
	guard := client.Guard{IdempotencyKey: "cli-" + queue.NewIDs(nil).ID(), Fence: run.sender.Fence, ExpectedOffset: &run.expected}
	guard.Copies = !slices.ContainsFunc(all.messages, func(m client.Message) bool { return m.DedupID != "" && !m.Copy })
	var results []client.Result
	err = run.RetryUnavailable(ctx, run.s, false, func() error {
		return run.s.WithTimeout(ctx, func(ctx context.Context) (err error) {
			if err = run.resolveSegment(ctx); err == nil {
				results, err = run.s.Client.Produce(ctx, run.topic, all.messages, guard)
			}
			return err
		})
	})
	if e, ok := errors.AsType[*client.APIError](err); ok && e.Current != nil && len(e.Current.Offsets) > 0 {
		run.Notify("the next offsets are %s", app.FormatCut(e.Current.Offsets))
	}
	if err != nil {
		return digest.Sum{}, err
	}
	next := maps.Clone(run.expected)
	for i := range results {
		if results[i].Err != nil {
			return digest.Sum{}, results[i].Err
		}
		next[results[i].ID.Segment]++
		run.counts.IDs.Set(uint64(i), &results[i])
	}
	run.Notify("the next offsets are %s", app.FormatCut(next))
	run.counts.Read.Store(read.Read.Load())
	run.counts.Sent.Store(read.Sent.Load())
	run.counts.Bytes.Store(read.Bytes.Load())
	run.counts.Keyless.Store(read.Keyless.Load())
	return sum, nil
}

// resolveSegment replaces onlySegment with the segment's ID. Each segment has its own offsets, so a bare number is
// ambiguous once the topic has had more than one.
func (run *produceRun) resolveSegment(ctx context.Context) error {
	offset, unnamed := run.expected[onlySegment]
	if !unnamed {
		return nil
	}
	all, err := app.Collect(run.s.Client.Segments(ctx, run.topic), 2)
	if err != nil {
		return err
	}
	if len(all) != 1 {
		return exit.Usagef("%s: the topic has had several segments; use SEGMENT=OFFSET,... with the IDs from: spillway segments %s",
			expectedFlag, run.topic)
	}
	run.expected = client.Offsets{all[0].ID: offset}
	return nil
}

// produceSummary is the JSON summary of produce and import.
type produceSummary struct {
	Messages      uint64  `json:"messages"`
	Bytes         uint64  `json:"bytes"`
	Failed        uint64  `json:"failed"`
	WithoutKey    uint64  `json:"without_key"`
	Duplicates    uint64  `json:"duplicates,omitempty"`
	Seconds       float64 `json:"seconds"`
	PerSecond     float64 `json:"messages_per_second"`
	Checksum      string  `json:"checksum,omitempty"`
	ChecksumCount uint64  `json:"checksum_messages,omitempty"`
	// IDs are the message IDs of the first records. MoreIDs is set if the input had more records.
	IDs     []*string `json:"ids,omitzero"`
	MoreIDs bool      `json:"ids_more,omitempty"`
}

// notifyOfMissingKeys reports the records that lack what --key names.
func notifyOfMissingKeys(env *app.Env, c *load.Counts, key string) {
	if keyless := c.Keyless.Load(); key != "" && keyless > 0 {
		env.Notify("%s of %s messages have no %s", units.Group(keyless), units.Group(c.Read.Load()), key)
	}
}

func printProduced(env *app.Env, s *app.Connection, c *load.Counts, sum digest.Sum, elapsed time.Duration, f produceFlags) error {
	sent := c.Sent.Load()
	out := produceSummary{
		Messages: sent, Bytes: c.Bytes.Load(), Failed: c.Failed.Load(), WithoutKey: c.Keyless.Load(), Duplicates: c.Duplicates.Load(),
		Seconds: elapsed.Seconds(), PerSecond: float64(sent) / max(elapsed.Seconds(), 1e-9),
	}
	if read := c.Read.Load(); f.ids > 0 {
		out.IDs, out.MoreIDs = c.IDs.First(min(read, f.ids)), read > f.ids
	}
	if f.checksum {
		out.Checksum, out.ChecksumCount = sum.String(), sum.Count
	}
	if !s.JSON {
		notifyOfMissingKeys(env, c, f.key)
	}
	return s.PrintResult(env.Stdout, out, func() string {
		text := fmt.Sprintf("%s %s, %s in %s\n", f.verb, render.MessagesText(sent, out.Failed, elapsed),
			units.FormatBytes(float64(out.Bytes)), elapsed.Round(time.Millisecond))
		if out.Duplicates > 0 {
			text += fmt.Sprintf("duplicates, not stored again: %s\n", units.Group(out.Duplicates))
		}
		if f.checksum {
			text += fmt.Sprintf("checksum %s of %s\n", out.Checksum, render.MessageCount(sum.Count))
		}
		return text
	})
}

func (run *produceRun) countEmptyRow(file string, line int) {
	run.emptyRows++
	if run.emptyRows == 1 {
		run.firstEmptyRow = fmt.Sprintf("line %d of %s", line, file)
	}
}

func (run *produceRun) notifyOfEmptyRows() {
	run.Notify("rows that were skipped because all their values are empty: %s; the first is %s", units.Group(run.emptyRows), run.firstEmptyRow)
}

// outcome returns the result of a run that reached the end of its input. It also counts what earlier runs skipped.
func (run *produceRun) outcome(f *produceFlags) error {
	if n := run.counts.Renamed.Load(); n > 0 {
		run.Notify("%s had the dedup_id of an earlier message of the export; to keep both, the later one has DEDUP_ID@MESSAGE_ID",
			render.MessageCount(n))
	}
	if run.before.Failed > 0 {
		run.Notify("earlier runs of this import have skipped %s", render.MessageCount(run.before.Failed))
	}
	missing := run.before.Failed + run.counts.Failed.Load()
	// With --dedup-id a duplicate is expected: the caller wants a command that is safe to repeat.
	if n := run.before.Duplicates + run.counts.Duplicates.Load(); n > 0 && f.dedupID == "" && !f.skipDuplicates {
		run.Notify("the topic dropped %s whose dedup_id it has seen within its window; --skip-duplicates accepts that", render.MessageCount(n))
		missing += n
	}
	if run.counts.DelayedDuplicate.Load() && !run.isImport {
		run.Notify("a duplicate is dropped even if the earlier message was delivered or purged; to schedule it anyway, "+
			"in place of any waiting message, use: spillway delayed replace %s --name DEDUP_ID", run.topic)
	}
	total := run.counts.Read.Load()
	if run.emptyRows > 0 {
		run.notifyOfEmptyRows()
		if run.isImport {
			// An empty row between others may be a message with an empty body. Those at the end are a spreadsheet's padding.
			omitted := run.emptyRows - run.trailingRows
			missing += omitted
			total += omitted
		}
	}
	if missing > 0 {
		return &exit.PartialError{Failed: missing, Total: total, What: f.verb}
	}
	return nil
}
