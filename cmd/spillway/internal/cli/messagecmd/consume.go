package messagecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/command"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/digest"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/terminal"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/internal/lib/tempbody"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	defaultBatch = 1000
	// onceWait is the long-poll time without --follow. It is just long enough for a message that is being produced.
	onceWait = 500 * time.Millisecond
	// defaultRetryDelay gives a transient failure of an --exec command time to clear.
	defaultRetryDelay = 5 * time.Second
)

// Values of --input.
const (
	inputStdin = "stdin"
	inputFile  = "file"
	inputURL   = "url"
)

type consumeFlags struct {
	output, exec, input, start, name  string
	create, follow, noAck             bool
	checksum, quiet, result           bool
	workers, batch                    int
	weights, maxWorkers               []int
	max                               uint64
	visibility, retryDelay, waitFirst units.Duration
	// Only Workers and `job-queue work` set these. useBackoff replaces retryDelay by the subscription's backoff, and commandOutput replaces
	// the standard output of the commands. checkCommand enables a commandCheck.
	useBackoff, checkCommand bool
	commandOutput            io.Writer
	// noun is what the output calls a message.
	noun string
}

// ConsumeCommand returns `spillway consume`.
func ConsumeCommand(env *app.Env) *cobra.Command {
	f := consumeFlags{noun: "message", retryDelay: units.NewDuration(defaultRetryDelay), waitFirst: units.NewDuration(onceWait)}
	c := &cobra.Command{
		Use:   "consume TOPIC SUBSCRIPTION [TOPIC SUBSCRIPTION]...",
		Short: "Consume messages: print them or run a command for each",
		Long: `Claim messages from a subscription, print them or run a command for each, and acknowledge them.

The command stops when there are no more messages, or after exactly --max messages. With --follow it waits for
new messages until it reaches the end of a sealed topic. Without --follow each message is attempted once, and
failed messages are left for the next run, as are those that a rate limit delays for longer than --wait.

Several subscriptions share the workers, in strict priority from first to last, or in proportion to --weights.
--max-workers keeps a subscription from occupying all of them.
JSON and table output then include each message's topic and subscription.

--exec runs a shell command for each message, with the body on standard input and these environment
variables: SPILLWAY_TOPIC, _SUBSCRIPTION, _ID, _KEY, _ATTEMPT, _LAST_ATTEMPT (true if a failure dead-letters the
message, else false), _CREATED_AT, _SIZE, _CONTENT_TYPE, _HEADERS (JSON) and SPILLWAY_HEADER_NAME for each header.
SPILLWAY_JOB_ID is the ID that a job's submit returned, which stays the same after a delay or a retry.
TRACEPARENT and TRACESTATE hold the message's trace context, if any.
Exit code 0 acknowledges the message. Any other exit code releases it, with the last line of standard error as
the reason, ignoring stack traces. Ctrl-C, SIGTERM and SIGHUP let running commands finish, and a second signal
stops them. After the first signal, the file that SPILLWAY_STOPPING_FILE names exists, and a failure costs no attempt.
A command has no time limit unless you add one, as in --exec 'timeout 60 ./charge'.

With --result, the standard output of a command that succeeds, up to 5 GiB, is stored in the subscription's result topic.
On a job queue, a command can report progress and is ended by a cancel; see "spillway job-queue work".

--input says how the command gets the body:
  stdin   on standard input; if the download fails, the command is killed before its input ends
  file    in a verified temporary file, SPILLWAY_BODY_FILE, which is removed when the command exits
  url     as a URL that needs no credentials, SPILLWAY_BODY_URL; only a body that was uploaded on its own has one

Output formats:
  raw     each body, followed by a newline
  json    one JSON object per line
  table   one row per message, shortened to fit a terminal`,
		Example: `  spillway consume orders billing --create
  spillway consume orders billing --follow --output json | jq .body
  spillway consume orders billing --follow --workers 4 --exec './charge --id "$SPILLWAY_ID"'
  spillway consume videos probe --input file --exec 'ffprobe "$SPILLWAY_BODY_FILE"'
  spillway consume videos encode --follow --result --exec 'ffmpeg -i - -f webm -'
  spillway consume urgent billing orders billing --follow --weights 3,1 --exec ./charge
  spillway consume urgent billing orders billing --follow --workers 8 --max-workers 0,6 --exec ./charge`,
		RunE: func(c *cobra.Command, args []string) error { return runConsume(c.Context(), env, args, f) },
	}
	fs := c.Flags()
	fs.StringVarP(&f.output, "output", "o", app.OutputRaw, "`format` of messages: raw, json or table")
	fs.BoolVar(&f.create, "create", false, "create the subscription if it does not exist")
	fs.StringVar(&f.start, "start", client.Earliest, "with --create, where to start: earliest, latest, a time or how long ago")
	fs.BoolVarP(&f.follow, "follow", "f", false, "keep waiting for new messages, also through server outages, until interrupted")
	fs.StringVar(&f.name, "name", "", "`name` of this consumer in the subscription's status (default HOST:PID)")
	fs.IntVar(&f.workers, "workers", 1, "number of parallel workers")
	fs.IntSliceVar(&f.weights, "weights", nil, "each subscription's share of messages, as a `list` such as 3,1 (default: strict priority)")
	fs.IntSliceVar(&f.maxWorkers, "max-workers", nil, "most workers that each subscription may occupy, as a `list` such as 0,6; 0 = no limit")
	fs.IntVar(&f.batch, "batch", 0, "maximum number of messages per claim; slow --exec commands get smaller claims (default 1000)")
	fs.Uint64Var(&f.max, "max", 0, "stop after exactly this many messages; 0 = no limit")
	fs.StringVar(&f.exec, "exec", "", "shell `command` to run for each message")
	fs.StringVar(&f.input, "input", inputStdin, "`way` in which the --exec command gets the body: stdin, file or url")
	fs.BoolVar(&f.result, "result", false, "store the standard output of the --exec command as the message's result")
	fs.BoolVar(&f.noAck, "no-ack", false, "do not acknowledge; messages are delivered again when their claims expire")
	fs.BoolVar(&f.checksum, "checksum", false, "print a checksum of all bodies, independent of their order")
	fs.BoolVarP(&f.quiet, "quiet", "q", false, "do not print a summary")
	fs.Var(&f.visibility, "visibility-timeout",
		"how long claimed messages are hidden from other consumers (default: the subscription's setting)")
	fs.Var(&f.retryDelay, "retry-delay", "delay before a message whose command failed is delivered again")
	fs.Var(&f.waitFirst, "wait", "without --follow, how long to wait for a message")
	app.OnlyWith(c, "create", "start")
	app.OnlyWith(c, "exec", "retry-delay", "input")
	app.NotWith(c, "exec", "output")
	app.NotWith(c, "follow", "wait")
	return withSourceArgs(env, c)
}

func (f *consumeFlags) check() error {
	f.batch = cmp.Or(f.batch, defaultBatch)
	switch {
	case f.output != app.OutputRaw && f.output != app.OutputJSON && f.output != app.OutputTable:
		return exit.Usagef("--output: %q is not one of raw, json, table", f.output)
	case f.input != inputStdin && f.input != inputFile && f.input != inputURL:
		return exit.Usagef("--input: %q is not one of stdin, file, url", f.input)
	case f.checksum && f.input != inputStdin:
		return exit.Usagef("--checksum cannot be used with --input %s", f.input)
	case f.name != queue.SanitizeConsumerName(f.name):
		return exit.Usagef("--name: must be at most %d printable ASCII characters without spaces", queue.MaxConsumerNameBytes)
	case f.noAck && f.exec != "":
		return exit.Usagef("--no-ack cannot be used with --exec: the command's exit code decides whether a message is acknowledged")
	case f.result && f.exec == "":
		return exit.Usagef("--result needs --exec, whose standard output is the result")
	case f.waitFirst.D > queue.MaxWait:
		return exit.Usagef("--wait: must be at most %v", queue.MaxWait)
	case f.retryDelay.D > queue.MaxReleaseDelay:
		return exit.Usagef("--retry-delay: must be at most %dd", queue.MaxReleaseDelay/(24*time.Hour))
	}
	return cmp.Or(app.CheckRange("--workers", f.workers, 1, 1000), app.CheckRange("--batch", f.batch, 1, queue.MaxClaimMessages))
}

// prefetch returns the value of client.ConsumerOptions.Prefetch.
func (f *consumeFlags) prefetch() int {
	switch {
	case f.batch == 1:
		return -1 // no message waits, so a kill affects only those that have started
	case f.exec != "":
		return 0 // follows the duration of the commands
	default:
		// An adaptive consumer would release messages while a reader such as a pager pauses, and so reorder the output.
		return min(f.workers*(f.batch-1), queue.MaxMaxInFlight)
	}
}

func runConsume(ctx context.Context, env *app.Env, args []string, f consumeFlags) error {
	if err := f.check(); err != nil {
		return err
	}
	sources, err := consumeSources(args, f.weights, f.maxWorkers)
	if err != nil {
		return err
	}
	s, err := env.ConnectAs(ctx, f.name)
	if err != nil {
		return err
	}
	defer s.Client.Close()
	ctx, end := env.CancelOnReaderExit(ctx)
	defer end()
	for _, source := range sources {
		if err := ensureSubscription(ctx, env, s, source.Topic, source.Subscription, f); err != nil {
			if len(sources) > 1 {
				err = &client.SourceError{Topic: source.Topic, Subscription: source.Subscription, Err: err}
			}
			return err
		}
	}
	o := client.ConsumerOptions{
		Parallelism: f.workers, Claims: f.workers, MaxMessages: f.batch, Prefetch: f.prefetch(),
		Wait: f.waitFirst.D, VisibilityTimeout: f.visibility.D, FetchBelow: queue.MaxInlineMessageBytes,
		Limit: int64(min(f.max, math.MaxInt64)),
		NoAck: f.noAck, StopWhenEmpty: !f.follow, TryOnce: !f.follow, OutageTimeout: s.Timeout,
		NoDefaultBackoff: true, // --retry-delay sets the delay
		AckLate:          true, // a command that was stopped fails, whatever its exit code
	}
	switch {
	case f.follow:
		o.Wait, o.OutageTimeout = 0, 0 // the SDK chooses the wait, and follows the deployment's poll pause
	case o.Wait == 0:
		o.Wait = -1 // the SDK's value for "do not wait"
	}
	stats := &consumeStats{retryDelay: f.retryDelay.D, checksum: f.checksum, start: time.Now(), report: env.Reporter(f.noun, s.Endpoint)}
	stats.showSource = len(sources) > 1
	stats.useBackoff = f.useBackoff
	stats.notify = env.Notify
	app.CatchBrokenPipe() // a reader that exits early, such as `head`, must not kill the process with open claims
	running, stop := context.WithCancel(ctx)
	defer stop()
	p := newPrinter(env.Stdout, f.output, stop)
	if f.exec != "" {
		c := &command.Command{
			Shell: app.Shell(), Line: f.exec, Environ: os.Environ(), Stdout: cmp.Or(f.commandOutput, env.Stdout), Stderr: terminal.Unfiltered(env.Stderr),
			Watchdog: env.Watchdog, Result: f.result,
		}
		terminate := c.Terminate
		env.BeforeExit.Store(&terminate)
		defer context.AfterFunc(ctx, func() { notifyOfRunningCommands(ctx, env, c) })()
		stats.handle = stats.commandHandler(env, c, f.input)
		if f.checkCommand {
			stats.handle = newCommandCheck(stats.handle, stats.exitCode).handle
		}
		if f.input != inputStdin {
			o.FetchBelow = -1
		}
	} else {
		p.showSource = stats.showSource
		stats.handle, o.BeforeAck = stats.streamTo(p.handle), p.flush
	}
	o.OnResult, o.OnError = stats.onResult, stats.onError
	waitForNotices := notifyOfPauses(ctx, env, s, sources)
	consumer, err := newConsumer(s.Client, sources, o)
	if err != nil {
		return err
	}
	err = consumer.Run(running, stats.message)
	waitForNotices()
	if _, ok := errors.AsType[*client.TempFolderError](err); ok {
		err = errors.New(err.Error()) // the exit code of a missing file would suggest a missing queue
	}
	if err = cmp.Or(p.truncation(), err); err == nil && ctx.Err() == nil && !f.follow && (f.max == 0 || stats.done.Load() < f.max) {
		stats.unreadable, err = checkRemaining(ctx, env, s, sources, f.quiet)
	}
	if errors.Is(err, client.ErrEndOfTopic) {
		err = nil
		if !f.quiet {
			for _, source := range sources {
				env.Notify("topic %s is sealed, and all of it was consumed", source.Topic)
			}
		}
	}
	return finishConsume(ctx, env, stats, err, f)
}

// notifyOfRunningCommands says why the program does not exit after a signal has canceled ctx.
func notifyOfRunningCommands(ctx context.Context, env *app.Env, c *command.Command) {
	if n := c.Running(); n > 0 && errors.Is(context.Cause(ctx), exit.ErrInterrupted) {
		env.Notify("waiting for %s; to exit now, send the signal again", render.Plural(uint64(n), "running command"))
	}
}

// checkRemaining keeps a run that got no more messages from appearing to have consumed everything. It reports messages
// that are ready but held back, and returns the number that claims skip because their data cannot be read. It returns
// client.ErrEndOfTopic if every subscription has reached the end of a sealed topic.
func checkRemaining(ctx context.Context, env *app.Env, s *app.Connection, sources []client.Source, quiet bool) (n uint64, err error) {
	ended := 0
	for _, source := range sources {
		err = env.RetryWithTimeout(ctx, s, false, func(ctx context.Context) error {
			sub, err := s.Client.GetSubscription(ctx, source.Topic, source.Subscription)
			switch {
			case err != nil || sub.Status == nil:
			case sub.Status.End:
				ended++
			default:
				n += sub.Status.Unreadable
				if !quiet {
					notifyOfHeldMessages(env, sub)
				}
			}
			return err
		})
		if err != nil {
			return n, err
		}
	}
	if ended == len(sources) {
		return 0, client.ErrEndOfTopic
	}
	return n, nil
}

// notifyOfHeldMessages reports the reasons for an empty claim that the claim's response does not name.
func notifyOfHeldMessages(env *app.Env, sub *client.Subscription) {
	for i := range sub.Status.Problems {
		if code := sub.Status.Problems[i].Code; code == wire.ProblemKeyBlocked || code == wire.ProblemKeyHeld {
			env.Notify("some messages wait for an earlier message of their key; see: %s", render.CommandOn("status", sub.Topic, sub.Name))
			return
		}
	}
}

// ensureSubscription verifies that the subscription exists and can store results if that is needed, or creates it if --create is set.
func ensureSubscription(ctx context.Context, env *app.Env, s *app.Connection, topic, subscription string, f consumeFlags) error {
	position, err := env.ParsePosition("--start", f.start)
	if err != nil {
		return err
	}
	return env.RetryWithTimeout(ctx, s, f.follow, func(ctx context.Context) (err error) {
		sub, err := s.Client.GetSubscriptionSettings(ctx, topic, subscription)
		create := f.create && errors.Is(err, client.ErrSubscriptionNotFound)
		switch {
		case f.result && create:
			return exit.Usagef("--result: --create sets no result topic; create the subscription with: %s --result-topic NAME",
				render.CommandOn("subscription create", topic, subscription))
		case f.result && err == nil && (sub.Config.ResultTopic == nil || *sub.Config.ResultTopic == ""):
			return exit.Usagef("--result: %s has no result topic; set one with: %s --result-topic NAME",
				render.Subject(topic, subscription), render.CommandOn("subscription update", topic, subscription))
		case !create:
			return err
		}
		_, err = s.Client.CreateSubscription(ctx, topic, subscription, client.SubscriptionConfig{Start: &position})
		if errors.Is(err, client.ErrSubscriptionExists) { // keep the existing subscription, whatever its config
			return nil
		}
		if err == nil && !f.quiet {
			env.Notify("created %s", render.Subject(topic, subscription))
		}
		return err
	})
}

// finishConsume prints the summary and returns the command's result. err is the error that ended the run early, if any.
func finishConsume(ctx context.Context, env *app.Env, stats *consumeStats, err error, f consumeFlags) error {
	done, failed, sum := stats.done.Load(), stats.failed(), stats.sum.Sum()
	stats.report.End()
	gone := errors.Is(cmp.Or(err, context.Cause(ctx)), app.ErrReaderGone)
	if err != nil && done+failed == 0 && !gone {
		return err
	}
	if !f.quiet {
		elapsed := time.Duration(stats.elapsed.Load())
		_, _ = fmt.Fprintf(env.Stderr, "consumed %s, %s in %s\n", render.Throughput(f.noun, done, failed, elapsed),
			units.FormatBytes(float64(stats.bytes.Load())), elapsed.Round(time.Millisecond))
	}
	if n := stats.expired.Load(); n > 0 && !f.quiet {
		env.Notify("skipped %s that expired while waiting for a worker", render.Plural(n, f.noun))
	}
	if n := stats.cancelled.Load(); n > 0 && !f.quiet {
		env.Notify("cancelled: %s", render.Plural(n, "job"))
	}
	if f.checksum {
		_, _ = fmt.Fprintf(env.Stderr, "checksum %s of %s\n", sum.String(), render.MessageCount(sum.Count))
	}
	switch {
	case gone:
		return app.ErrReaderGone
	case err != nil:
		return err
	case failed+stats.unreadable > 0:
		if stats.unreadable > 0 {
			env.Notify("%s cannot be read%s", render.Plural(stats.unreadable, f.noun), render.UnreadableHint)
		}
		return &exit.PartialError{Failed: failed + stats.unreadable, Total: done + failed + stats.unreadable, What: "consumed"}
	}
	return context.Cause(ctx)
}

// consumeStats passes message bodies to a handler and counts the results.
type consumeStats struct {
	handle     client.Handler
	retryDelay time.Duration // for messages whose handler fails, unless useBackoff is set
	useBackoff bool
	checksum   bool
	showSource bool // there are several subscriptions
	report     *app.Reporter
	notify     func(format string, args ...any)

	start       time.Time
	elapsed     atomic.Int64 // nanoseconds until the last message was settled, excluding the final wait
	done, bytes atomic.Uint64
	expired     atomic.Uint64 // messages whose time to live ended while they waited
	cancelled   atomic.Uint64 // jobs of a job queue, which count as neither done nor failed
	sum         digest.Shared // checksum of the messages that are done
	handled     sync.Map      // *client.Received to digest.Sum, until the message is acknowledged
	exited      sync.Map      // *client.Received to the *exec.ExitError of its command, until the failure is reported
	unreadable  uint64        // unreadable messages that remained when the run ended

	mu sync.Mutex // guards the fields below
	// failing holds the messages whose last delivery failed. evicted counts those that were evicted from it.
	failing map[deliveryKey]struct{}
	evicted uint64
}

// message is the client.Handler of the run.
func (s *consumeStats) message(ctx context.Context, m *client.Received) error {
	err := s.handle(ctx, m)
	if err == nil || s.useBackoff {
		return err
	}
	return client.RetryAfter(s.retryDelay, err)
}

// streamTo returns a handler that passes each body to handle as a stream, and computes its checksum if that is wanted.
func (s *consumeStats) streamTo(handle func(context.Context, *client.Received, io.Reader) error) client.Handler {
	return func(ctx context.Context, m *client.Received) error {
		body, err := m.Open(ctx)
		if err != nil {
			return command.FetchError(err)
		}
		defer body.Close() //nolint:errcheck // it was only read
		if !s.checksum {
			return handle(ctx, m, body)
		}
		sum := digest.NewBody()
		read := io.TeeReader(body, sum)
		if err := handle(ctx, m, read); err != nil {
			return err
		}
		// The handler may not have read to the end, but the checksum covers the whole body.
		if _, err := io.Copy(io.Discard, read); err != nil {
			return command.FetchError(err)
		}
		s.handled.Store(m, sum.Sum())
		return nil
	}
}

// commandHandler returns a handler that runs c, and passes each body in the way that --input names.
func (s *consumeStats) commandHandler(env *app.Env, c *command.Command, input string) client.Handler {
	run := s.streamTo(c.Handle)
	switch input {
	case inputFile:
		run = c.HandleFile
	case inputURL:
		run = c.HandleURL
	}
	return func(ctx context.Context, m *client.Received) error {
		err := run(ctx, m)
		if gone := app.ReaderGone(env.Stdout); err != nil && gone != nil && !c.Result {
			return client.Stop(gone) // the command failed because of the closed output
		}
		if exited := (*exec.ExitError)(nil); errors.As(err, &exited) {
			s.exited.Store(m, exited)
			// A Go type does not belong in the reason of a command's failure.
			return &queue.StackTraceError{Err: errors.New(err.Error()), StackTrace: queue.StackTraceOf(err)}
		}
		if e, ok := errors.AsType[*queue.Error](err); ok && errors.Is(e.Err, client.ErrNoURL) {
			return fmt.Errorf("%w; use --input file or --input stdin", e.Err)
		}
		return err
	}
}

// exitCode returns the exit code of a message's command if that has just failed, and otherwise 0.
func (s *consumeStats) exitCode(m *client.Received) int {
	stored, _ := s.exited.Load(m)
	if exited, ok := stored.(*exec.ExitError); ok {
		return exited.ExitCode()
	}
	return 0
}

// onResult counts a message that was acknowledged or has failed.
func (s *consumeStats) onResult(m *client.Received, err error) {
	s.elapsed.Store(int64(time.Since(s.start)))
	sum, summed := s.handled.LoadAndDelete(m)
	stored, _ := s.exited.LoadAndDelete(m)
	exited, _ := stored.(*exec.ExitError)
	if m.Cancelled() {
		s.cancelled.Add(1)
		s.forgetFailure(m)
		return
	}
	if s.givesBack(m, err, exited) {
		return
	}
	if err != nil {
		s.fail(m)
		var retry *client.RetryError
		deadLettered := m.DeadLetters(err)
		switch {
		case errors.Is(err, client.ErrClaimLost):
			err, deadLettered = errClaimLost, false
		case exited != nil:
			err = exited // without the reason, which the command has already printed
		case errors.As(err, &retry):
			err = retry.Err
		}
		if deadLettered {
			err = fmt.Errorf("%w; that was its last attempt, so it is dead-lettered", err)
		}
		name := logID(m)
		if s.showSource {
			name += " of " + sourceName(m)
		}
		s.report.Failed(name, err)
		return
	}
	s.done.Add(1)
	s.forgetFailure(m)
	s.report.Recovered()
	s.bytes.Add(uint64(m.Size))
	if summed {
		s.sum.Merge(sum.(digest.Sum)) //nolint:forcetypeassert // the map holds nothing else
	}
}

// logID returns the ID by which the log names a message. Only a job queue guarantees that of a job.
func logID(m *client.Received) string {
	if m.InJobQueue() {
		return m.JobID()
	}
	return m.ID.String()
}

// givesBack reports whether a failure is the worker's, and so costs its message no attempt. It then says so.
func (s *consumeStats) givesBack(m *client.Received, err error, exited *exec.ExitError) bool {
	if folder, ok := errors.AsType[*client.TempFolderError](err); ok && folder.Verdict != tempbody.NeverFits {
		if folder.Verdict == tempbody.Crowded { // the run ends with any other
			s.notify("%s %s is given back: %v", s.report.Noun, logID(m), folder)
		}
		return true
	}
	select {
	case <-m.Stopping():
	default:
		return false
	}
	if exited == nil || errors.Is(err, client.ErrClaimLost) {
		return false
	}
	s.notify("%s %s is given back, because its command has ended during the stop: %v", s.report.Noun, logID(m), exited)
	return true
}

// maxFailing limits the size of consumeStats.failing, and so the memory of a command that runs for months.
const maxFailing = 100_000

func (s *consumeStats) fail(m *client.Received) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.failing) == maxFailing {
		s.evicted += maxFailing
		s.failing = nil
	}
	if s.failing == nil {
		s.failing = make(map[deliveryKey]struct{})
	}
	s.failing[deliveryKeyOf(m)] = struct{}{}
}

func (s *consumeStats) forgetFailure(m *client.Received) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.failing, deliveryKeyOf(m))
}

// failed returns the number of messages that were delivered but never succeeded.
func (s *consumeStats) failed() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.evicted + uint64(len(s.failing))
}

// errClaimLost does not say what becomes of the message, because an operator may have skipped or dead-lettered it.
var errClaimLost = errors.New("its claim ended before it was acknowledged")

// onError reports failed requests that the consumer retries, and counts expired messages.
func (s *consumeStats) onError(err error) {
	var messageErr *client.MessageError
	if errors.Is(err, client.ErrExpired) {
		s.expired.Add(1)
	} else if !errors.As(err, &messageErr) { // onResult reports those
		s.report.Unavailable(err)
	}
}
