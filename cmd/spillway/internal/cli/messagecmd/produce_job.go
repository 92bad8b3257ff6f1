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

// produceJob sends one input to a topic.
type produceJob struct {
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
func (j *produceJob) resolveTableFormat(ctx context.Context, f *produceFlags) error {
	in := &j.load.Input
	named := input.FormatOfName(j.src.name)
	detects := (f.format == "" || in.Format == input.Auto) && j.body == nil
	switch {
	case detects && in.Delimiter == 0 && len(j.src.files) == 1 && j.src.files[0].IsParquet():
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
	case in.Format == "" && named == input.CSV && app.IsTerminal(j.Stdin):
		// Without a terminal this is only a warning, because scripts rely on the default format.
		j.Notify("%s looks like CSV: --format csv sends each row as JSON, and --format lines skips this question", j.src.name)
		in.Format = input.Lines
		return j.ConfirmOrFlag(ctx, "send each line unchanged, including the header", "--format lines")
	}
	return nil
}

// checkInput completes the input options. If the input can be read twice, it also looks for problems that affect the
// whole input, before a topic is created or anything is sent.
func (j *produceJob) checkInput(ctx context.Context, f inputFlags) (err error) {
	in := &j.load.Input
	in.Name, in.Resumable = j.src.name, j.produceSettings.journal != nil
	in.ReadAhead = j.src.files != nil || j.allOrNothing // which sends nothing before the input ends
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
			j.Notify("%s: %s", j.src.name, text)
		}
	}
	if in.Format.IsParquet() && j.src.files == nil {
		return exit.Usagef("%s: Parquet needs random access and cannot be read from a stream: specify a file", in.Name)
	}
	if len(j.folder) > 1 {
		j.Notify("%s: reading %d files in the order of their names", j.src.name, len(j.folder))
	}
	if f.noPrecheck || j.src.files == nil || in.Format == input.Raw {
		return nil
	}
	if j.src.size >= slowCheckBytes && !j.allOrNothing {
		j.Notify("checking %s before sending; --no-precheck skips that", j.src.name)
	}
	*in, err = input.Check(ctx, j.src.files, *in)
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case errors.As(err, new(*input.FileError)) && !j.allOrNothing:
		err = fmt.Errorf("%w; nothing was sent (--no-precheck sends the records that can be read)", err)
	}
	return inputError(j.src, err)
}

// findTopic returns the topic, creating it if --create is set. It retries while the server is unavailable.
func (j *produceJob) findTopic(ctx context.Context, f *produceFlags) (t *client.Topic, err error) {
	err = j.RetryUnavailable(ctx, j.s, false, func() (err error) {
		t, err = f.topicFor(ctx, j.Env, j.s, j.topic)
		return err
	})
	return t, err
}

// openTopic adapts the job to its topic, and opens the journal.
func (j *produceJob) openTopic(ctx context.Context, f *produceFlags) error {
	t, err := j.findTopic(ctx, f)
	if err != nil {
		return err
	}
	deduplicates := t.Config.DedupWindow != nil && *t.Config.DedupWindow > 0
	j.load.NoDelays, j.load.Copy = !t.Config.DelaysCount(), j.isImport && deduplicates
	j.load.Import = j.isImport
	if j.produceSettings.journal == nil {
		return nil
	}
	j.fingerprint = j.produceSettings.fingerprinter(ctx, j.src, t.ID)
	var mayDuplicate bool
	if j.journal, mayDuplicate, err = j.produceSettings.journal(j.src, t, j.fingerprint); err != nil || j.journal == nil {
		return err
	}
	return j.resume(ctx, t, mayDuplicate)
}

// prepare returns the function that sends the input, and how many bytes it will read.
func (j *produceJob) prepare() (total int64, send func(context.Context) (digest.Sum, error), err error) {
	if j.uploadsWholeInput() && j.src.size >= 0 {
		if j.src.uploads == nil && j.src.size > queue.MaxUploadBytes {
			return 0, nil, tooLongToUpload(j.src.name)
		}
		total = j.src.size
		if j.load.Checksum {
			total += j.src.size
		}
		j.report = j.Reporter("file", j.s.Endpoint)
		return total, j.sendFiles, nil
	}
	j.prepareRecords()
	if j.expected != nil {
		return j.src.size, j.sendConditional, nil
	}
	if !j.sender.ByReference {
		j.sender.Linger = inputLinger
	}
	j.sender.DeliveryTimeout = min(j.s.Timeout, maxDeliveryTimeout)
	if j.journal != nil {
		j.sender.ID, j.sender.Sent, j.load.Skip = j.journal.Producer, j.journal.Sent, j.journal.Read
		j.before, j.load.Began = j.journal.Progress, j.journal.Began
		j.counts.Resent.Store(j.journal.Continued)
	}
	producer, err := client.NewProducer(j.s.Client, j.topic, j.sender)
	if err != nil {
		return 0, nil, err
	}
	sender := load.NewProducer(producer, j.s.Client, j.topic)
	sender.RetryThrottled = func(ctx context.Context, attempt func() error) error {
		return j.report.RetryUnavailable(ctx, j.sender.DeliveryTimeout, false, attempt)
	}
	producer.OnRetry(func(err error) {
		j.counts.Resent.Store(true)
		j.report.Unavailable(err)
	})
	return j.src.size, func(ctx context.Context) (digest.Sum, error) {
		if j.journal == nil {
			return load.Run(ctx, j.src, sender, j.load, &j.counts)
		}
		steps := load.NewSteps(sender, &j.counts, j.before, j.journal.Save)
		sum, err := load.Run(ctx, j.src, steps, j.load, &j.counts)
		if err = cmp.Or(err, steps.Err()); err == nil && j.counts.EndsInRecord.Load() && j.journal.Read > 0 {
			j.Notify("%s ends in the middle of a record and may be truncated", j.src.name)
			return sum, j.explainResume(j.before, true)
		}
		if err == nil {
			return sum, j.journal.Remove()
		}
		if isTruncated := errors.Is(err, load.ErrTruncated); isTruncated || errors.Is(err, load.ErrFailFast) {
			return sum, cmp.Or(j.explainResume(j.before, isTruncated), err)
		}
		if j.counts.Sent.Load() > 0 {
			_, _ = fmt.Fprintln(j.Stderr, "spillway: the same command continues the import")
		}
		return sum, err
	}, nil
}

// prepareRecords sets up the reading of records, and the reports about those that are skipped.
func (j *produceJob) prepareRecords() {
	in := &j.load.Input
	in.Looks = func(f input.Format) {
		if f == input.CSV { // --format auto recognizes CSV only by the file's name
			j.Notify("%s looks like csv, but each line is sent as a message, including the header; "+
				"--format csv sends each row as JSON, and --format lines omits this notice", in.Name)
			return
		}
		_, _ = fmt.Fprintf(j.Stderr, "spillway: %s looks like %s, but each line is sent as a message; --format auto sends whole records\n",
			in.Name, f)
	}
	in.EmptyRow = j.countEmptyRow
	in.TrailingRows = func(count int) { j.trailingRows += uint64(count) }
	j.report = j.Reporter("line", j.s.Endpoint)
	j.load.Report = func(line int, err error) { j.report.Failed(strconv.Itoa(line), j.withUploadHint(err)) }
	if in.Format.IsParquet() {
		j.report.Noun = "row"
	}
	if in.Format.IsParquet() || j.folder != nil {
		j.load.Open = func(ctx context.Context) (input.Reader, error) {
			return input.Concat(ctx, j.src.countedFiles(), *in), nil
		}
	}
}

// withUploadHint adds the remedy to the error for an oversized record, if the command can upload its input.
func (j *produceJob) withUploadHint(err error) error {
	if j.isImport || j.allOrNothing || j.expected != nil || !errors.As(err, new(*input.TooLongError)) {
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
func (j *produceJob) sendConditional(ctx context.Context) (digest.Sum, error) {
	var all collector
	var read load.Counts
	j.load.FailFast = true
	sum, err := load.Run(ctx, j.src, &all, j.load, &read)
	if err != nil {
		return digest.Sum{}, fmt.Errorf("nothing was produced: %w", err)
	}
	if len(all.messages) == 0 {
		return sum, fmt.Errorf("contains no messages, and %s requires at least one", expectedFlag)
	}
	guard := client.Guard{IdempotencyKey: "cli-" + queue.NewIDs(nil).ID(), Fence: j.sender.Fence, ExpectedOffset: &j.expected}
	guard.Copies = !slices.ContainsFunc(all.messages, func(m client.Message) bool { return m.DedupID != "" && !m.Copy })
	var results []client.Result
	err = j.RetryUnavailable(ctx, j.s, false, func() error {
		return j.s.WithTimeout(ctx, func(ctx context.Context) (err error) {
			if err = j.resolveSegment(ctx); err == nil {
				results, err = j.s.Client.Produce(ctx, j.topic, all.messages, guard)
			}
			return err
		})
	})
	if e, ok := errors.AsType[*client.APIError](err); ok && e.Current != nil && len(e.Current.Offsets) > 0 {
		j.Notify("the next offsets are %s", app.FormatCut(e.Current.Offsets))
	}
	if err != nil {
		return digest.Sum{}, err
	}
	next := maps.Clone(j.expected)
	for i := range results {
		if results[i].Err != nil {
			return digest.Sum{}, results[i].Err
		}
		next[results[i].ID.Segment]++
		j.counts.IDs.Set(uint64(i), &results[i])
	}
	j.Notify("the next offsets are %s", app.FormatCut(next))
	j.counts.Read.Store(read.Read.Load())
	j.counts.Sent.Store(read.Sent.Load())
	j.counts.Bytes.Store(read.Bytes.Load())
	j.counts.Keyless.Store(read.Keyless.Load())
	return sum, nil
}

// resolveSegment replaces onlySegment with the segment's ID. Each segment has its own offsets, so a bare number is
// ambiguous once the topic has had more than one.
func (j *produceJob) resolveSegment(ctx context.Context) error {
	offset, unnamed := j.expected[onlySegment]
	if !unnamed {
		return nil
	}
	all, err := app.Collect(j.s.Client.Segments(ctx, j.topic), 2)
	if err != nil {
		return err
	}
	if len(all) != 1 {
		return exit.Usagef("%s: the topic has had several segments; use SEGMENT=OFFSET,... with the IDs from: spillway segments %s",
			expectedFlag, j.topic)
	}
	j.expected = client.Offsets{all[0].ID: offset}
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

func (j *produceJob) countEmptyRow(file string, line int) {
	j.emptyRows++
	if j.emptyRows == 1 {
		j.firstEmptyRow = fmt.Sprintf("line %d of %s", line, file)
	}
}

func (j *produceJob) notifyOfEmptyRows() {
	j.Notify("rows that were skipped because all their values are empty: %s; the first is %s", units.Group(j.emptyRows), j.firstEmptyRow)
}

// outcome returns the result of a run that reached the end of its input. It also counts what earlier runs skipped.
func (j *produceJob) outcome(f *produceFlags) error {
	if n := j.counts.Renamed.Load(); n > 0 {
		j.Notify("%s had the dedup_id of an earlier message of the export; to keep both, the later one has DEDUP_ID@MESSAGE_ID",
			render.MessageCount(n))
	}
	if j.before.Failed > 0 {
		j.Notify("earlier runs of this import have skipped %s", render.MessageCount(j.before.Failed))
	}
	missing := j.before.Failed + j.counts.Failed.Load()
	// With --dedup-id a duplicate is expected: the caller wants a command that is safe to repeat.
	if n := j.before.Duplicates + j.counts.Duplicates.Load(); n > 0 && f.dedupID == "" && !f.skipDuplicates {
		j.Notify("the topic dropped %s whose dedup_id it has seen within its window; --skip-duplicates accepts that", render.MessageCount(n))
		missing += n
	}
	if j.counts.DelayedDuplicate.Load() && !j.isImport {
		j.Notify("a duplicate is dropped even if the earlier message was delivered or purged; to schedule it anyway, "+
			"in place of any waiting message, use: spillway delayed replace %s --name DEDUP_ID", j.topic)
	}
	total := j.counts.Read.Load()
	if j.emptyRows > 0 {
		j.notifyOfEmptyRows()
		if j.isImport {
			// An empty row between others may be a message with an empty body. Those at the end are a spreadsheet's padding.
			omitted := j.emptyRows - j.trailingRows
			missing += omitted
			total += omitted
		}
	}
	if missing > 0 {
		return &exit.PartialError{Failed: missing, Total: total, What: f.verb}
	}
	return nil
}
