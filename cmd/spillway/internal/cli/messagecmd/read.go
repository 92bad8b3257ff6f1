package messagecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

type readFlags struct {
	output, start, group, member      string
	positionFile                      string
	follow, skipDamaged, showPosition bool
	workers                           int
	max                               uint64
	lease                             units.Duration
}

// ReadCommand returns `spillway read`.
func ReadCommand(env *app.Env) *cobra.Command {
	f := &readFlags{start: client.Earliest, lease: units.NewDuration(queue.DefaultReaderLease)}
	c := withReadFlags(env, f, &cobra.Command{
		Use:   "read TOPIC",
		Short: "Read a topic as a log, alone or as a member of a reader group",
		Long: `Read a topic as a log, alone or as a member of a reader group.

Messages with the same key are printed in order. Nothing is claimed.

To resume reading after a restart, use --position-file or --group. Without them, a read that is interrupted or
fails prints a position for --start. A message ID is refused as a start if the topic had several segments at that point.

With --group, all members of the group share the topic's segments and continue from the group's checkpoints;
--start applies only to a new group. A member that is killed is replaced within twice its --lease, and the
messages it printed after its last checkpoint are printed again.

The command stops when it (or the whole group) has read all messages, or after exactly --max messages. With
--follow it waits for new messages until the topic is sealed.

If truncation, a purge or retention dropped messages before they were read, the command reports this, continues
with the first remaining message, and exits with 6. If a restore or a failover loses messages that were already
printed, the command reports this and goes back, so that it skips none of the messages that take their place.`,
		Example: `  spillway read orders --start 1h
  spillway read orders --follow --position-file orders.position
  spillway read orders --group index --follow --output json | jq .body`,
	})
	fs := c.Flags()
	fs.BoolVarP(&f.follow, "follow", "f", false, "keep waiting for new messages, also through server outages, until interrupted")
	fs.StringVar(&f.group, "group", "", "`name` of the reader group to join; it is created if it does not exist")
	fs.StringVar(&f.member, "member", "", "prefix of this member's `name` (default: host name and process ID)")
	fs.Var(&f.lease, "lease", "how long this member may be unresponsive before others take over its segments")
	app.OnlyWith(c, "group", "member", "lease")
	return c
}

// TailCommand returns `spillway tail`.
func TailCommand(env *app.Env) *cobra.Command {
	return withReadFlags(env, &readFlags{start: client.Latest, follow: true}, &cobra.Command{
		Use:   "tail TOPIC",
		Short: "Print new messages as they arrive, without consuming them",
		Long: `Print new messages as they arrive. Nothing is claimed, and only --position-file stores a position.

The command stops when it is interrupted, after exactly --max messages, or at the end of a sealed topic.`,
		Example: `  spillway tail orders
  spillway tail orders --start 5m --output table`,
	})
}

// withReadFlags adds the flags and the run function that read and tail share.
func withReadFlags(env *app.Env, f *readFlags, c *cobra.Command) *cobra.Command {
	fs := c.Flags()
	c.RunE = func(c *cobra.Command, args []string) error {
		switch {
		case f.output != app.OutputRaw && f.output != app.OutputJSON && f.output != app.OutputTable:
			return exit.Usagef("--output: %q is not one of raw, json, table", f.output)
		case fs.Changed("group") && f.group == "":
			return exit.Usagef("--group: is empty")
		case fs.Changed("position-file") && f.positionFile == "":
			return exit.Usagef("--position-file: is empty")
		case f.group != "" && (f.positionFile != "" || f.showPosition):
			return exit.Usagef("--group: cannot be combined with --position-file or --show-position; a group stores its own checkpoints")
		case f.showPosition && f.output != app.OutputJSON:
			return exit.Usagef("--show-position: needs --output json")
		case f.showPosition && fs.Changed("workers") && f.workers != 1:
			return exit.Usagef("--show-position: needs --workers 1, so that each position covers all earlier lines")
		case f.group != "" && (f.lease.D < queue.MinReaderLease || f.lease.D > queue.MaxReaderLease):
			return exit.Usagef("--lease: must be %v to %v", queue.MinReaderLease, queue.MaxReaderLease)
		}
		if err := app.CheckRange("--workers", f.workers, 1, 1000); err != nil {
			return err
		}
		if f.showPosition {
			f.workers = 1
		}
		return runRead(c.Context(), env, args[0], f)
	}
	fs.StringVarP(&f.output, "output", "o", app.OutputRaw, "`format` of messages: raw, json or table")
	fs.StringVar(&f.start, "start", f.start, "where to start: earliest, latest, a time, how long ago, or the position of an earlier read")
	fs.StringVar(&f.positionFile, "position-file", "", "`file` in which to save the position; if it exists, reading resumes there instead of at --start")
	fs.BoolVar(&f.showPosition, "show-position", false, "add each message's position, which --start accepts, to --output json")
	fs.Uint64Var(&f.max, "max", 0, "stop after exactly this many messages; 0 = no limit")
	fs.IntVar(&f.workers, "workers", 4, "number of segments to read in parallel")
	fs.BoolVar(&f.skipDamaged, "skip-damaged", false, "skip messages whose stored data is missing or damaged")
	return c
}

func runRead(ctx context.Context, env *app.Env, topic string, f *readFlags) error {
	start, err := startOfRead(env, f)
	if err != nil {
		return err
	}
	s, err := env.Connect(ctx)
	if err != nil {
		return err
	}
	defer s.Client.Close()
	app.CatchBrokenPipe()
	ctx, end := env.CancelOnReaderExit(ctx)
	defer end()
	running, stop := context.WithCancel(ctx)
	defer stop()
	p := &logPrinter{
		printer: newPrinter(env.Stdout, f.output, stop),
		report:  env.Reporter("message", s.Endpoint), flags: f,
	}
	p.showPosition = f.showPosition
	defer p.report.End()
	o := client.ReaderOptions{
		Group: f.group, Start: start, Member: cmp.Or(f.member, memberName()), Lease: f.lease.D, Parallelism: f.workers,
		MaxMessages: int(min(f.max, queue.MaxPageSize)),
		SkipDamaged: f.skipDamaged, Flush: p.flush, OnError: p.onError,
	}
	if !f.follow {
		o.StopAtEnd, o.OutageTimeout = true, s.Timeout
	}
	reader, err := client.NewReader(s.Client, topic, o)
	if err != nil {
		return err
	}
	savePosition := func() error { return nil }
	if f.positionFile != "" {
		savePosition = keepPositionFile(f.positionFile, reader, stop)
	}
	err = reader.Run(running, p.message)
	saveErr := savePosition()
	if errors.Is(err, client.ErrEndOfTopic) {
		env.Notify("topic %s is sealed, and all of it was read", topic)
		return cmp.Or(saveErr, p.missed())
	}
	// After the reader of the output has exited, as head does, it is unknown how much of the output it has used.
	stoppedEarly := cmp.Or(p.truncation(), err, context.Cause(ctx))
	if saveErr != nil || f.positionFile == "" && stoppedEarly != nil && app.ReaderGone(env.Stdout) == nil {
		printResumeHint(env, reader.Position())
	}
	return cmp.Or(p.truncation(), err, saveErr, p.missed(), context.Cause(ctx))
}

// missed returns the partial failure of a run that found dropped messages, or nil if none were dropped.
func (p *logPrinter) missed() error {
	switch {
	case p.dropped > 0:
		return &exit.PartialError{Failed: p.dropped, Total: p.printed + p.dropped, What: "read, because they had been dropped"}
	case p.segmentRemoved:
		return &exit.SilentError{Code: exit.Partial}
	}
	return nil
}

// memberName returns the default member name, which identifies the host and the process.
func memberName() string {
	host, _ := os.Hostname()
	host, _, _ = strings.Cut(host, ".")
	if queue.ValidateSubscriptionName("host", host) != nil {
		host = "reader"
	}
	return host + "-" + strconv.Itoa(os.Getpid())
}

// logPrinter prints the messages of a client.Reader, and calls stop after --max messages.
type logPrinter struct {
	*printer
	report *app.Reporter
	flags  *readFlags

	counting sync.Mutex // guards printed
	printed  uint64

	// Only onError writes these fields, and it is never called concurrently.
	dropped        uint64
	segmentRemoved bool
}

func (p *logPrinter) message(ctx context.Context, m *client.Received) error {
	p.counting.Lock()
	defer p.counting.Unlock()
	if err := ctx.Err(); err != nil {
		return err
	}
	body, err := p.open(ctx, m)
	if err == nil {
		err = errors.Join(p.handle(ctx, m, body), body.Close())
	}
	if p.flags.skipDamaged && (queue.Is(err, queue.KindCorrupt) || queue.Is(err, queue.KindNotFound)) { // a body stored by reference is damaged or missing
		p.report.Failed(m.ID.String()+" skipped", err)
		return nil
	}
	if err != nil {
		return fmt.Errorf("message %s: %w", m.ID, err)
	}
	p.report.Recovered()
	p.printed++
	if p.printed == p.flags.max {
		p.stop()
	}
	return nil
}

// open returns the body. A damaged one can be skipped only if none of it was printed, so with --skip-damaged a large raw
// body goes through a temporary file, which the reader removes.
func (p *logPrinter) open(ctx context.Context, m *client.Received) (io.ReadCloser, error) {
	if small := m.Size >= 0 && m.Size <= verifiedBytes; small || !p.flags.skipDamaged || p.format != app.OutputRaw {
		return m.Open(ctx)
	}
	path, err := m.File(ctx)
	if err != nil {
		return nil, err
	}
	return os.Open(path)
}

func (p *logPrinter) onError(err error) {
	switch dropped, isDropped := errors.AsType[*client.DroppedError](err); {
	case isDropped:
		p.dropped, p.segmentRemoved = p.dropped+dropped.Count, p.segmentRemoved || dropped.Count == 0
		_, _ = fmt.Fprintln(p.report.Out, "spillway:", dropped)
	case errors.As(err, new(*client.RewoundError)), errors.As(err, new(*client.GroupRecreatedError)):
		_, _ = fmt.Fprintln(p.report.Out, "spillway:", err)
	case errors.Is(err, client.ErrTopicReplaced):
		_, _ = fmt.Fprintln(p.report.Out, "spillway: the name now refers to another topic; reading that topic")
	case queue.Is(err, queue.KindFenced):
		_, _ = fmt.Fprintln(p.report.Out, "spillway: this member's lease expired and its segments were reassigned; rejoining the group")
	case queue.Is(err, queue.KindCorrupt):
		p.report.Failed("skipped", err)
	default:
		p.report.Unavailable(err)
	}
}
